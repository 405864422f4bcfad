access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$TmF2zo12jfBdL4rfEEP4/Q$qHKy7Dnpjhrw2RHmYw/WugZcyhnCPv3xMFL5FwObvy0
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEQq5UZvVcrbsmAJrRlax7A2cESh3h

      dDH8+7pCA177+QNsDYBpRmpck3TvfY1MackuWBMSyOchWWzq6VMf/fXv4w==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - b19e019e03d56505f74a875b3e2477ca6c53adc63c7da33dc5c586acd3dbf3bd
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
