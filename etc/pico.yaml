# Configuration of a node: pico server --config.path etc/pico.yaml
# All values are the defaults. Keep only the settings that you change.
#
# While bind_addr is empty, a port accepts connections from other machines only if it requires credentials. To open it
# to everyone, set bind_addr, such as ":8000". pico config check --production shows which port is open to whom.

domain: ""                      # such as example.com, for a public node: TLS on port 443, and tokens for agents

proxy:                          # the port for clients
  bind_addr: ""                 # port 8000
  advertise_addr: ""            # address for others; detected when empty
  timeout: 30s                  # for an upstream to start its response; then clients get 504
  attempts: 3                   # tunnels or other nodes to try per request
  retry_buffer: 64KiB           # request body buffered for a retry
  wait_for_upstream: 1s         # after an endpoint loses its last tunnel (0 = no wait)
  max_pending: 1024             # requests waiting for a lost upstream; further ones get 502 at once
  trusted_proxies: []           # proxies whose X-Forwarded-* headers are trusted, such as 10.0.0.0/8
  access_log:
    level: info                 # responses with status 500 or higher are at least warnings
    disable: false
    request_headers:            # logged only if one of the lists is set; "*" matches any text
      allow_list: []
      block_list: []
    response_headers:
      allow_list: []
      block_list: []
  http:
    read_header_timeout: 10s
    read_timeout: 1m            # idle timeout while reading a request body (0 = unlimited)
    write_timeout: 0            # how long a client may stall while receiving a response (0 = unlimited)
    idle_timeout: 5m            # between requests
    half_close_timeout: 1s      # how long a response may pause after its client has closed its sending side
    max_header_bytes: 1MiB
    max_headers: 256
    max_connections: 10000      # for a further one, the longest idle one is closed
    max_requests: 0             # per connection (0 = unlimited)
    max_body_bytes: 0           # 0 = unlimited
    max_unsent_bytes: 1MiB      # response bytes that may queue in the kernel for one client

upstream:                       # the port for agents, and their tunnels
  bind_addr: ""                 # port 8001
  advertise_addr: ""
  handshake_timeout: 10s
  keepalive_interval: 10s
  keepalive_timeout: 8s
  max_tunnels: 20000
  max_handshakes: 1000          # in addition to max_tunnels
  max_streams: 10000            # per tunnel
  max_pending: 1024             # requests per tunnel that wait for the agent to accept a stream
  idle_streams: 256             # per tunnel
  idle_stream_timeout: 1m
  max_window: 4MiB              # receive window of a stream
  max_buffered: 256MiB          # per tunnel, for slow clients
  rebalance:                    # move tunnels to other nodes, without losing requests
    threshold: 0                # 0.1: when a node exceeds the average by 10 %; 0 disables
    shed_rate: 0.03             # tunnels per second, as a fraction of the average
    min_conns: 50               # never move tunnels from a node that has fewer
  # auth:                       # require tokens from agents; proxy and admin have the same section
  #   ecdsa_public_key_file: /etc/pico/token.pub    # see docs/howto/tokens.md

admin:                          # health, metrics, status
  bind_addr: ""                 # port 8002
  advertise_addr: ""
  max_connections: 256
  allow_control_from: [127.0.0.0/8, "::1/128"]   # who may drain the node
  metrics:
    max_endpoints: 1000         # endpoints with metrics of their own; the rest is counted together
    retention: 10m              # after an endpoint's last tunnel closes

cluster:                        # see docs/howto/run-a-cluster.md
  name: ""                      # must be the same on all nodes
  node_id: ""                   # generated when empty
  node_id_prefix: ""
  join: []                      # nodes to join, such as [pico.internal, 10.0.0.2:8003]
  join_timeout: 1m
  abort_if_join_fails: true     # false: run standalone, and keep trying
  secret_keys: []               # shared secrets; better secret_keys_file: /etc/pico/secret (openssl rand -hex 32)
  node_expiry: 1m               # forget unreachable nodes after this time
  local_preference: 2           # prefer a local tunnel until it is this many times as busy as a remote one
  gossip:
    bind_addr: ""               # port 8003, UDP and TCP, for other nodes only
    advertise_addr: ""
    interval: 100ms
    max_packet_size: 1400
    max_members: 1000
  links:                        # connections that carry requests between nodes
    dial_timeout: 3s
    idle_timeout: 5m
    keepalive_interval: 10s
    keepalive_timeout: 5s
    handshake_timeout: 2s
    max_handshakes: 512         # connections that are not authenticated yet
    max_links: 1024             # from other nodes
    max_streams: 10000          # per link
    max_window: 4MiB            # receive window of a stream
    max_buffered: 256MiB        # per link, for slow receivers

acme:                           # automatic certificates, see docs/howto/automatic-certificates.md
  email: ""
  directory:                    # authorities, tried in turn
    - https://acme-v02.api.letsencrypt.org/directory
  staging: false                # true: Let's Encrypt's staging environment, for tests
  ca_file: ""                   # authorities to trust for the directory; the system's when empty
  eab_key_id: ""                # account at ZeroSSL, Google and others
  eab_key: ""
  challenge: auto               # http-01, tls-alpn-01, dns-01, dns-persist-01
  dns_bind_addr: ":53"          # for dns-01

ssh:                            # agents that are only an SSH client, see docs/howto/ssh-instead-of-an-agent.md
  enabled: ""                   # true: on the port for clients; false: not at all
  bind_addr: ""                 # a port of its own instead, such as ":2222"
  authorized_keys: ""           # keys that need no token
  max_connections: 1000         # clients that have logged in

fleet:                          # agents that join with an invitation, see docs/howto/customers-networks.md
  url: ""                       # where agents reach the nodes; the domain when empty
  offline_after: 30s
# database:                     # a single node uses SQLite in state_dir; a cluster needs PostgreSQL
#   url_file: /etc/pico/database.url
notify: []                      # webhooks and chats that get events, see docs/howto/watch-a-fleet.md

# login:                        # let visitors log in through an identity provider, see docs/howto/logins.md
#   issuer: https://accounts.google.com

tenants: []                     # customers or teams with endpoints and keys of their own
tenant_defaults:                # limits of each tenant on each node, unless it sets its own (0 = no limit)
  max_requests_per_second: 0
  max_bytes_per_second: 0       # in each direction, such as 2MB

log:
  level: info                   # debug, info, warn, error
  format: text                  # text, json
  subsystems: []                # to log at every level, such as proxy.access
  path: ""                      # log file, reopened on SIGUSR1; standard error when empty
  repeat_limit: 10              # equal messages in 10 seconds; the rest is counted (0 = no limit)
  redact:                       # headers and URL parameters whose values are hidden
    ["*access*key*", "*api*key*", "*assertion*", "*auth*key*", "*authorization*", "*code_verifier*", "*cookie*",
     "*credential*", "*cvc", "*cvv", "*hmac*", "*jwt*", "*key", "*otp", "*pass", "*passcode*", "*passphrase*",
     "*passw*", "*pico*key*", "*pin", "*private*key*", "*pwd", "*samlresponse*", "*secret*", "*sess*id",
     "*session*", "*sig", "*signature*", "*subscription*key*", "*token*", auth, code, sec-websocket-protocol, sid,
     ticket, x-auth]
  max_buffered: 1MiB            # while standard error is blocked; further lines are dropped

revoked_tokens: []              # ids and subjects of tokens to refuse
state_dir: ""                   # keys, certificates and the fleet; /var/lib/pico for root
workers: 0                      # 1: reload almost any setting, or upgrade, without closing connections
protected_mode: true            # false: without bind_addr, accept connections from everywhere
drain_delay: 0                  # on shutdown: keep accepting clients after /ready reports not ready
grace_period: 1m                # on shutdown: wait for requests in flight
