"""Checks of other programs: the node of an agent, its services, and the nodes to join."""

from __future__ import annotations

import http.client
import os
import socket
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from urllib.parse import quote

from pico.agent.local.unix import unix_socket
from pico.config.addresses import ServiceAddress, parse_node_url, parse_service_of
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.sections import ClientTLS
from pico.dialing.dialer import PATHS
from pico.dialing.node_client import DialSettings
from pico.errors import ConfigError
from pico.net.addresses import format_host_port
from pico.net.attempts import check_segment_size, limit_segments
from pico.net.blocking_tls import advice_for, default_context, describe_tls_error, make_context, settings_of
from pico.net.find_proxy import find_proxy
from pico.net.tls_advice import UNKNOWN_ISSUER, handshake_advice
from pico.net.tls_endpoint import issuer_of, make_trust
from pico.node.gossip.seeds import parse_seed
from pico.tools.doctor.finding import Finding, fail, ok, reason_of, warn
from pico.tools.doctor.machine import compare_clocks
from pico.tools.doctor.probe import Reply, check_stall, probe
from pico.tunnel.handshake import NOT_A_NODE, STALLED, DialError, shown

#: The maximum number of addresses to try for one hostname, and for all entries of ``cluster.join`` together.
_MAX_ADDRESSES = 4
_MAX_SEEDS = 8

_WRONG_PORT = "connect.url must be the upstream port (8001 by default), not the proxy or admin port"

#: The command that resolves a name as programs do.
_LOOK_UP = "getent hosts" if sys.platform == "linux" else "nslookup"


class ConnectError(Exception):
    """A test connection has failed. The attribute ``finding`` is the check result to report, with the reason and
    advice.
    """

    def __init__(self, finding: Finding) -> None:
        super().__init__(finding.text)
        self.finding = finding


class _HandshakeError(ConnectError):
    """A server has accepted the connection, but the TLS handshake has failed for a reason other than a timeout."""


def _connect(
    host: str,
    port: int,
    *,
    tls: ssl.SSLContext | None,
    limit: float,
    subject: str,
    advice: str,
    setting: str = "",
    server_name: str = "",
    segment_size: int = 0,
) -> socket.socket:
    """Resolve a host, connect to it and, if ``tls`` is given, do the TLS handshake.

    :param limit: timeout for each step, in seconds.
    :param subject: the name of the check, for the report of a failure.
    :param advice: what to do if nothing listens there.
    :param setting: the name of the TLS section; empty if the connection has no settings.
    :param server_name: the name for the TLS handshake, if it is not the host.
    :param segment_size: see :func:`pico.net.attempts.limit_segments`.
    :return: a connection that the caller closes.
    :raises ConnectError: with a report that says which step failed.
    """
    where = format_host_port((host, port))
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[:_MAX_ADDRESSES]
    except (socket.gaierror, UnicodeError) as error:
        text = reason_of(error) if isinstance(error, OSError) else "not a valid name"
        problem = f"cannot look up {host}: {text}"
        raise ConnectError(fail(subject, problem, f"correct the name, or check DNS: {_LOOK_UP} {host}")) from None
    last: OSError = TimeoutError()
    for family, kind, protocol, _, name in found:
        connection = socket.socket(family, kind, protocol)
        connection.settimeout(limit / len(found))
        limit_segments(connection, segment_size)
        try:
            connection.connect(name)
        except OSError as error:
            connection.close()
            last = error
            continue
        connection.settimeout(limit)
        if tls is None:
            return connection
        name_for_tls = server_name or host
        return _start_tls(tls, connection, name_for_tls, where, subject, setting, lambda: _issuer_at(host, port, limit))
    if isinstance(last, TimeoutError):
        advice = "check the packet filters on the way, one of which probably drops the connection"
    raise ConnectError(fail(subject, f"cannot connect to {where}: {reason_of(last)}", advice))


def _issuer_at(host: str, port: int, limit: float) -> str:
    """Fetch a server's certificate again to name its issuer, because Python does not expose a rejected certificate."""
    try:
        certificate = ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate((host, port), timeout=limit))
    except (OSError, ValueError):
        return ""
    return f" (issuer: {issuer_of(certificate)})"


def _start_tls(
    tls: ssl.SSLContext,
    connection: socket.socket,
    host: str,
    where: str,
    subject: str,
    setting: str,
    find_issuer: Callable[[], str] = lambda: "",
) -> socket.socket:
    try:
        return tls.wrap_socket(connection, server_hostname=host)
    except ssl.SSLCertVerificationError as error:
        connection.close()
        issuer = find_issuer() if error.verify_code in UNKNOWN_ISSUER else ""
        text = f"the certificate of {where}{issuer} is not trusted: {error.verify_message.rstrip('.')}"
        raise _HandshakeError(fail(subject, text, advice_for(error, settings_of(tls), setting))) from None
    except TimeoutError:
        connection.close()
        advice = "check that the port has TLS, and that no packet filter on the way drops the handshake"
        raise ConnectError(fail(subject, f"{where} does not respond to the TLS handshake", advice)) from None
    except OSError as error:
        connection.close()
        if isinstance(error, ssl.SSLError):
            reason = describe_tls_error(error)
        else:
            reason = reason_of(error)
        if "alert" in reason or "unrecognized name" in reason:
            advice = handshake_advice(reason, settings_of(tls), setting) or "look for the cause in the server's log"
            raise _HandshakeError(fail(subject, f"{where} refuses the TLS handshake: {reason}", advice)) from None
        text = f"{where} does not speak TLS: {reason}"
        raise _HandshakeError(fail(subject, text, "use http:// in the URL if the port has no TLS")) from None


def check_service(listener: ListenerConfig, limit: float) -> Iterator[Finding]:
    """Check that the service of an endpoint accepts connections."""
    service = parse_service_of(listener.protocol, listener.addr)
    subject = f"service of {listener.endpoint_id}"
    if service.protocol == "udp":
        yield ok(subject, f"{service} was not tried, because UDP has no connections")
        return
    if not service.is_on_network:
        yield _check_path(subject, service, limit)
        return
    try:
        failure = _try_service(listener, service, subject, limit, legacy=listener.tls.legacy)
        may_be_outdated = isinstance(failure, _HandshakeError) and not listener.tls.legacy
        if may_be_outdated and _try_service(listener, service, subject, limit, legacy=True) is None:
            yield fail(subject, f"{service} only has outdated TLS", "allow that with --tls-legacy (tls.legacy)")
        else:
            yield ok(subject, f"{service} accepts connections") if failure is None else failure.finding
    except ConfigError as error:
        yield fail(subject, str(error), "correct the paths or files")


def _try_service(
    listener: ListenerConfig, service: ServiceAddress, subject: str, limit: float, *, legacy: bool
) -> ConnectError | None:
    """Connect to a service with each of its server names, and return the first failure unless a name works.

    :raises ConfigError: a certificate or key file cannot be used.
    """
    effect = "get 502" if service.protocol == "http" else "cannot connect"
    secure = service.scheme == "https"
    tls = make_context(listener.tls, "tls", legacy=legacy) if secure else None
    failures = []
    for name in listener.server_names(service) if secure else ("",):
        try:
            _connect(
                service.host,
                service.port,
                tls=tls,
                limit=min(limit, listener.timeout),
                subject=subject,
                advice=f"start the service, or correct its address; until then, clients {effect}",
                setting="tls",
                server_name=name,
            ).close()
        except ConnectError as error:
            failures.append(error)
        else:
            return None
    return failures[0]


def _check_path(subject: str, service: ServiceAddress, limit: float) -> Finding:
    """Check that a folder can be read, or that a Unix socket accepts connections."""
    try:
        if service.folder:
            os.scandir(os.path.expanduser(service.folder)).close()
            return ok(subject, f"{service} can be read")
        with unix_socket() as connection:
            connection.settimeout(limit)
            connection.connect(service.socket)
    except OSError as error:
        return fail(subject, f"{service}: {reason_of(error)}", "check the path and its permissions")
    return ok(subject, f"{service} accepts connections")


def _connect_to_node(settings: DialSettings, limit: float) -> socket.socket:
    url = settings.url
    proxy = settings.proxy
    files = settings.trust.tls if settings.trust else ClientTLS()
    tls = make_context(files, "connect.tls") if url.secure else None
    if proxy is None:
        return _connect(
            url.host,
            url.port,
            tls=tls,
            limit=limit,
            subject="node",
            advice=url.advice_if_refused,
            setting="connect.tls",
            segment_size=settings.segment_size,
        )
    address = proxy.address
    connection = _connect(
        address.host,
        address.port,
        tls=default_context() if address.scheme == "https" else None,
        limit=limit,
        subject="node",
        advice="correct the URL of the proxy: connect.proxy_url or HTTPS_PROXY",
        segment_size=settings.segment_size,
    )
    try:
        connection.sendall(proxy.request(url.host, url.port))
        response = http.client.HTTPResponse(connection, method="CONNECT")
        response.begin()
        problem = "" if response.status < 300 else f"responded {response.status} {shown(response.reason)}"
        advice = proxy.advice(response.status, response.headers.get_all("Proxy-Authenticate", []), url.port)
    except (OSError, http.client.HTTPException):
        problem = "did not respond to CONNECT"
        advice = "check that its URL has the scheme and port of an HTTP proxy"
    if problem:
        connection.close()
        raise ConnectError(fail("node", f"the proxy {address} {problem}", advice or "ask its operator for the cause"))
    if tls is None:
        return connection
    return _start_tls(tls, connection, url.host, url.text, "node", "connect.tls")


def nodes_of(connect: Connect) -> list[DialSettings]:
    """Return the dial settings for each node in an agent's ``connect.url``.

    :raises pico.errors.ConfigError: the node's URL, the token or the tenant is invalid.
    """
    trust = make_trust(connect.tls, "connect.tls")
    check_segment_size(connect.max_segment_size)
    return [
        DialSettings(
            url,
            token=connect.token,
            tenant_id=connect.tenant_id,
            proxy=find_proxy(url, connect.proxy_url, os.environ),
            trust=trust,
            segment_size=connect.max_segment_size,
        )
        for url in map(parse_node_url, connect.url)
    ]


def check_node(settings: DialSettings, limit: float) -> Iterator[Finding]:
    """Check that a node accepts connections, including the outbound proxy and the TLS handshake if they apply."""
    url = settings.url
    proxy = settings.proxy
    if found := check_stall(settings, limit):
        yield from found
        return
    try:
        with closing(_connect_to_node(settings, limit)) as connection:
            peer = connection.getpeername()[0]
    except ConnectError as error:
        yield error.finding
    else:
        where = ""
        if proxy is not None:
            where = f" through the proxy {proxy.address}"
        elif peer != url.host:
            where = f" at {peer}"
        yield ok("node", f"{url.text} accepts connections{where}")


def check_endpoint(
    settings: DialSettings, endpoint: str, limit: float, clock: Callable[[], float] = time.time
) -> Iterator[Finding]:
    """Check whether a node would accept a tunnel for an endpoint, without opening one.

    The request names a WebSocket version that does not exist. A node checks the token first and the version last, so
    this error means that everything else is valid, and no endpoint is registered.
    """
    subject = f"endpoint {endpoint}"
    reply = Reply(404)
    for path in PATHS:
        try:
            reply = probe(settings, path + quote(endpoint, safe=""), limit)
        except DialError as error:
            yield _explain_failure(settings, subject, str(error), limit)
            return
        if reply.status != 404:
            break
    yield judge_reply(reply, subject, token=bool(settings.token))
    yield from compare_clocks(clock(), reply.date)


def _explain_failure(settings: DialSettings, subject: str, reason: str, limit: float) -> Finding:
    """Report why the agent's own code got no response."""
    if reason.startswith("cannot connect"):
        try:
            _connect_to_node(settings, limit).close()
        except ConnectError as error:
            return error.finding
    if "alert" in reason:
        # With TLS 1.3, the node checks the client's certificate after the client's handshake.
        text, _, advice = reason.rpartition("TLS: ")[2].partition("; ")
        advice = advice or "look for the cause in the node's log"
        return fail(subject, f"the node refuses the TLS connection: {text}", advice)
    if reason.startswith("cannot connect"):
        text, _, advice = reason.partition("; ")
        return fail(subject, text, advice or "ask the network's administrator whether a filter inspects TLS")
    text = "timed out" if reason.endswith(STALLED.reason) else "closed the connection or did not send HTTP"
    return fail(subject, f"{settings.url.text} {text}", _WRONG_PORT)


def judge_reply(reply: Reply, subject: str, *, token: bool) -> Finding:
    """Turn a node's response to the test request for a tunnel into a finding.

    :param token: whether the request had a token.
    """
    status = f"{reply.status} {reply.error}".strip()
    if reply.status in (400, 426) and reply.version and "this path is for" not in reply.error:
        return ok(subject, "the node would accept it")
    if reply.status == 426:
        advice = (
            "configure the proxy to forward it; nginx: proxy_http_version 1.1, proxy_set_header Upgrade $http_upgrade "
            'and Connection "upgrade"'
        )
        return fail(subject, "a proxy in front of the node removes the Upgrade header", advice)
    if NOT_A_NODE in reply.error and reply.status not in (401, 407, 502, 504):
        advice = "log in to the portal, or ask the network's administrator to allow the node; otherwise, " + _WRONG_PORT
        return fail(subject, status, advice)
    if reply.status in (401, 403):
        if token:
            advice = "use a token that the node accepts for this endpoint"
        else:
            advice = "ask its operator for one, and save it with pico login, or use --connect.token-file"
        problem = status.partition("; use --connect.token-file")[0]  # as the advice says
        return fail(subject, f"the node refuses the agent: {problem}", advice)
    if reply.status == 400 and "needs TLS" in reply.error:
        return fail(subject, f"the node refuses the agent: {status}", "use https:// in connect.url")
    if reply.status == 407:
        return fail(subject, f"a proxy in front of the node requires authentication: {status}", "ask its operator")
    if reply.status >= 500 and not reply.error.startswith("no available upstreams"):
        advice = "check that a node is running, and that the load balancer can reach it"
        return fail(subject, f"no node is available at this URL: {status}", advice)
    if reply.status == 101:
        return warn(subject, "another program answers at this URL, not a node", _WRONG_PORT)
    problem = status.partition("; set connect.url")[0]  # as the advice says
    return fail(subject, f"this port does not accept agents: {problem}", _WRONG_PORT)


def look_up(host: str, port: int) -> Sequence[str]:
    """Return all addresses of a name.

    :raises OSError: the name cannot be resolved.
    """
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        raise OSError(0, "not a valid name") from None
    return list(dict.fromkeys(str(name[0]) for _, _, _, _, name in found))


def can_connect(host: str, port: int, limit: float) -> bool:
    """Whether a port accepts connections."""
    try:
        socket.create_connection((host, port), limit).close()
    except OSError:
        return False
    return True


def check_seeds(
    seeds: Sequence[str],
    default_port: int,
    *,
    must_join: bool,
    limit: float,
    look_up: Callable[[str, int], Sequence[str]] = look_up,
    can_connect: Callable[[str, int, float], bool] = can_connect,
) -> Iterator[Finding]:
    """Look up the nodes to join, and connect to them.

    :param must_join: whether a node exits if it cannot join any.
    :param limit: timeout for all connections together, in seconds.
    """
    found: list[tuple[str, int]] = []
    missing: list[tuple[str, str]] = []
    for seed in seeds:
        subject = f"seed {seed}"
        host, port = parse_seed(seed, default_port)
        try:
            addresses = look_up(host, port)
        except OSError as error:
            missing.append((subject, f"cannot look up {host}: {reason_of(error)}"))
            continue
        found += ((address, port) for address in addresses)
        if list(addresses) != [host]:
            yield ok(subject, f"{host} resolves to {', '.join(addresses)}")
    for subject, text in missing:
        advice = "correct cluster.join, or check DNS: getent hosts NAME; nodes repeat the lookup while they run"
        yield (fail if must_join and not found else warn)(subject, text, advice)
    if not found:
        return
    dialled = found[:_MAX_SEEDS]
    up = sum(can_connect(*where, limit / len(dialled)) for where in dialled)
    if up:
        yield ok("other nodes", f"{up} of {len(dialled)} addresses in cluster.join accept connections")
        return
    exits = "; the node exits if it cannot join, unless cluster.abort_if_join_fails=false" if must_join else ""
    advice = "ignore this if it is the first node; otherwise start the others and open their ports for TCP and UDP"
    yield warn("other nodes", f"none of {len(dialled)} addresses in cluster.join accepts connections{exits}", advice)
