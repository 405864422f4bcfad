access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$dyKJs5V54T4oNQFWjlGACw$7/QhTPUXrC56GrC0WSGwXW9H48k9Db3+ghTkUaWXs0c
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

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE4r78IOqufxolLmo0RvUgD8NuiPcU

      +GfqODA9P33mbRhd/0Vh4w6/dwsXV1L+kLhKmdDM5wbASu0M8XtSX5HF0w==

      -----END PUBLIC KEY-----

      '
