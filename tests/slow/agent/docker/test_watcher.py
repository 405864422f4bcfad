"""An agent that follows a simulated engine. ``tests.containers`` has the tests with real engines."""

from __future__ import annotations

import json
from itertools import count
from pathlib import Path

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from pico.agent.docker.engine import HUNG_INTERVAL, TIMEOUT, Engine
from pico.agent.docker.machine import AgentMachine, CheckedImages, own_container
from pico.agent.docker.watcher import POLL_INTERVAL, ContainerWatcher
from pico.config.agent import AgentConfig
from pico.config.docker import DockerConfig
from pico.net.connecting import make_client_endpoint
from tests.unit.agent.agent_network import LISTENER, AgentNetwork


class SimulatedEngine(Resource):
    """Gives each started container the lowest free address, as Docker does."""

    isLeaf = True

    def __init__(self):
        super().__init__()
        self.labels, self.addresses, self.streams = {}, {}, []
        self.hangs = self.loses_events = False
        #: The responses that replace the usual ones, by path: a status, a document, or ``None`` for no response.
        self.answers = {"/info": {"Name": "home"}}
        self._numbers = count(1)

    def run(self, labels):
        key = f"{next(self._numbers):064x}"
        self.labels[key] = labels
        self.change(key, "start")
        return key

    def change(self, key, action):
        self.addresses.pop(key, None)
        if action == "start":
            free = (f"172.17.0.{number}" for number in count(2))
            self.addresses[key] = next(each for each in free if each not in self.addresses.values())
        event = {"Type": "container", "Action": action, "Actor": {"ID": key, "Attributes": self.labels[key]}}
        for stream in () if self.loses_events else self.streams:
            stream.write(json.dumps(event).encode() + b"\n")

    def remove(self, key):
        self.change(key, "die")
        del self.labels[key]

    def render_GET(self, request):
        kind, key, *_ = (*request.path.decode().split("/")[1:], "")
        if kind == "events":
            self.streams.append(request)
            request.notifyFinish().addBoth(lambda _: self.streams.remove(request))
            request.write(b"\n")
        if kind == "events" or self.hangs:
            return NOT_DONE_YET
        answer = self.answers.get(request.path.decode(), "")
        if answer != "":
            request.setResponseCode(answer if isinstance(answer, int) else 200)
            return NOT_DONE_YET if answer is None else json.dumps(answer).encode()
        if kind == "images":
            return b'{"Config": {"Labels": null}}'
        if key == "json":
            return json.dumps([self._summary(each) for each in self.labels]).encode()
        parts = {"Config": {"ExposedPorts": {"80/tcp": {}}}, "HostConfig": {"NetworkMode": "bridge"}}
        return json.dumps({**self._summary(key), **parts, "State": {"Status": self._summary(key)["State"]}}).encode()

    def _summary(self, key):
        return {
            "Id": key,
            "Names": [f"/c{key[-3:]}"],
            "ImageID": "sha256:" + "0" * 64,
            "State": "running" if key in self.addresses else "exited",
            "Labels": self.labels[key],
            "NetworkSettings": {"Networks": {"bridge": {"IPAddress": self.addresses.get(key, "")}}},
        }


_VALID = {
    "pico.allow": st.sampled_from(["everyone", "10.0.0.0/8", "10.1.0.0/16"]),
    "pico.login": st.just("ada@example.com"),
    "pico.password": st.sampled_from(["true", "false"]),
}
_KEYS = [*_VALID, "pico.port", "pico.host_header", "pico.health.path", "pico.health.status", "pico.addr", "Pico.allow"]
_ODD = st.dictionaries(
    st.sampled_from(_KEYS),
    st.sampled_from(["", ",", "/etc", "200", "db:22", "unix:/a"]) | st.text(max_size=4),
    max_size=1,
)
_LABELS = st.builds(
    lambda valid, odd: {**valid, **odd},
    st.fixed_dictionaries({"pico.endpoint": st.sampled_from(["shop", "blog"])}, optional=_VALID),
    st.just({}) | _ODD,
)
_STEPS = st.tuples(st.sampled_from(["run", "run", "start", "die", "remove"]), _LABELS, st.integers(0, 9), st.booleans())


def _asked(labels):
    """Return the clients, accounts and password that labels ask for, without the product's parser."""
    allow = labels.get("pico.allow", labels.get("Pico.allow"))
    return allow, labels.get("pico.login"), labels.get("pico.password", "false") != "false"


def _enforced(listener):
    allow, login = (
        ",".join(word for rule in listener.access for word in getattr(rule, key)) for key in ("allow", "login")
    )
    return allow or None, login or None, any(rule.password == "otter" for rule in listener.access)


class WatcherTests(SynchronousTestCase):
    def start(self, answers=(), *, state="", machine="", own="", **settings):
        self.passwords = Path(self.mktemp())
        self.passwords.mkdir()
        (self.passwords / "shop").write_text("otter\n")
        self.net, self.engine = AgentNetwork(), SimulatedEngine()
        self.engine.answers.update(answers)
        host = self.net.host(machine) if machine else self.net.agent_host
        self.port = host.listenTCP(2375, Site(self.engine, timeout=None, reactor=host))
        config = AgentConfig(listeners=(LISTENER,), docker=DockerConfig(password_dir=str(self.passwords), **settings))
        endpoint = make_client_endpoint(self.net.agent_host, machine or "127.0.0.1", 2375)
        engine = Engine(endpoint, self.net.agent_host, AgentMachine(lambda: "home", own), CheckedImages(state, "e"))
        self.net.agent.source = ContainerWatcher(config, engine, self.net.agent.endpoints.use, self.net.agent_host)
        self.net.start()
        self.net.advance(1)

    def exposed(self):
        return [each.config for each in self.net.agent.endpoints.current if each.config != LISTENER]

    @settings(max_examples=60, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    @given(st.lists(_STEPS, min_size=3, max_size=12))
    def test_no_container_is_exposed_with_weaker_rules_than_it_or_its_replicas_ask_for(self, steps):
        self.start()
        engine, must_stay_closed = self.engine, set()
        for action, labels, number, engine.loses_events in steps:
            keys = list(engine.labels)
            if action == "run" or not keys:
                engine.run(labels)
            elif action == "remove":
                engine.remove(keys[number % len(keys)])
            else:
                engine.change(keys[number % len(keys)], action)
            self.net.advance(POLL_INTERVAL + 0.5 if engine.loses_events else 0.5)
            protected = {
                each["pico.endpoint"]
                for each in engine.labels.values()
                if _asked(each) not in ((None, None, False), ("everyone", None, False))
            }
            must_stay_closed |= {key for key in engine.addresses if engine.labels[key]["pico.endpoint"] in protected}
            owners = {address: key for key, address in engine.addresses.items()}
            for listener in self.exposed():
                key = owners[listener.addr.removeprefix("http://").partition(":")[0]]
                self.assertEqual(listener.endpoint_id, engine.labels[key]["pico.endpoint"])
                self.assertTrue(listener.access or key not in must_stay_closed)
                for other, asked in engine.labels.items():
                    is_open = _asked(asked) in ((None, None, False), ("everyone", None, False))
                    if asked["pico.endpoint"] == listener.endpoint_id and (other == key or not is_open):
                        self.assertEqual(_enforced(listener), _asked(asked))

    def test_dead_container_loses_its_listener_without_waiting_for_a_list(self):
        self.start()
        key = self.engine.run({"pico.endpoint": "blog"})
        self.net.advance(0.5)
        self.assertEqual([each.addr for each in self.exposed()], ["http://172.17.0.2:80"])
        self.engine.hangs = True
        self.engine.change(key, "die")
        self.net.pump()
        self.assertEqual(self.exposed(), [])

    def test_replaced_container_gets_no_requests_while_its_successor_connects(self):
        self.start()
        first = self.engine.run({"pico.endpoint": "blog"})
        self.net.advance(0.5)
        tunnel = self.net.node.tunnels[-1]
        self.net.node.stop_listening()
        self.engine.run({"pico.endpoint": "blog"})
        self.net.advance(0.5)
        self.engine.remove(first)
        self.net.advance(0.1)
        self.assertTrue(tunnel.went_away or tunnel.closed)

    def test_containers_are_withdrawn_while_the_engine_hangs(self):
        self.start()
        self.engine.run({"pico.endpoint": "blog"})
        for hangs, number in ((False, 1), (True, 0), (False, 1)):
            self.engine.hangs = hangs
            self.net.advance(POLL_INTERVAL + TIMEOUT + 1)
            self.assertEqual(len(self.exposed()), number)

    def names_after_running(self, name="blog"):
        self.engine.run({"pico.endpoint": name})
        self.net.advance(1)
        return [each.endpoint_id for each in self.exposed()]

    def test_containers_are_exposed_only_if_their_addresses_are_valid_on_the_agents_machine(self):
        own, rootless = "f" * 64, {"/info": {"SecurityOptions": ["name=rootless"]}}
        details = {"State": {"Status": "running"}, "Config": {}, "HostConfig": {"NetworkMode": "bridge"}}
        inside = {f"/containers/{own}/json": {**details, "NetworkSettings": {"Networks": {"bridge": {}}}}}
        for answers, options, names in [
            (rootless, {}, []),
            ({"/info": {"OperatingSystem": "Docker Desktop"}}, {}, []),
            ({"/info": {"Name": "elsewhere"}}, {}, []),
            ({"/info": 500}, {}, []),
            ({"/info": 403}, {}, ["blog"]),
            ({}, {"machine": "other"}, []),
            ({f"/containers/{own}/json": 404}, {"machine": "other", "own": own}, []),
            ({**rootless, **inside}, {"machine": "proxy", "own": own}, ["blog"]),
            (rootless, {"machine": "other", "trust_addresses": True}, ["blog"]),
        ]:
            self.start(answers, **options)
            self.assertEqual(self.names_after_running(), names, (answers, options))

    def test_own_container_is_found_in_the_mounts(self):
        key = "ab" * 32
        for line, found in [
            (f"/var/lib/docker/containers/{key}/hosts /etc/hosts", key),
            (f"/containers/overlay-containers/{key}/userdata/resolv.conf /etc/resolv.conf", key),
            (f"/ /var/lib/docker/containers/{key}/mounts/shm", ""),
        ]:
            self.assertEqual(own_container(f"41 30 8:1 {line} rw,relatime - ext4 /dev/sda1 rw\n"), found)

    def test_container_that_cannot_be_inspected_affects_only_its_own_endpoint(self):
        for answer in (500, {"State": 1}, None):
            self.start()
            self.names_after_running("blog")
            self.names_after_running("wiki")
            path = f"/containers/{self.engine.run({'pico.endpoint': 'wiki', 'pico.allow': '10.0.0.0/8'})}/json"
            self.engine.answers[path] = answer
            self.net.advance(TIMEOUT + 1)
            self.assertEqual(self.names_after_running("news"), ["blog", "news"])
            del self.engine.answers[path]
            self.engine.remove(list(self.engine.labels)[1])
            self.net.advance(HUNG_INTERVAL + POLL_INTERVAL)
            self.assertEqual({each.endpoint_id for each in self.exposed()}, {"blog", "news", "wiki"})

    def test_removed_image_is_accepted_only_if_an_earlier_agent_has_checked_it(self):
        path = f"/images/sha256:{'0' * 64}/json"
        for first, names in [({}, ["blog"]), ({"pico.endpoint": "blog"}, [])]:
            state = self.mktemp()
            for answer in ({"Config": {"Labels": first}}, 404):
                self.start({path: answer, "/containers/json": None}, state=state)
                self.engine.run({"pico.endpoint": "blog"})
                del self.engine.answers["/containers/json"]
                self.net.advance(TIMEOUT + 2)
                self.assertEqual([each.endpoint_id for each in self.exposed()], names)
            self.engine.remove(next(iter(self.engine.labels)))
            self.net.advance(1)
            self.assertEqual([each for each in Path(state).rglob("*") if each.is_file()], [])

    def test_password_follows_its_file(self):
        self.start()
        self.engine.run({"pico.endpoint": "shop", "pico.password": "true"})
        for text, passwords in (("otter", ["otter"]), ("", []), ("lamp\n", ["lamp"]), (None, [])):
            (self.passwords / "shop").unlink()
            if text is not None:
                (self.passwords / "shop").write_text(text)
            self.net.advance(POLL_INTERVAL + 1)
            self.assertEqual([each.access[0].password for each in self.exposed()], passwords)

    def test_nothing_is_left_of_containers_that_have_gone(self):
        self.start()
        for number in range(20):
            key = self.engine.run({"pico.endpoint": f"web{number}"})
            self.net.advance(0.5)
            self.engine.remove(key)
        self.net.advance(5)
        self.assertEqual((len(self.net.node.tunnels), len(self.net.node.live)), (21, 1))
        self.assertEqual((len(self.net.agent.endpoints.all), len(self.engine.streams)), (1, 1))
        self.port.stopListening()
        self.net.stop_all()
        self.assertEqual(self.engine.streams, [])
