access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$Ba4z92TUhVTanbbmTqsmVw$R/t8INS/W/1clT00dLrCDLSELvhJ0eSbh0JiQ4YzQU4
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEtfTPDYPAgpoljT60OGhDa8lNB0Nd

      syhBD27v3JB+xjWn1z4P7IiSYAYlfeY0lTC0h4f3Zelh8kC7lDE58U8Igg==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - eb552f12de679271c8103dad6eedd35da216a5fa5caa21472c9f2bb55b7d6763
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
