"""Fills in a node's default listen addresses, and describes who can connect to each port."""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from pico.config.addresses import ServiceAddress, is_local, is_own_name, parse_address, parse_public_url, parse_service
from pico.config.cluster import GOSSIP_PORT
from pico.config.sections import TLS
from pico.config.server import ServerConfig
from pico.errors import ConfigError

ANYONE = "anyone"
THIS_MACHINE = "this machine only"

#: What anyone can do with a port or the metrics if they are open to all, and the next step. A proxy port is often meant
#: to be public.
_RISKS = {
    "proxy": ("", ""),
    "upstream": (
        "serve any endpoint",
        "require tokens (upstream.auth) or client certificates (upstream.tls.client_cas)",
    ),
    "admin": (
        "read the status and metrics",
        "require tokens (admin.auth) or client certificates (admin.tls.client_cas), or set admin.bind_addr to "
        "127.0.0.1:8002",
    ),
    "metrics": (
        "read the metrics, which name all endpoints",
        "remove admin.auth.public_metrics, or set admin.bind_addr to 127.0.0.1:8002",
    ),
    "gossip": (
        "join the cluster and intercept traffic",
        "set the same cluster.secret_keys on all nodes (openssl rand -hex 32)",
    ),
}

_RISKS["tunnels"] = _RISKS["upstream"]

#: The kind of peer that connects to each port.
_SENDERS = {
    "proxy": "clients",
    "tunnels": "agents",
    "upstream": "agents",
    "admin": "operators",
    "gossip": "nodes",
}

#: What lets other machines connect to each port in protected mode.
_CREDENTIALS = {
    "proxy": "proxy.auth",
    "upstream": "upstream.auth",
    "admin": "admin.auth",
    "gossip": "cluster.secret_keys",
}

#: The port of ``https://``.
HTTPS_PORT = 443


class SSHAccess(enum.Enum):
    """Who may log in by SSH without an authorized key."""

    ANYONE = ANYONE
    THIS_MACHINE = THIS_MACHINE
    TOKEN = "agents with a token"
    KEY = "authorized keys"


class OpenPort(msgspec.Struct, frozen=True, kw_only=True):
    """A listening port, and the credentials that it requires.

    :ivar port: the name of the port; ``tunnels`` stands for the proxy port when it also accepts agents.
    :ivar secret: whether the cluster secret is required.
    :ivar public_metrics: whether metrics need no token.
    """

    port: str
    address: str
    tls: bool = False
    token: bool = False
    client_certificate: bool = False
    secret: bool = False
    public_metrics: bool = False

    @property
    def section(self) -> str:
        """The configuration section that has the port's settings."""
        return "proxy" if self.port == "tunnels" else self.port

    @property
    def open_to(self) -> str:
        """A description of who can use the port."""
        if self.local:
            return THIS_MACHINE
        needs = [
            *(["a token"] if self.token else []),
            *(["a client certificate"] if self.client_certificate else []),
            *(["the cluster's secret"] if self.secret else []),
        ]
        if not needs:
            return ANYONE
        metrics = f" (metrics: {ANYONE})" if self._shows_metrics else ""
        return f"{_SENDERS[self.port]} with {' and '.join(needs)}{metrics}"

    @property
    def risk(self) -> str:
        """What an unauthenticated peer could do on this port; empty if there is no risk."""
        return self._risk[0]

    @property
    def advice(self) -> str:
        """A sentence that tells the operator how to protect this port from unauthenticated peers."""
        return self._risk[1]

    @property
    def _risk(self) -> tuple[str, str]:
        if self.open_to == ANYONE:
            return _RISKS[self.port]
        return _RISKS["metrics"] if self._shows_metrics else ("", "")

    @property
    def _shows_metrics(self) -> bool:
        """Whether this port lets anyone read the metrics, but nothing else, without a token."""
        return self.public_metrics and self.token and not self.client_certificate and not self.local

    @property
    def warning(self) -> str:
        """A sentence that describes the security risk of this port."""
        return f"anyone who can reach {self.address} ({self.port}) can {self.risk}"

    @property
    def warnings(self) -> Sequence[str]:
        """The security warnings about this port, each with advice."""
        unencrypted = f"{self.port}: tokens are not encrypted; set {self.section}.tls, or put a proxy with TLS in front"
        return [*([f"{self.warning}; {self.advice}"] if self.risk else []), *([unencrypted] if self.readable else [])]

    @property
    def readable(self) -> bool:
        """Whether tokens cross the network unencrypted, unless a proxy in front of the port adds TLS."""
        return self.token and not self.tls and not self.local

    @property
    def local(self) -> bool:
        """Whether only this machine can connect."""
        return is_local(parse_address(self.address).host)


def with_domain(config: ServerConfig) -> ServerConfig:
    """Return a configuration with the settings that ``domain`` implies, where they are not set.

    Clients and agents share the proxy port. The upstream port is for agents on this machine, or behind a load balancer.
    Agents always need tokens, but the key is not made here.
    """
    domain = config.domain
    proxy = config.proxy
    upstream = config.upstream
    if not domain:
        return config
    proxy = replace(proxy, bind_addr=proxy.bind_addr or f":{HTTPS_PORT}")
    wildcards = [each for each in proxy.domains if each.startswith("*") and "=" not in each]
    owned = any(f"*.{domain}" in tenant.domains for tenant in config.tenants)
    if not (wildcards or owned):
        proxy = replace(proxy, domains=(f"*.{domain}", *proxy.domains))
    if f"*.{domain}" in proxy.domains:
        entries = [*proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
        listed = {each.partition("=")[0] for each in entries}
        former = [f"*.{each}" for each in config.own_domains[1:]]
        proxy = replace(proxy, domains=(*proxy.domains, *(each for each in former if each not in listed)))
    if not proxy.public_url:
        port = parse_address(proxy.bind_addr).port
        if not port:
            raise ConfigError("proxy.bind_addr: clients of a domain need a port that stays; write one instead of 0")
        suffix = "" if port == HTTPS_PORT else f":{port}"
        # Otherwise something in front of the node adds TLS.
        tls = proxy.tls if proxy.tls.cert else replace(proxy.tls, auto=True)
        proxy = replace(proxy, public_url=f"https://*.{domain}{suffix}", tls=tls)
    if not upstream.bind_addr:
        upstream = replace(upstream, bind_addr="127.0.0.1:8001")
    return replace(config, proxy=proxy, upstream=upstream)


def with_addresses(config: ServerConfig) -> ServerConfig:
    """Return the configuration with default listen addresses and the settings that ``domain`` implies.

    A port without authentication defaults to loopback, unless ``protected_mode`` is off.
    """

    closed: list[str] = []

    def address(name: str, port: int, *protection: object) -> str:
        if any(protection) or not config.protected_mode:
            return f":{port}"
        closed.append(name)
        return f"127.0.0.1:{port}"

    config = with_domain(config)
    proxy = config.proxy
    upstream = config.upstream
    admin = config.admin
    cluster = config.cluster
    if not proxy.bind_addr:
        proxy = replace(proxy, bind_addr=address("proxy", 8000, proxy.auth.for_everyone, proxy.tls.client_cas))
    if not upstream.bind_addr:
        upstream = replace(
            upstream, bind_addr=address("upstream", 8001, _agents_need_tokens(config), upstream.tls.client_cas)
        )
    if not admin.bind_addr:
        admin = replace(admin, bind_addr=address("admin", 8002, admin.auth.required, admin.tls.client_cas))
    if not cluster.gossip.bind_addr:
        gossip = replace(cluster.gossip, bind_addr=address("gossip", GOSSIP_PORT, cluster.secret_keys, cluster.join))
        cluster = replace(cluster, gossip=gossip)
    # Clients and agents of a node with a domain have a port that is open.
    closed_ports = config.closed_ports or (() if config.domain else tuple(closed))
    return replace(config, proxy=proxy, upstream=upstream, admin=admin, cluster=cluster, closed_ports=closed_ports)


def login_address(config: ServerConfig) -> ServiceAddress:
    """Return the address of the cluster's login pages.

    :raises ConfigError: the address cannot be determined, or is not secure enough for browsers to store login cookies.
    """
    proxy = with_addresses(config).proxy
    if config.login.url:
        try:
            address = parse_service(config.login.url)
        except ValueError as error:
            raise ConfigError(f"login.url: {error}") from None
    elif config.domain:
        public = parse_public_url(proxy.public_url)
        address = ServiceAddress("https", config.domain, public.port)
    elif proxy.public_url:
        public = parse_public_url(proxy.public_url)
        address = ServiceAddress(public.scheme, f"login.{public.host}", public.port)
    else:
        port = parse_address(proxy.bind_addr).port
        if proxy.tls.enabled or not port:
            raise ConfigError("login.url: missing; set an address of this cluster, such as https://login.example.com")
        address = ServiceAddress("http", "login.localhost", port)
    if address.scheme != "https" and not is_own_name(address.host):
        raise ConfigError(
            f"login.url: browsers keep no login of {address}; use https://, and set proxy.tls, or proxy.public_url if "
            "something in front of the node adds TLS"
        )
    return address


def login_host(config: ServerConfig) -> str:
    """Return the host of :func:`login_address`; empty if the node has no logins."""
    return login_address(config).host if config.login.issuer else ""


def staff_hosts(config: ServerConfig) -> Sequence[str]:
    """Return the hosts that accept staff tokens: the login host and, if that is ``domain``, the former domains."""
    host = login_host(config)
    return config.own_domains if host == config.domain else (host,)


def open_ports(config: ServerConfig, addresses: Mapping[str, str] | None = None) -> Sequence[OpenPort]:
    """Return all ports of a node.

    :param addresses: the bound addresses by port, if they are known.
    """
    config = with_addresses(config)
    proxy = config.proxy
    upstream = config.upstream
    admin = config.admin
    cluster = config.cluster
    configured = [
        _open_port("proxy", proxy.bind_addr, proxy.auth.for_everyone, proxy.tls),
        _open_port("upstream", upstream.bind_addr, _agents_need_tokens(config), upstream.tls),
        *_shared_port(config),
        replace(
            _open_port("admin", admin.bind_addr, admin.auth.required, admin.tls),
            public_metrics=admin.auth.public_metrics,
        ),
        OpenPort(
            port="gossip",
            address=cluster.gossip.bind_addr,
            tls=bool(cluster.tls.cert) or cluster.tls.derived,
            secret=bool(cluster.secret_keys),
        ),
    ]
    bound = addresses or {}
    return [replace(port, address=bound.get(port.section, port.address)) for port in configured]


def explain_closed_ports(config: ServerConfig, addresses: Mapping[str, str] | None = None) -> str:
    """Return a message that names the ports that listen only on loopback because they require no credentials (protected
    mode), and says how to open them to other machines; empty if there are none.

    :param addresses: maps port names to their bound addresses, if these are known.
    """
    config = with_addresses(config)
    closed = [port.port for port in open_ports(config, addresses) if port.local and port.port in config.closed_ports]
    if not closed:
        return ""
    credentials = ", ".join(_CREDENTIALS[port] for port in closed)
    return (
        f"other machines cannot connect to {', '.join(closed)}, which require no credentials; add them "
        f"({credentials}), or set protected_mode to false to let anyone connect"
    )


def open_client_ports(config: ServerConfig) -> Sequence[tuple[str, str]]:
    """Return the ports for clients of endpoints that do not speak HTTP, each with a description of who may connect."""

    def describe(allow: Sequence[str]) -> str:
        words = {"all": ANYONE, "private": "private networks"}
        return ", ".join(words.get(word, word) for word in allow) or "no one"

    ports = [
        (f"{protocol} {each.port}" + (f" ({each.endpoint_id})" if each.endpoint_id else ""), describe(each.allow))
        for protocol, each in config.proxy.client_ports
    ]
    address = config.proxy.tls_passthrough.bind_addr
    if address:
        local = is_local(parse_address(address).host)
        ports.append((f"passthrough {address}", THIS_MACHINE if local else describe(config.proxy.passes_tls_for)))
    if config.ssh.active or config.ssh.wanted:
        access = ssh_access(config)
        keys = config.ssh.authorized_keys and access in (SSHAccess.THIS_MACHINE, SSHAccess.TOKEN)
        address = config.ssh.bind_addr or config.proxy.bind_addr
        ports.append((f"ssh {address}", f"{access.value}, and authorized keys" if keys else access.value))
    return ports


def ssh_access(config: ServerConfig) -> SSHAccess:
    """Return what the node's SSH server requires of a client: an authorized key (``KEY``), a key or a token
    (``TOKEN``), a key unless the client is local (``THIS_MACHINE``), or nothing (``ANYONE``). This follows from the
    credentials that other agents need.
    """
    tls = config.proxy.tls if config.domain else config.upstream.tls
    if tls.client_cas:
        return SSHAccess.KEY
    if _agents_need_tokens(config):
        return SSHAccess.TOKEN
    return SSHAccess.THIS_MACHINE if config.protected_mode else SSHAccess.ANYONE


def _shared_port(config: ServerConfig) -> Sequence[OpenPort]:
    """Describe the proxy port of a node with ``domain`` in its second role, as the port to which agents connect."""
    if not config.domain:
        return []
    return [_open_port("tunnels", config.proxy.bind_addr, True, config.proxy.tls)]


def _agents_need_tokens(config: ServerConfig) -> bool:
    return (
        bool(config.domain) or config.upstream.auth.required or any(tenant.auth.required for tenant in config.tenants)
    )


def _open_port(name: str, address: str, token: bool, tls: TLS) -> OpenPort:
    return OpenPort(port=name, address=address, tls=tls.enabled, token=token, client_certificate=bool(tls.client_cas))
