access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$zMoMuJWaCdtuDD7VZIAudQ$vfAPtKTbe2C218aC+L2Zg3sLlRJc4Z8IIKYn/kIMSlA
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEaoFlYuRyIXA/lkLvLS9lhAv/KEsD

      /zoWqJ3pyTBpH8Bf+5mb03P+dHZp/sk6HuDzjetKO6Dw2ZgieFeaOGbMvQ==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - 3a0617f0ce7350bb6cbf483786185ad9c5f2edd9e362ec7fca4e6094d0c8f9d6
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
