# Nodes that keep a fleet in PostgreSQL.
database:
  urlSecret: {name: my-database, key: uri}
