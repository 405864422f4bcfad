access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$uN8oX/l5Z7oo9VZZQvkIcQ$9+vNFKXe6wcN4QoMXVIInlyNOhJ7lR2kiaRLgn70EZ4
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE/Id8lQ2WiWbdJaY7boWGeBrO6t/L

      TqPk4c3lETbbXn7QvHVmxsVtRlDftVUeoaEJoHDk+PskSJ+aeEhcWZfbcQ==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - 7108c3b8129dc68df6603ee8c0000f310cb636b58a0aa60cf286611510d26bfb
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
