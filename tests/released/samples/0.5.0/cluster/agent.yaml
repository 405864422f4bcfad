listeners:
- access:
  - password: correct horse battery
  addr: '4000'
  endpoint_id: shop
- access:
  - login: ada@example.com
  addr: '4000'
  endpoint_id: wiki
- addr: '4000'
  endpoint_id: office
