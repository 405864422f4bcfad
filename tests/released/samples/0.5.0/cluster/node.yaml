access:
  office:
  - password: $argon2id$v=19$m=19456,t=2,p=1$xlZtz8d5gGRr51pJkkD2/Q$IELT88w/rDg+4/rto05GHN4Vxx5Kp7gGPJMovuXoxHc
admin: &id001
  auth:
    ecdsa_public_key: '-----BEGIN PUBLIC KEY-----

      MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEHbFo4wB85n40TVoRpqI//zSmhybA

      uRZ+O2GQZ/S87iGgfNbmCKbiXSUBvRtPW+ncgZLNPtpBrhb7xkUOtqIOWA==

      -----END PUBLIC KEY-----

      '
cluster:
  secret_keys:
  - 61869784fab9f04e9efcd6ded0a860d02f0a484d27cb3f98556314179d4ea31a
login:
  client_id: pico
  client_secret: secret
  issuer: http://127.0.0.1:9400
  url: http://login.localhost:8000
ssh:
  bind_addr: 127.0.0.1:2222
  enabled: true
upstream: *id001
