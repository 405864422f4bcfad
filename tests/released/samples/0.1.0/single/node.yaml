access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$Pj7iLARX5GELCsSCdfi0wQ$UWA8vhpoyNa3kvm/3CD5fsSbw9LwZiYoVta4cQkJidY
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream:
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEFDruSXMImHPquSeZPj60CfS/ivIK

      nbUf8Oe99oKA3oi/RNDJq+I+cp6kXI5vaMQH8V15AR/ms6nprtPoUORlCQ==

      -----END PUBLIC KEY-----

      '
