access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$y3MbGik0faiOQshusPKwGA$Um5ieZv38isutxhrvnqVA0wYCOkaUc9GKUf5vZSwbX0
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

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEFWi+pvjpZmRTtUOqBRzil9z8gsa7

      YZcoJbJPHxXC/T+1RduynroVf4z1pCT5ptuHoVx597EyXlN0qbGbGKo7zg==

      -----END PUBLIC KEY-----

      '
