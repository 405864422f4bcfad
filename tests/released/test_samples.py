"""Opens the recorded samples of every version with the current code, at the time of their recording."""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.access.store import store_in
from pico.agent.assembly import make_agent
from pico.agent.options import Runtime
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.base.state_files import Saver
from pico.config.agent import AgentConfig
from pico.config.exposure import with_addresses
from pico.config.load import Profiles, load
from pico.config.server import ServerConfig
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.store import CertificateStore
from pico.node.cluster.neighbours import Neighbours
from pico.node.server.key_history import HISTORY
from pico.node.server.node import make_server
from pico.node.server.own_keys import with_own_keys
from pico.node.server.ssh import load_host_key
from pico.node.upstream.known_endpoints import KnownEndpoints
from tests.log_events import keep_log_events
from tests.released.samples import AGENT_STATE, AUTHORITY, DOMAIN, PROFILES, SAMPLES, Observed, contents
from tests.system.pebble import ISSUER
from tests.unit.cli.invoking import invoke
from tests.unit.node.server.network import PROXY, UPSTREAM, Network, Service, load_node


class Installation:
    """A copy of a recorded installation, which runs on an in-memory network."""

    def __init__(self, sample: Path, folder: Path) -> None:
        self.name = str(sample.relative_to(SAMPLES))
        self.folder = shutil.copytree(sample, folder)
        self.observed = msgspec.json.decode((folder / "observed.json").read_bytes(), type=Observed)
        config = load_node((folder / "node.yaml").read_text(encoding="utf-8"))
        self.config = replace(config, state_dir=str(folder / "node"), protected_mode=False)
        self.net = Network()

    def start_node(self) -> None:
        host = self.net.host("node")
        # Agents accept passwords without TLS only for clients on the node's own machine.
        proxy = replace(self.config.proxy, public_url=f"http://*.localhost:{PROXY}")
        config = replace(self.config, proxy=proxy, ssh=replace(self.config.ssh, bind_addr=":2222"))
        node = make_server(config, host, clock=host, rng=random.Random(1), wall_time=self._time_of_day)
        node.privilegedStartService()
        node.startService()
        self.net.advance(10)  # A node of a cluster looks for its former neighbours first.

    def start_agent(self) -> None:
        """Start the recorded agent, which takes its token from the saved login."""
        profiles = Profiles(PROFILES, (self.folder / PROFILES).read_text(encoding="utf-8"), "default")
        text = (self.folder / "agent.yaml").read_text(encoding="utf-8")
        config = load(AgentConfig, yaml_text=text, yaml_source="agent.yaml", profiles=profiles).config
        config = replace(config, connect=replace(config.connect, url=(f"http://node:{UPSTREAM}",)))
        host = self.net.host("agent")
        host.listenTCP(4000, Service())
        runtime = Runtime(host, host, rng=random.Random(1), time_of_day=self._time_of_day)
        make_agent(config, runtime, state=str(self.folder / AGENT_STATE)).startService()
        self.net.pump()

    def status_of(self, request: str, port: int) -> int:
        client = self.net.request(request.encode(), port)
        self.net.advance(0.1)  # Passwords are checked in threads.
        return client.status

    def changed_answers(self) -> set[str]:
        """Start the node and the agent, and return the credentials that get another status than they did."""
        self.start_node()
        self.start_agent()
        probes = self.observed.probes.items()
        return {name for name, probe in probes if self.status_of(probe.request, probe.port) != probe.status}

    def _time_of_day(self) -> float:
        return self.observed.time + self.net.host("node").seconds()


class SampleTests(SynchronousTestCase):
    def samples(self, *names: str) -> list[Path]:
        found = [sample for name in names for sample in sorted(SAMPLES.glob(f"*/{name}"))]
        self.assertTrue(found)
        return found

    def installations(self, *names: str) -> Iterator[Installation]:
        for sample in self.samples(*names or ("single", "cluster")):
            yield Installation(sample, Path(self.mktemp()).absolute())

    def test_every_credential_is_accepted_or_refused_as_before(self) -> None:
        for each in self.installations():
            self.assertEqual(each.changed_answers(), set(), each.name)

    def test_answers_depend_on_the_stored_files(self) -> None:
        for each in self.installations("single"):
            shutil.rmtree(each.folder / "node")
            expected = {"revoked token", "login session", "password session of the agent after a logout"}
            self.assertLessEqual(expected, each.changed_answers(), each.name)
        for each in self.installations("single"):
            shutil.rmtree(each.folder / AGENT_STATE)
            self.assertLessEqual({"link", "device address"}, each.changed_answers(), each.name)

    def test_protected_endpoint_stays_closed_to_agents_without_rules(self) -> None:
        for each in self.installations():
            each.start_node()
            token = each.observed.probes["token"].request.split()[-1]
            for endpoint in ("shop", "other"):
                each.net.agent(Service(), endpoint, token=token)
            served = [endpoint for endpoint in ("shop", "other") if each.net.get(endpoint=endpoint).status == 200]
            self.assertEqual(served, ["other"], each.name)

    def test_generated_password_and_ssh_host_key_stay_the_same(self) -> None:
        for each in self.installations():
            password = store_in(str(each.folder / AGENT_STATE)).password_for("", "notes")
            key = load_host_key(each.config)[0].public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
            expected = each.observed.generated_password, each.observed.ssh_host_key
            self.assertEqual((password, key.decode()), expected, each.name)

    def test_signing_key_signs_tokens_that_the_node_accepts(self) -> None:
        for each in self.installations("single"):
            token = invoke("token", "issue", f"--key={each.folder}/token.key", "--endpoint=e", "--expires=0").stdout
            net = Network()
            net.start_node(replace(each.config, state_dir="", ssh=ServerConfig().ssh))
            net.agent(Service(), token=token.strip())
            self.assertEqual(net.get().status, 200, each.name)

    def test_neighbours_are_remembered(self) -> None:
        for each in self.installations("cluster"):
            config = with_addresses(each.config)
            self.assertEqual(len(Neighbours(config.state_dir, config.cluster, Saver(Clock())).addresses), 1, each.name)

    def test_files_of_a_node_with_a_domain_are_read_and_kept(self) -> None:
        events = keep_log_events(self)
        for sample in self.samples("public"):
            state = shutil.copytree(sample, Path(self.mktemp()))
            _, needs_new_tokens = with_own_keys(ServerConfig(domain=DOMAIN, state_dir=str(state)))
            if not (sample / HISTORY).exists():
                (state / HISTORY).unlink()  # This is the only file that a start adds.
            store = CertificateStore(state / "certificates", Saver(Clock()))
            self.assertEqual({each.name for each in store.load()}, {DOMAIN, f"my-http.{DOMAIN}"})
            self.assertEqual(list(store.load_orders().full_at), [DOMAIN])
            self.assertEqual(AccountFiles(state).load(AUTHORITY).issuers, (ISSUER,))
            self.assertIn(EndpointKey(DEFAULT_TENANT, "my-tls"), KnownEndpoints(state / "tls-endpoints.json", Clock()))
            self.assertEqual((needs_new_tokens, contents(state), events.events), (False, contents(sample), []))
