"""Checks of listening ports: whether they can be bound, whether others can reach them, and their certificates.

These include the DNS records that wildcard certificates need.
"""

from __future__ import annotations

import errno
import http.client
import json
import os
import re
import secrets
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import cast

import attrs
from cryptography.x509 import Certificate, load_pem_x509_certificates
from twisted.internet.address import IPv4Address
from twisted.names import dns

from pico.config.addresses import Address, parse_address
from pico.config.exposure import login_host
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.net.addresses import advertised
from pico.net.certificate_files import explain_gap
from pico.net.tls_endpoint import hosts_of
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.authority import directories
from pico.node.acme.messages import delegation_record
from pico.tools.doctor.finding import Finding, Level, fail, ok, reason_of, warn

#: The state of a listening socket in ``/proc/net/tcp``.
_LISTEN = "0A"

#: Maximum size of a node's status, which lists its endpoints.
_MAX_STATUS = 64 * 1024 * 1024

_NONCE = 16


@attrs.frozen
class Port:
    """A port to check.

    :ivar section: the port's section in the configuration.
    :ivar advertise: the configured address that is advertised to other nodes; empty if the address is detected.
    :ivar announced: whether the port's address is advertised at all.
    :ivar given_by: the setting that holds the address, if that is not the section's ``bind_addr``.
    """

    section: str
    address: Address
    advertise: str = ""
    announced: bool = True
    udp: bool = False
    given_by: str = ""

    @property
    def setting(self) -> str:
        return self.given_by or f"{self.section}.bind_addr"

    @property
    def subject(self) -> str:
        return f"{self.section.rpartition('.')[2]} port"

    def __str__(self) -> str:
        return f"{self.address} (UDP)" if self.udp else str(self.address)


@attrs.frozen
class Process:
    pid: int
    command: str

    def __str__(self) -> str:
        return f"{self.command} (pid {self.pid})"


def check_ports(
    ports: Sequence[Port],
    *,
    limit: float,
    running: Callable[[], str] | None = None,
) -> Iterator[Finding]:
    """Bind all ports, then connect to each port at its advertised address.

    :param limit: timeout for each connection, in seconds.
    :param running: returns the name of a node that is already running here, or an empty string; ``None`` if the ports
        are not those of a node.
    """
    bound: dict[Port, socket.socket] = {}
    failed: dict[Port, OSError] = {}
    try:
        for port in ports:
            try:
                bound[port] = _bind(port)
            except OSError as error:
                failed[port] = error
        if running and not bound and all(error.errno == errno.EADDRINUSE for error in failed.values()):
            node = find_owner(ports, running, find_listener)
            if node:
                yield ok("ports", f"{node} is running with these ports")
                return
        for port in ports:
            if port in bound:
                yield ok(port.subject, f"{port} is available")
                continue
            same = next(
                (each for each in bound if each.udp is port.udp and each.address.port == port.address.port), None
            )
            yield explain_bind_error(
                port, failed[port], running or str, partial(find_listener, port.address.port), same
            )
        for port, listening in bound.items():
            if port.announced:
                yield _check_reachable(port, listening, limit)
    finally:
        for listening in bound.values():
            listening.close()


def find_owner(ports: Sequence[Port], running: Callable[[], str], listener: Callable[[int], Process | None]) -> str:
    """Return a description of the running node that holds all these ports, or an empty string.

    If the admin port does not reveal the node's name because it needs TLS or a token, the node's process must be
    visible.
    """
    processes = {listener(port.address.port) for port in ports if not port.udp}
    if len(processes) != 1:
        return ""
    name = running()
    process = processes.pop()
    if name:
        return f"node {name}"
    return str(process) if process is not None and process.command == "pico" else ""


def _bind(port: Port) -> socket.socket:
    """Bind a port as a node does."""
    kind = socket.SOCK_DGRAM if port.udp else socket.SOCK_STREAM
    host = port.address.host
    number = port.address.port
    if host:
        found = socket.getaddrinfo(host, number, type=kind, flags=socket.AI_PASSIVE)
        found.sort(key=lambda each: each[0] != socket.AF_INET)
        return _listen(found[0][0], kind, found[0][4])
    try:
        return _listen(socket.AF_INET6, kind, ("::", number))
    except OSError as error:
        if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            raise
        return _listen(socket.AF_INET, kind, ("0.0.0.0", number))


def _listen(family: int, kind: int, name: tuple[object, ...]) -> socket.socket:
    made = socket.socket(family, kind)
    try:
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if name[0] == "::" else 1)
        if kind == socket.SOCK_STREAM:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(name)
        if kind == socket.SOCK_STREAM:
            made.listen(16)
    except OSError:
        made.close()
        raise
    return made


def explain_bind_error(
    port: Port,
    error: OSError,
    running: Callable[[], str],
    listener: Callable[[], Process | None],
    same: Port | None = None,
) -> Finding:
    """Explain why a port cannot be bound.

    :param same: another port of the same program with this address.
    """
    subject = port.subject
    host = port.address.host
    change = f"choose another address with {port.setting}"
    if isinstance(error, socket.gaierror):
        return fail(subject, f"cannot look up {host}: {reason_of(error)}", change)
    if error.errno == errno.EADDRNOTAVAIL:
        advice = f'{change}; ":{port.address.port}" listens on all addresses'
        return fail(subject, f"{host} is not an address of this machine", advice)
    if error.errno in (errno.EACCES, errno.EPERM):
        advice = f"grant the service CAP_NET_BIND_SERVICE (systemd: AmbientCapabilities=), or {change}"
        return fail(subject, f"this user may not bind {port}", advice)
    if error.errno != errno.EADDRINUSE:
        return fail(subject, f"cannot bind {port}: {reason_of(error)}", change)
    if same is not None:
        return fail(subject, f"{port} is also the address of {same.setting}", change)
    node = running()
    if node:
        return warn(subject, f"{port} is in use by the running node {node}", "stop that node before you start this one")
    process = None if port.udp else listener()
    if process is None:
        command = f"ss -l{'u' if port.udp else 't'}np 'sport = :{port.address.port}'"
        return fail(subject, f"{port} is in use", f"find out by which process (as root: {command}), or {change}")
    if process.pid == 1:
        advice = "ignore this if a socket unit passes the port to this node; otherwise see systemctl list-sockets"
        return warn(subject, f"{port} is in use by {process}", advice)
    return fail(subject, f"{port} is in use by {process}", f"stop it, or {change}")


def _check_reachable(port: Port, listening: socket.socket, limit: float) -> Finding:
    """Connect to a port at its advertised address."""
    host, number = listening.getsockname()[:2]
    setting = f"{port.section}.advertise_addr"
    text = advertised(port.advertise, IPv4Address("TCP", str(host), int(number)))
    try:
        address = parse_address(text)
        if not address.host or not address.port:
            raise ValueError(f"{text!r} needs a host and a port")
    except ValueError as error:
        return fail(port.subject, f"{setting}: {error}", "write host:port as others reach it")
    if address.host == "127.0.0.1" and host in ("::", "0.0.0.0") and not port.advertise:
        text = f"advertised as {address}, because this machine has no other address"
        return warn(port.subject, text, f"set {setting} if others need to reach it")
    nonce = os.urandom(_NONCE)
    try:
        with closing(socket.create_connection((address.host, address.port), limit)) as client:
            client.sendall(nonce)
            arrived = accepts(listening, nonce, limit)
    except socket.gaierror as error:
        return fail(port.subject, f"cannot look up {address.host}: {reason_of(error)}", f"correct {setting}")
    except OSError as error:
        text = f"advertised as {address}, which cannot be reached from here: {reason_of(error)}"
        advice = f"ignore this if others can reach it; otherwise correct {setting}, or open the packet filter"
        return warn(port.subject, text, advice)
    if not arrived:
        text = f"advertised as {address}, where another program answers"
        advice = f"ignore this if that program forwards connections to this node; otherwise correct {setting}"
        return warn(port.subject, text, advice)
    return ok(port.subject, f"reachable at {address}")


def accepts(listening: socket.socket, nonce: bytes, limit: float) -> bool:
    """Accept connections on a listening socket, and return whether one of them sends ``nonce``, the random bytes that
    identify the doctor's own test connection.

    :param limit: the timeout for each step, in seconds.
    """
    listening.settimeout(min(limit, 1.0))
    with suppress(OSError):
        for _ in range(16):
            with closing(listening.accept()[0]) as accepted:
                accepted.settimeout(min(limit, 1.0))
                if accepted.recv(_NONCE) == nonce:
                    return True
    return False


def find_running_node(admin: Address, limit: float) -> str:
    """Return the name of the node that answers on an admin port, or an empty string.

    :param limit: timeout for each step, in seconds.
    """
    with closing(http.client.HTTPConnection(admin.local_host, admin.port, timeout=limit)) as connection:
        try:
            connection.request("GET", "/status/cluster/nodes/local", headers={"Connection": "close"})
            response = connection.getresponse()
            return parse_node_name(response.read(_MAX_STATUS)) if response.status == 200 else ""
        except (OSError, http.client.HTTPException):
            return ""


def parse_node_name(body: bytes) -> str:
    """Return the node ID in the JSON body of an admin port's status response; empty if the body is not from a node."""
    try:
        node = json.loads(body)
    except (ValueError, RecursionError):
        return ""
    name = ""
    if isinstance(node, dict) and "proxy_addr" in node:
        name = node.get("id", "")
    return name if isinstance(name, str) and name.isprintable() else ""


def find_listener(port: int, proc: Path = Path("/proc")) -> Process | None:
    """Find the process that listens on a TCP port (proc(5)).

    Processes of other users are invisible without privileges, and other systems than Linux have no such files.
    """
    links = set()
    for name in ("tcp", "tcp6"):
        with suppress(OSError):
            for line in (proc / "net" / name).read_text().splitlines()[1:]:
                fields = line.split()
                if len(fields) > 9 and fields[3] == _LISTEN and int(fields[1].rpartition(":")[2], 16) == port:
                    links.add(f"socket:[{fields[9]}]")
    if links:
        for pid in sorted(int(each.name) for each in proc.iterdir() if each.name.isdigit()):
            if not links.isdisjoint(_open_files(proc / str(pid) / "fd")):
                return Process(pid, _command(proc / str(pid)))
    return None


def _open_files(folder: Path) -> Iterator[str]:
    with suppress(OSError):
        for name in os.listdir(folder):
            with suppress(OSError):
                yield os.readlink(folder / name)


def _command(process: Path) -> str:
    """Return the name of a program, or of the script that an interpreter runs."""
    try:
        words = (process / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")
    except OSError:
        words = []
    names = [Path(word).name for word in words if Path(word).name.strip() and not word.startswith("-")] or ["?"]
    if names[0].startswith("python") and len(names) > 1:
        name = names[1]
    else:
        name = names[0]
    return "".join(char if char.isprintable() else "?" for char in name.split()[0].rstrip(":"))[:40]


#: A certificate that expires within this time gets a warning, because renewal programs would have replaced it by then.
_SOON = timedelta(days=14)


@attrs.frozen
class CertificateFile:
    """A certificate, and what it is used for.

    :ivar setting: the setting that names the file.
    :ivar named: whether clients check the certificate's names against the hostname.
    :ivar authorities: a file with CA certificates that clients trust in addition to the system's.
    """

    setting: str
    path: str
    named: bool = True
    authorities: str = ""


def files_of_server(config: ServerConfig) -> Sequence[CertificateFile]:
    """Return the certificate files that a node's configuration names, each with what it is used for."""
    ports = (("proxy", config.proxy.tls), ("upstream", config.upstream.tls), ("admin", config.admin.tls))
    files = [
        CertificateFile(f"{port}.tls.cert", path, authorities=tls.client_cas)
        for port, tls in ports
        for path in tls.cert
    ]
    nodes = config.cluster.tls.cert
    return [*files, CertificateFile("cluster.tls.cert", nodes, named=False)] if nodes else files


def check_certificates(files: Iterable[CertificateFile], now: datetime | None = None) -> Iterator[Finding]:
    """Check when certificates expire, whether they have names, and whether clients can verify them."""
    for file in files:
        chain = load_pem_x509_certificates(Path(file.path).read_bytes())
        yield judge_certificate(file, chain, now or datetime.now(UTC))


def certificate_warnings(config: ServerConfig) -> Iterator[Finding]:
    """Yield the warnings and failures for a node's certificates. The certificate files must be loadable."""
    return (finding for finding in check_certificates(files_of_server(config)) if finding.level is not Level.OK)


def judge_certificate(file: CertificateFile, chain: Sequence[Certificate], now: datetime) -> Finding:
    """Check a certificate's validity period, hostnames and chain at the time ``now``.

    :param chain: the certificate, followed by the issuer certificates in the same file.
    """
    certificate = chain[0]
    begins = certificate.not_valid_before_utc
    ends = certificate.not_valid_after_utc
    hosts = hosts_of(certificate)
    if now < begins:
        advice = "correct the clock of this machine, or wait"
        return fail(file.setting, f"{file.path} is valid only from {begins:%Y-%m-%d %H:%M} UTC", advice)
    if now >= ends:
        return fail(file.setting, f"{file.path} expired on {ends:%Y-%m-%d}", "renew it")
    if file.named and not hosts:
        advice = "add them as subjectAltName; clients ignore the common name"
        return fail(file.setting, f"{file.path} has no hostnames", advice)
    gap = explain_gap(chain, file.path, file.authorities) if file.named else None
    if gap is not None:
        return warn(file.setting, *gap)
    if ends - now < _SOON:
        advice = "check the program that renews it"
        return warn(file.setting, f"{file.path} expires in {(ends - now).days} days, on {ends:%Y-%m-%d}", advice)
    names = f"for {', '.join(hosts)}; " if file.named else ""
    return ok(file.setting, f"{names}valid until {ends:%Y-%m-%d}")


def check_domains(config: ServerConfig) -> Iterator[Finding]:
    """Check that each configured domain has a certificate."""
    names: set[str] = set()
    for path in config.proxy.tls.cert:
        names.update(host.lower() for host in hosts_of(load_pem_x509_certificates(Path(path).read_bytes())[0]))
    domains = [*config.proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
    for host in dict.fromkeys(domain.partition("=")[0].lower() for domain in (*domains, login_host(config))):
        if names and host not in ("*", "") and host not in names and f"*.{host.partition('.')[2]}" not in names:
            yield warn("proxy.tls.cert", f"no certificate is for {host}", "add one to proxy.tls.cert")


#: A function that sends a DNS query for a name and a record type, and returns the response.
LookUp = Callable[[str, int], dns.Message]

_SUBJECT = "acme.challenge"


def needs_dns_records(config: ServerConfig) -> bool:
    """Return whether the configured ACME challenge requires DNS records."""
    return config.acme.challenge in _CHECKS


def check_dns_records(config: ServerConfig, look_up: LookUp) -> Iterator[Finding]:
    """Check the DNS records that the configured ACME challenge requires, and show which records to create."""
    domains = [*config.proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
    hosts = dict.fromkeys(domain.partition("=")[0].lower().removeprefix("*.") for domain in domains)
    for host in hosts:
        if host != "*":
            try:
                yield _CHECKS[config.acme.challenge](config, host, look_up)
            except PicoError as error:
                yield warn(_SUBJECT, str(error), "correct this, and run pico doctor again")
            except (OSError, ValueError, EOFError) as error:
                reason = reason_of(error) if isinstance(error, OSError) else "its response is malformed"
                yield warn(_SUBJECT, f"cannot ask the name server about {host}: {reason}", "check /etc/resolv.conf")


def _check_delegation(_: ServerConfig, domain: str, look_up: LookUp) -> Finding:
    record = delegation_record(domain)
    # The nodes themselves answer this query, if it reaches them.
    if any(answer.type == dns.SOA for answer in look_up(record.name, dns.SOA).answers):
        return ok(_SUBJECT, f"nodes answer for {record.name}")
    advice = f"create the DNS record {record}, open port 53 for UDP and TCP, and start a node"
    return warn(_SUBJECT, f"no node answers for {record.name}", advice)


def _check_permission(config: ServerConfig, domain: str, look_up: LookUp) -> Finding:
    files = AccountFiles(Path(config.state_dir))
    records = [record for url in directories(config.acme) for record in files.load(url).records(domain)]
    if not records:
        return warn(_SUBJECT, "there is no account yet", "start the node, and run pico doctor again")
    found = _texts(look_up(records[0].name, dns.TXT))
    if any(record.value in found for record in records):
        return ok(_SUBJECT, f"{records[0].name} permits certificates")
    return warn(_SUBJECT, f"{records[0].name} does not permit certificates", f"create the DNS record {records[0]}")


_CHECKS = {"dns-01": _check_delegation, "dns-persist-01": _check_permission}


def _texts(response: dns.Message) -> Sequence[str]:
    records = [cast(dns.Record_TXT, answer.payload) for answer in response.answers if answer.type == dns.TXT]
    return [b"".join(record.data).decode("utf-8", "replace") for record in records]


def name_servers(path: str = "/etc/resolv.conf") -> Sequence[tuple[str, int]]:
    """Return the name servers of this machine. Like the C library, assume a local one if the file names none."""
    try:
        text = Path(path).read_text("utf-8", "replace")
    except OSError:
        text = ""
    return [(address, 53) for address in re.findall(r"^nameserver\s+(\S+)", text, re.MULTILINE)] or [("127.0.0.1", 53)]


def ask_name_server(server: tuple[str, int], timeout: float, name: str, kind: int) -> dns.Message:
    """Send a DNS query over UDP and wait for the response.

    :raises OSError: no response arrives.
    :raises ValueError: the response is malformed. A truncated response raises EOFError.
    """
    query = dns.Message(secrets.randbelow(1 << 16), recDes=1)
    query.addQuery(name, kind)
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as connection:
        connection.settimeout(timeout)
        connection.connect(server)
        connection.send(query.toStr())
        response = dns.Message()
        response.fromStr(connection.recv(4096))
    if response.id != query.id:
        raise ValueError("it answers another query")
    return response
