access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$v67DFpGdz08Nwv0b6sFk9Q$oVR2RVoTOSKsxaA74kQsdCQWSVYLdFgyRPxmbW10HEY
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

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAELGqTYNLwDpxh+AacXarEB6RVbXuI

      4s5YQqhDoLouAPv8cVjA4Q/JDL9cJxStGwJ+HBDwfn8IhbYKpDD+zBn+aA==

      -----END PUBLIC KEY-----

      '
