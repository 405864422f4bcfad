access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$hLdsmKxlzr73rghbAsM/Hg$fWNLbR1uTY5cXTf58Mah3BxWe+VCpjv5pDGI89qFPjI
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

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEGeCwuKyJ2hPHrAKZjlEhPFN1kGTr

      ycAHtNrk9zGzIf+89dKIv0l9adJPmZK/xFtCKzyhl1zJqG4Mkg9wqQdyag==

      -----END PUBLIC KEY-----

      '
