"""The programs of the soak test, and the changes that an operator makes to them.

Node ``a``, the steady agent and the SSH client run for the whole test, so that leaks have time to show. Node ``b``
keeps its parent process while its serving process is replaced. Node ``c`` and the second agent are restarted. Both of
these agents have joined the fleet, a third agent has a token in a file, and a fourth is managed. The gateway prefers
the nodes that restart, and ``ssh -L`` stays at node ``a``.
"""

from __future__ import annotations

import itertools
import json
import secrets
import ssl
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from tests.soak.customers import Customers
from tests.soak.fleet import Fleet
from tests.soak.managed import ManagedAgent
from tests.system.balancers import Backend, HAProxy
from tests.system.case import Node, Testbed, run
from tests.system.processes import Program, eventually, free_port
from tests.system.ssh_clients import SSHFiles
from tests.unit.net.tls import Authority

#: The person who logs in.
USER = "ada@example.com"

_ENDPOINTS = ("shop", "wiki", "stream", "datagrams")
_JOINED = ("steady-agent", "second-agent")

#: The steady agent has two shared connections. The second agent and the managed agent have one each.
_SHARED_CONNECTIONS_OF_AGENTS = 4


class Cluster:
    """Three nodes behind HAProxy, six agents, two SSH clients, a gateway, an identity provider and the service.

    :ivar port: the load balancer's port for clients.
    :ivar tcp_ports: the ports of the TCP endpoint, on the nodes that are not restarted.
    :ivar udp_port: the port of the UDP endpoint.
    :ivar service_port: the main port of the service.
    :ivar ca_file: the certificate of the CA that has issued the nodes' certificate.
    :ivar token: the current token of clients and of the agent that has not joined.
    :ivar managed: the managed agent.
    :ivar customers: the tenants, and the ways to reach them.
    """

    def __init__(self, testbed: Testbed, pico: Sequence[str]) -> None:
        self._testbed = testbed
        self._pico = pico
        self._folder = testbed.directory
        self._revisions = itertools.count()
        self._backends = {name: Backend(name, free_port(), free_port(), free_port()) for name in "abc"}
        self._gossip = {name: free_port() for name in "abc"}
        self._tcp_ports = {name: free_port() for name in "ab"}
        self.tcp_ports = list(self._tcp_ports.values())
        self.udp_port, self._ssh_port, self._provider_port = free_port(), free_port(), free_port()
        self._service_ports = [free_port() for _ in range(4)]
        self.service_port = self._service_ports[0]
        self._node_expiry = 60
        self._create_credentials()
        self._start_services()
        # On a loaded machine, short health checks would take all nodes out of service at once.
        self._balancer = HAProxy(testbed, list(self._backends.values()), mode="tcp", retries=2, check_seconds=30)
        self.port = self._balancer.clients
        self._urls = [f"https://127.0.0.1:{backend.upstream}" for backend in self._backends.values()]
        self._fleet = Fleet(testbed, pico, self._operate)
        self._nodes = {name: self._start_node(name) for name in "abc"}
        self._wait_for_database()
        eventually(lambda: ssl.get_server_certificate(("127.0.0.1", self.port)), "the load balancer to find a node")
        self._start_agent("agent-with-token")
        self._steady_agent = self._start_agent("steady-agent")
        self._second_agent = self._start_agent("second-agent")
        flags = [f"--connect.url={','.join(self._urls)}", f"--connect.tls.root-cas={self.ca_file}"]
        self.managed = ManagedAgent(testbed, self._fleet, self._operate, flags, self.service_port)
        ssh = self._ssh_files.openssh(self._ssh_port, f"by-ssh:80:127.0.0.1:{self.service_port}")
        testbed.start("ssh", ssh.words, environment=ssh.environment)
        self._nodes["a"].wait_for_tunnels("by-ssh")
        self._start_customers()
        for node in self._nodes.values():
            eventually(lambda node=node: self._knows_all_endpoints(node), "every node to know every endpoint")

    @property
    def lasting_processes(self) -> Mapping[str, int]:
        """The IDs of the processes that run for the whole test, by name."""
        return {
            "node a": self._nodes["a"].program.pid,
            "parent of b": self._nodes["b"].program.pid,
            "steady agent": self._steady_agent.pid,
            "launcher": self.managed.launcher.pid,
            "gateway": self.customers.gateway.pid,
        }

    @property
    def changes(self) -> Sequence[Callable[[], None]]:
        """The changes, none of which may lose a request. Each returns when it is complete."""
        return (
            self._fleet.join_and_lose_device,
            self.update_agent_and_change_its_services,
            self.replace_process_of_node,
            self.reload_agent,
            self.managed.expose_and_close_service,
            self.restart_node,
            self.renew_tokens_of_joined_agents,
            self.managed.expose_and_close_service,
            self.restart_node_without_database,
            self._fleet.bring_back_and_remove_device,
            self.renew_certificate_and_reload_nodes,
            self.update_agent_and_restart_database,
            self.replace_agent,
            self.managed.expose_and_close_service,
            self.renew_token_and_use_inspector,
        )

    def check_events(self) -> list[str]:
        return self._fleet.check_events()

    def wait_for_shared_connections(self) -> None:
        """Fail if a joined agent or the gateway has fallen back to separate connections, which clients cannot see."""
        eventually(
            lambda: self._sum_of_metric("pico_upstreams_shared_connections") >= _SHARED_CONNECTIONS_OF_AGENTS,
            f"the joined agents to have {_SHARED_CONNECTIONS_OF_AGENTS} shared connections",
            interval=1,
        )
        eventually(
            lambda: self._sum_of_metric("pico_proxy_shared_connections") > 0,
            "the gateway to have a shared connection",
            interval=1,
        )

    def replace_process_of_node(self) -> None:
        # Only a new process can apply this setting.
        self._node_expiry = 121 - self._node_expiry
        self._configure_node("b")
        self._expect("a new process serves", "reload", str(self._nodes["b"].program.pid))

    def reload_agent(self) -> None:
        self._configure_agent("steady-agent")
        self._command("reload", "--agent", str(self._steady_agent.pid))

    def restart_node(self) -> None:
        self._stop(self._nodes["c"].program)
        self._nodes["c"].restart()

    def renew_tokens_of_joined_agents(self) -> None:
        for name in _JOINED:
            self._fleet.renew_token(name, _ENDPOINTS)

    def restart_node_without_database(self) -> None:
        self._fleet.stop_database()
        self.restart_node()
        self.replace_agent()
        self._fleet.start_database()
        self._wait_for_database()

    def update_agent_and_change_its_services(self) -> None:
        self.managed.update(meanwhile=self.managed.expose_and_close_service)

    def update_agent_and_restart_database(self) -> None:
        self.managed.update(meanwhile=self._restart_database)

    def renew_certificate_and_reload_nodes(self) -> None:
        self._issue_certificate()
        for name, node in self._nodes.items():
            self._configure_node(name)
            self._command("reload", str(node.program.pid))

    def replace_agent(self) -> None:
        previous, self._second_agent = self._second_agent, self._start_agent("second-agent")
        self._stop(previous)

    def renew_token_and_use_inspector(self) -> None:
        self._issue_token()
        self.customers.renew_token()
        self._expect("/download/", "requests", "--endpoint=shop", "path:/download")

    def _create_credentials(self) -> None:
        self._authority = Authority()
        self.ca_file = self._write("ca.pem", self._authority.certificate.decode())
        self._issue_certificate()
        self._command("token", "keys", str(self._folder / "token"))
        self._issue_token()
        self._write("cluster.secret", secrets.token_hex(32))
        self._ssh_files = SSHFiles(self._folder / "ssh")
        self._write("authorized_keys", f"{self._ssh_files.public}\n")

    def _issue_certificate(self) -> None:
        new = self._folder / "new"
        new.mkdir(exist_ok=True)
        for path in map(Path, self._authority.write_files(new, "127.0.0.1")):
            self._write(path.name, path.read_text())

    def _issue_token(self) -> None:
        self.token = self._issue("--endpoint=*")
        self._write("agent.token", self.token)

    def _issue(self, *flags: str) -> str:
        return self._command("token", "issue", f"--key={self._folder / 'token.key'}", *flags).strip()

    def _start_customers(self) -> None:
        self.customers = Customers(self._testbed, self._pico, self._issue, self._write)
        connect = {"url": self._urls[::-1], "tls": {"root_cas": str(self.ca_file)}}
        self.customers.start_agents(connect, self._service_ports[:2])
        urls = ",".join(f"https://127.0.0.1:{self._backends[name].proxy}" for name in "cba")
        self.customers.start_gateway([f"--connect.url={urls}", f"--connect.tls.root-cas={self.ca_file}"])
        self.customers.start_ssh(self._ssh_files, self._ssh_port)

    def _start_services(self) -> None:
        service = [sys.executable, "-m", "tests.soak.service", *map(str, self._service_ports)]
        self._testbed.start("service", service).wait_for_log("listening")
        claims = json.dumps({"sub": "ada", "email": USER, "email_verified": True})
        provider = [sys.executable, "-m", "oidc_provider_mock", "-p", str(self._provider_port), "--user-claims", claims]
        self._testbed.start("provider", provider).wait_for_log("running on")

    def _start_node(self, name: str) -> Node:
        backend = self._backends[name]
        ports = {"proxy": backend.proxy, "upstream": backend.upstream, "admin": backend.admin}
        ports["cluster.gossip"] = self._gossip[name]
        settings = {f"{section}.bind_addr": f"127.0.0.1:{port}" for section, port in ports.items()}
        settings["config.path"] = str(self._configure_node(name))
        return Node(self._testbed, settings, command=[*self._pico, "server"])

    def _configure_node(self, name: str) -> Path:
        folder = self._folder
        tls = {"cert": f"{folder}/127.0.0.1.pem", "key": f"{folder}/127.0.0.1.key"}
        config = {
            "workers": int(name == "b"),
            "state_dir": f"{folder}/state-{name}",
            "drain_delay": "3s",
            "proxy": {"tls": tls},
            "upstream": {"tls": tls, "auth": {"ecdsa_public_key_file": f"{folder}/token.pub"}},
            "access": {"shop": [{"token": True}], "by-ssh": [{"token": True}]},
            "revoked_tokens": [f"former-customer-{next(self._revisions)}"],
            "cluster": {
                "node_id_prefix": f"{name}-",
                "node_expiry": f"{self._node_expiry if name == 'b' else 60}s",
                "join": [] if name == "a" else [f"127.0.0.1:{self._gossip['a']}"],
                "secret_keys_file": f"{folder}/cluster.secret",
                "tls": {**tls, "root_cas": str(self.ca_file)},
            },
            "fleet": {
                "url": f"https://127.0.0.1:{self._balancer.agents}",
                "ca_file": str(self.ca_file),
                "releases": str(self._fleet.releases),
            },
            **self._fleet.settings,
            "login": {
                "issuer": f"http://127.0.0.1:{self._provider_port}",
                "client_id": "pico",
                "client_secret": "secret",
                "url": f"https://login.localhost:{self.port}",
            },
        }
        if name in self._tcp_ports:
            config["proxy"]["tcp_ports"] = [f"127.0.0.1:{self._tcp_ports[name]}/stream"]
        if name == "a":
            config["proxy"]["udp_ports"] = [f"127.0.0.1:{self.udp_port}/datagrams"]
            config["ssh"] = {"bind_addr": f"127.0.0.1:{self._ssh_port}", "authorized_keys": f"{folder}/authorized_keys"}
        return self._write(f"node-{name}.yaml", json.dumps(config))

    def _start_agent(self, name: str) -> Program:
        command = [*self._pico, "agent", "start", "-c", str(self._configure_agent(name))]
        program = self._testbed.start(name, command, forked=False)
        for endpoint in _ENDPOINTS:
            program.wait_for_log(f"{endpoint}: connected to")
        return program

    def _configure_agent(self, name: str) -> Path:
        main, api, tcp, udp = (f"127.0.0.1:{port}" for port in self._service_ports)
        is_steady = name == "steady-agent"
        token = {"token_file": f"{self._folder}/agent.token"}
        config = {
            # With fewer tunnels than nodes, some requests are forwarded between nodes.
            "connections": 2 if is_steady else 1,
            "access_key_file": f"{self._folder}/cluster.secret",
            "connect": {
                "url": self._urls,
                "tls": {"root_cas": str(self.ca_file)},
                **({"identity": self._fleet.identity_of(name)} if name in _JOINED else token),
            },
            "inspect": {"bind_addr": "127.0.0.1:4040" if is_steady else "none", "max_memory": "16MiB"},
            "listeners": [
                {
                    "endpoint_id": "shop",
                    "addr": main,
                    "compress": "all",
                    "routes": [{"path": "/api/*", "addr": api, "strip_prefix": True}],
                    "headers": {"response": {"set": {"Revision": str(next(self._revisions))}}},
                },
                {"endpoint_id": "wiki", "addr": main, "access": [{"login": USER}]},
                {"endpoint_id": "stream", "addr": tcp, "protocol": "tcp"},
                {"endpoint_id": "datagrams", "addr": udp, "protocol": "udp"},
            ],
        }
        return self._write(f"{name}.yaml", json.dumps(config))

    def _restart_database(self) -> None:
        self._fleet.stop_database()
        self._fleet.start_database()
        self._wait_for_database()

    def _wait_for_database(self) -> None:
        for node in self._nodes.values():
            eventually(lambda node=node: node.metrics().get("pico_database_up") == 1, "the database", interval=0.5)

    def _sum_of_metric(self, name: str) -> float:
        return sum(node.metrics()[name] for node in self._nodes.values())

    def _knows_all_endpoints(self, node: Node) -> bool:
        members = node.status("/status/cluster/nodes")
        known = [node.status(f"/status/cluster/nodes/{member['id']}")["endpoints"] for member in members]
        return len(members) == 3 and {*_ENDPOINTS, "by-ssh"} <= set().union(*known)

    def _stop(self, program: Program) -> None:
        program.terminate()
        if status := program.wait(120):
            raise AssertionError(f"{program.name} exited with status {status}")

    def _write(self, name: str, content: str) -> Path:
        """Replace a private file atomically."""
        new = self._folder / f"{name}.new"
        new.touch(0o600)
        new.write_text(content)
        return new.replace(self._folder / name)

    def _command(self, *arguments: str) -> str:
        done = run([*self._pico, *arguments], timeout=120)
        if done.returncode:
            raise AssertionError(f"pico {' '.join(arguments)} failed: {done.stdout}{done.stderr}")
        return done.stdout

    def _operate(self, *arguments: str) -> str:
        return self._command(*arguments, f"--server.url=http://127.0.0.1:{self._backends['a'].admin}")

    def _expect(self, text: str, *arguments: str) -> None:
        if text not in (output := self._command(*arguments)):
            raise AssertionError(f"pico {' '.join(arguments)} did not print {text!r}, but: {output}")
