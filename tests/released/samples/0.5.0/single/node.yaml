access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$a1EJCBXHMpD5WshgwEwYfA$K8N0GKCqQ2q+NkaIhxOaGP5pBG9p+T7f1JYvQM4bqDM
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

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEGTpeInMlY3JD2wClLqo5B1LUEDgx

      y0YlIk2qAMkaBAMELbi1dU7L1aGiztJmlXyIFh/l3WfmEGXkpIJz9JKQ1A==

      -----END PUBLIC KEY-----

      '
