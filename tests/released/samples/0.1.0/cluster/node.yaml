access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$4nQAzmJVCsJBXUm8Jz3zIw$rWFxzqbsjB1ricaKb5aCSDZrLMfe0J7NoL6ZoMyi5x0
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAExG/pOkqybtPqITAM5OHJAFAl+Qu2

      PvcmE59+IoHAXOwSEirP+emc7Ax3AvUlW6CUPK8DuY1OU7ZQ0vYXs504Gg==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - 14e35bb2ff93d897f252f4a9c7d9f9360a858ee350d29ffd8d15bf4cc1fc42aa
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
