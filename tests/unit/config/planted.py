"""Configurations with ten faults each."""

from __future__ import annotations

import attrs


@attrs.frozen
class Planted:
    """A fault to find.

    :ivar problem: a part of the message.
    """

    line: int
    path: str
    problem: str


NODE_FILE = """\
proxy:
  bind_adr: ":8000"
  timeout: 30
  attempts: many
  retry_buffer: lots
  trusted_proxies: [10.0.0.0/8, nonsense]
  tls: {cert: a.pem, keys: a.key}
  http: fast
upstream:
  bind_addr: "::1:8001"
log:
  level: infoo
  level: info
"""

NODE_FAULTS = [
    Planted(2, "proxy.bind_adr", "unknown key; did you mean bind_addr?"),
    Planted(3, "proxy.timeout", "'30' is not a duration"),
    Planted(4, "proxy.attempts", "'many' is not a whole number"),
    Planted(5, "proxy.retry_buffer", "'lots' is not a size"),
    Planted(6, "proxy.trusted_proxies[1]", "'nonsense' is not an IP address or a network"),
    Planted(7, "proxy.tls.keys", "unknown key; did you mean key?"),
    Planted(8, "proxy.http", "must be a section with keys and values, such as key: value"),
    Planted(10, "upstream.bind_addr", "put an IPv6 address in brackets"),
    Planted(12, "log.level", "'infoo' is not valid; must be debug, info, warn or error; did you mean info?"),
    Planted(13, "log.level", "duplicate key; already set in line 12"),
]

AGENT_FILE = """\
connect:
  url: {http: x}
  timeout: 0
  tokn: secret
listeners:
  - endpoint: my-endpoint
    addr: localhost
  - addr: 4000
    rewrite_host: maybe
  - my-endpoint:4000
  - endpoint_id: other
    addr: ftp://localhost
grace_period: a minute
"""

AGENT_FAULTS = [
    Planted(2, "connect.url", "must be a list (one or more URLs)"),
    Planted(3, "connect.timeout", "'0' is too small; must be at least 1ms"),
    Planted(4, "connect.tokn", "unknown key; did you mean token?"),
    Planted(6, "listeners[0].endpoint", "unknown key; did you mean endpoint_id?"),
    Planted(7, "listeners[0].addr", "'localhost' has no port"),
    Planted(8, "listeners[1]", "missing endpoint_id"),
    Planted(9, "listeners[1].rewrite_host", "'maybe' is not a boolean; must be true or false"),
    Planted(10, "listeners[2]", "is not ENDPOINT/ADDR"),
    Planted(12, "listeners[3].addr", "must be a port, host:port, or an http or https URL"),
    Planted(13, "grace_period", "'a minute' is not a duration"),
]
