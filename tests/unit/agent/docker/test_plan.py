"""Which containers are exposed, and why the others are not."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.docker.plan import HOLD, Container, EngineLocation, ExposurePlan
from pico.config.docker import DockerConfig
from pico.config.listener import HealthConfig


def container(name="a", labels=None, **changes):
    labels = {"pico.endpoint": "shop", **(labels or {})}
    return Container(id=name, name=name, labels=labels, **{"networks": {"n": "10.0.0.2"}, "ports": [80], **changes})


def decide(*containers, password=None, **settings):
    return ExposurePlan(DockerConfig(**settings), ["static"]).decide(containers, lambda name: password, 0)


class PlanTests(SynchronousTestCase):
    def test_labels_become_the_settings_of_a_listener(self):
        labels = {"pico.port": "81", "pico.host_header": "rewrite", "pico.health.path": "/up", "pico.password": "true"}
        labelled = container("a", labels, networks={"m": "10.0.0.2", "n": "fd00::2"})
        found = decide(labelled, password="otter", network="n").listeners["a"]
        self.assertEqual(
            (found.addr, found.host_header, found.health, [rule.password for rule in found.access]),
            ("http://[fd00::2]:81", "rewrite", HealthConfig(path="/up"), ["otter"]),
        )

    def test_container_can_be_sticky_or_a_standby(self):
        for labels, expected in (
            ({}, (False, False)),
            ({"pico.sticky": "true"}, (True, False)),
            ({"pico.standby": "true"}, (False, True)),
        ):
            found = decide(container("a", labels)).listeners["a"]
            self.assertEqual((found.sticky, found.standby), expected)

    def test_invalid_labels_are_refused_with_the_reason(self):
        for key, value, reason in [
            ("pico.addr", "10.0.0.1:22", "unknown label"),
            ("pico.password_file", "/etc/shadow", "unknown label"),
            ("pico.routes", "/=/etc", "unknown label"),
            ("PICO_ALLOW", "10.0.0.0/8", "unknown label"),
            ("pico.endpoint", "../key", "is not valid"),
            ("pico.endpoint", "*.shop", "is not valid"),
            ("pico.endpoint", "static", "is a listener of the agent's configuration"),
            ("pico.port", "db:5432", "is not a port"),
            ("pico.port", "0", "is not a port"),
            ("pico.allow", "", "the value is empty"),
            ("pico.login", ",", "it is empty"),
            ("pico.password", "otter", "must be true or false"),
            ("pico.password", "true", "needs a password"),
            ("pico.host_header", "a\r\nb: c", "must be one line"),
            ("pico.standby", "maybe", "true or false"),
            ("pico.health.status", "200", "needs a path"),
            ("pico.health.interval", "1ms", "is too short"),
        ]:
            refusal = decide(container("a", {key: value})).refusals["a"]
            self.assertIn(reason, refusal)
            self.assertNotIn("otter", refusal)

    def test_unsuitable_containers_are_refused_with_the_reason(self):
        for changes, reason in [
            ({"image_labels": {"pico.port": "80"}}, "its image has the label"),
            ({"network_mode": "host"}, "the host's network"),
            ({"network_mode": "container:b"}, "shares the network"),
            ({"networks": {"none": ""}}, "has no IP address"),
            ({"networks": {"n": "127.0.0.2"}}, "could lead to something else"),
            ({"ports": []}, "exposes no TCP port"),
        ]:
            self.assertIn(reason, decide(container(**changes)).refusals["a"])

    def test_no_container_takes_a_host_that_a_listener_of_the_configuration_serves(self):
        plan = ExposurePlan(DockerConfig(), ["*.previews", "photos"])
        for name, is_exposed in [
            ("main.previews", False),
            ("a.b.previews", False),
            ("photos--k7m2q9xw4tn3hc5vd8", False),
            ("previews", True),
            ("main.photos", True),
            ("my-previews", True),
        ]:
            found = plan.decide([container("a", {"pico.endpoint": name})], lambda name: None, 0)
            self.assertEqual("a" in found.listeners, is_exposed, name)

    def test_one_off_container_is_neither_exposed_nor_a_replica(self):
        one_off = container("b", {"com.docker.compose.oneoff": "True", "pico.allow": "10.0.0.0/8"})
        found = decide(container("a", {"com.docker.compose.oneoff": "False"}), one_off)
        self.assertEqual(list(found.listeners), ["a"])
        self.assertIn("one-off container", found.refusals["b"])

    def test_only_addresses_that_are_valid_for_the_agent_are_used(self):
        for location, is_rootless, addresses in [
            (EngineLocation(), False, ["http://10.0.0.2:80"]),
            (EngineLocation(), True, []),
            (EngineLocation(is_remote=True), False, []),
            (EngineLocation(is_isolated=True, own_networks={"other"}), False, []),
            (EngineLocation(is_isolated=True, own_networks={"n"}), False, ["http://10.1.0.2:80"]),
        ]:
            labelled = container(networks={"m": "10.0.0.2", "n": "10.1.0.2"}, is_rootless=is_rootless)
            found = ExposurePlan(DockerConfig()).decide([labelled], lambda name: None, 0, location)
            self.assertEqual([each.addr for each in found.listeners.values()], addresses)

    def test_host_network_works_with_the_setting(self):
        found = decide(container(network_mode="host"), allow_host_network=True)
        self.assertEqual(found.listeners["a"].addr, "http://127.0.0.1:80")

    def test_password_file_without_the_label_does_not_leave_the_endpoint_open(self):
        self.assertIn("add pico.password=true", decide(container(), password="otter").refusals["a"])

    def test_image_cannot_take_down_an_endpoint(self):
        intruder = container("b", {"pico.allow": "x"}, image_labels={"pico.endpoint": "shop", "pico.allow": "x"})
        self.assertEqual(list(decide(container(), intruder).listeners), ["a"])

    def test_stopped_replica_counts_only_if_it_restricts_access(self):
        rules = {"pico.allow": "10.0.0.0/8"}
        self.assertEqual(list(decide(container("a", rules), container("b", running=False)).listeners), ["a"])
        self.assertIn("stopped replica b", decide(container(), container("b", rules, running=False)).refusals["a"])

    def test_removing_the_last_replica_with_rules_opens_only_containers_that_start_after_the_hold(self):
        plan = ExposurePlan(DockerConfig())
        for now, containers, exposed in [
            (0, [container("b", {"pico.allow": "10.0.0.0/8"})], ["b"]),
            (1000, [], []),
            (999 + HOLD, [container("a")], []),
            (5000, [container("a"), container("c")], ["c"]),
        ]:
            self.assertEqual(list(plan.decide(containers, lambda name: None, now).listeners), exposed)
