"""The rendered manifests are consistent, and Pico accepts their settings."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import cast

import attrs
import yaml
from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.load import load
from pico.config.secret_files import ReadSecret, SecretFile
from pico.config.server import ServerConfig
from pico.config.text import parse_duration
from tests.deploy.charts import CHARTS, DIGEST, HELM, KEY, NAMESPACE, RENDERINGS, Rendering, digest
from tests.deploy.pods import Pod, check_pod, of_kind, part, parts, pods

_NODES = [each for each in RENDERINGS if each.chart == "pico" and not each.variant]
_AGENTS = [each for each in RENDERINGS if each.chart == "pico-agent" and not each.variant]


def _pod(rendering: Rendering) -> Pod:
    return pods(rendering.manifests())[0]


def _reader(pod: Pod) -> ReadSecret:
    return lambda path: SecretFile(pod.files[path])


def _seconds(value: object) -> float:
    return float(str(value))


class ChartTests(SynchronousTestCase):
    def test_rendered_manifests_are_up_to_date(self) -> None:
        self.assertEqual(DIGEST.read_text().strip(), digest(), "the charts have changed: run make helm-rendered")

    def test_every_value_is_in_the_schema(self) -> None:
        for chart in CHARTS:
            text = (HELM / chart / "values.yaml").read_text(encoding="utf-8")
            schema = json.loads((HELM / chart / "values.schema.json").read_text(encoding="utf-8"))
            shown = set(_shown(yaml.safe_load(text), schema))
            self.assertEqual(shown, set(_allowed(schema)) - {"global"}, chart)


class NodeTests(SynchronousTestCase):
    def test_node_accepts_its_settings(self) -> None:
        for rendering in _NODES:
            pod = _pod(rendering)
            self.assertEqual(pod.arguments, ["server", "--config.path=/etc/pico/pico.yaml"])
            loaded = load(
                ServerConfig,
                yaml_text=pod.files["/etc/pico/pico.yaml"],
                yaml_source="pico.yaml",
                environment=pod.environment,
                read_secret=_reader(pod),
            )
            self.assertEqual(loaded.warnings, [])
            config = loaded.config
            self.assertEqual(config.cluster.node_id_prefix, f"{pod.name}-")
            self.assertEqual(config.cluster.secret_keys, (KEY,))

    def test_container_ports_are_those_of_the_node(self) -> None:
        for rendering in _NODES:
            pod = _pod(rendering)
            ports = {part(each, "name"): part(each, "containerPort") for each in parts(pod.container, "ports")}
            for name, variable in (
                ("proxy", "PICO_PROXY__BIND_ADDR"),
                ("upstream", "PICO_UPSTREAM__BIND_ADDR"),
                ("admin", "PICO_ADMIN__BIND_ADDR"),
                ("gossip", "PICO_CLUSTER__GOSSIP__BIND_ADDR"),
                ("link", "PICO_CLUSTER__GOSSIP__BIND_ADDR"),
            ):
                self.assertEqual(pod.environment[variable], f":{ports[name]}")

    def test_termination_grace_period_exceeds_the_grace_period_of_a_node(self) -> None:
        for rendering in _NODES:
            pod = _pod(rendering)
            takes = sum(parse_duration(pod.environment[name]) for name in ("PICO_DRAIN_DELAY", "PICO_GRACE_PERIOD"))
            self.assertGreaterEqual(_seconds(part(pod.spec, "terminationGracePeriodSeconds")), takes + 10)

    def test_nodes_find_others_that_are_not_ready(self) -> None:
        for rendering in _NODES:
            manifests = rendering.manifests()
            (owner,) = of_kind(manifests, "StatefulSet")
            (service,) = [
                each
                for each in of_kind(manifests, "Service")
                if part(each, "metadata", "name") == part(owner, "spec", "serviceName")
            ]
            name = part(service, "metadata", "name")
            self.assertEqual(_pod(rendering).environment["PICO_CLUSTER__JOIN"], f"{name}.{NAMESPACE}.svc:8003")
            self.assertEqual(part(service, "spec", "clusterIP"), "None")
            self.assertIs(part(service, "spec", "publishNotReadyAddresses"), True)
            ports = {(part(each, "port"), part(each, "protocol")) for each in parts(service, "spec", "ports")}
            self.assertLess({(8003, "UDP"), (8003, "TCP")}, ports)

    def test_network_policy_admits_nodes_and_named_clients(self) -> None:
        for rendering in _NODES:
            (policy,) = of_kind(rendering.manifests(), "NetworkPolicy")
            names = {part(each, "name") for each in parts(_pod(rendering).container, "ports")}
            first, *others = parts(policy, "spec", "ingress")
            among = [(part(each, "port"), part(each, "protocol")) for each in parts(first, "ports")]
            self.assertEqual(among, [(8003, "UDP"), (8003, "TCP"), ("admin", "TCP")])
            (peer,) = parts(first, "from")
            self.assertEqual(
                part(peer, "podSelector", "matchLabels"), part(policy, "spec", "podSelector", "matchLabels")
            )
            for rule in others:
                self.assertLess({part(each, "port") for each in parts(rule, "ports")}, names)
            # An empty list allows no sources, null allows all.
            opened = [(part(each, "ports", 0, "port"), len(parts(each, "from"))) for each in others]
            expected = [("proxy", 1), ("admin", 1)] if rendering.full else [("proxy", 0), ("upstream", 0), ("admin", 1)]
            self.assertEqual(opened, expected)

    def test_probes_use_tls_if_the_admin_port_does(self) -> None:
        for rendering in _NODES:
            container = _pod(rendering).container
            schemes = {
                part(container, f"{name}Probe", "httpGet", "scheme") for name in ("startup", "liveness", "readiness")
            }
            self.assertEqual(schemes, {"HTTPS" if rendering.full else "HTTP"})

    def test_every_node_is_scraped(self) -> None:
        manifests = _NODES[1].manifests()
        (monitor,) = of_kind(manifests, "ServiceMonitor")
        self.assertEqual(part(monitor, "spec", "endpoints", 0, "scheme"), "https")
        wanted = cast("Mapping[str, str]", part(monitor, "spec", "selector", "matchLabels"))
        (service,) = [
            each
            for each in of_kind(manifests, "Service")
            if wanted.items() <= cast("Mapping[str, str]", part(each, "metadata", "labels")).items()
        ]
        self.assertIs(part(service, "spec", "publishNotReadyAddresses"), True)
        (endpoint,) = parts(monitor, "spec", "endpoints")
        self.assertIn(part(endpoint, "port"), {part(each, "name") for each in parts(service, "spec", "ports")})
        self.assertIn({"targetLabel": "job", "replacement": "pico"}, parts(endpoint, "relabelings"))

    def test_optional_resources_follow_the_values(self) -> None:
        kinds = [{str(each["kind"]) for each in rendering.manifests()} for rendering in _NODES]
        usual = "StatefulSet Service ConfigMap Secret ServiceAccount PodDisruptionBudget NetworkPolicy Job"
        self.assertEqual(kinds[0], set(usual.split()))
        self.assertEqual(
            kinds[1], kinds[0] | {"Ingress", "HTTPRoute", "HealthCheckPolicy", "ServiceMonitor", "PrometheusRule"}
        )


class AgentTests(SynchronousTestCase):
    def test_agent_accepts_its_settings(self) -> None:
        for rendering in _AGENTS:
            pod = _pod(rendering)
            self.assertEqual(pod.arguments, ["agent", "start", "--config.path=/etc/pico/agent.yaml"])
            loaded = load(
                AgentConfig,
                yaml_text=pod.files["/etc/pico/agent.yaml"],
                yaml_source="agent.yaml",
                environment=pod.environment,
                read_secret=_reader(pod),
            )
            self.assertEqual(loaded.warnings, [])
            config = loaded.config
            (port,) = parts(pod.container, "ports")
            self.assertEqual(
                (config.server.enabled, config.server.bind_addr), (True, f":{part(port, 'containerPort')}")
            )
            self.assertEqual(config.connect.token, KEY if rendering.full else "")
            self.assertEqual(config.connections, 3 if rendering.full else 2)
            endpoints = ["shop", "api"] if rendering.full else ["my-endpoint"]
            self.assertEqual([listener.endpoint_id for listener in config.listeners], endpoints)

    def test_termination_grace_period_exceeds_the_grace_period_of_an_agent(self) -> None:
        for rendering in _AGENTS:
            pod = _pod(rendering)
            takes = re.search(r"^grace_period: (\w+)$", pod.files["/etc/pico/agent.yaml"], re.MULTILINE)
            assert takes is not None
            self.assertGreaterEqual(
                _seconds(part(pod.spec, "terminationGracePeriodSeconds")), parse_duration(takes[1]) + 10
            )


class FleetTests(SynchronousTestCase):
    def test_nodes_get_postgresql_from_a_secret_and_otherwise_no_database_on_a_temporary_volume(self) -> None:
        for variant, url in (("", "none"), ("fleet", KEY)):
            pod = _pod(Rendering("pico", False, variant))
            config = load(ServerConfig, environment=pod.environment, read_secret=_reader(pod)).config
            self.assertEqual(config.database.url, url)

    def test_agent_with_an_invitation_uses_its_address_and_keeps_the_identity_on_a_volume(self) -> None:
        manifests = Rendering("pico-agent", False, "fleet").manifests()
        (pod,), (claim,) = pods(manifests), of_kind(manifests, "PersistentVolumeClaim")
        text = pod.files["/etc/pico/agent.yaml"]
        loaded = load(AgentConfig, yaml_text=text, environment=pod.environment, read_secret=_reader(pod))
        self.assertEqual((loaded.config.connect.invitation, loaded.origins.get("connect.url")), (KEY, None))
        volume = {"name": "state", "persistentVolumeClaim": {"claimName": part(claim, "metadata", "name")}}
        self.assertIn(volume, parts(pod.spec, "volumes"))
        mount = {"name": "state", "mountPath": pod.environment["STATE_DIRECTORY"]}
        self.assertIn(mount, parts(pod.container, "volumeMounts"))


class CheckTests(SynchronousTestCase):
    def test_check_has_the_image_settings_and_files_of_the_pods(self) -> None:
        for rendering in RENDERINGS:
            check = check_pod(rendering.manifests())
            pod = attrs.evolve(_pod(rendering), name=check.name)
            self.assertEqual(check.arguments, ["config", "check", pod.arguments[0], pod.arguments[-1]])
            self.assertEqual(check.environment, pod.environment)
            self.assertEqual(*({path: text.strip() for path, text in each.files.items()} for each in (check, pod)))
            for field in ("image", "securityContext", "volumeMounts"):
                self.assertEqual(part(check.container, field), part(pod.container, field))

    def test_services_and_budgets_do_not_select_the_check(self) -> None:
        for rendering in RENDERINGS:
            manifests = rendering.manifests()
            (owner,) = [*of_kind(manifests, "StatefulSet"), *of_kind(manifests, "Deployment")]
            (job,) = of_kind(manifests, "Job")
            path = ("spec", "template", "metadata", "labels", "app.kubernetes.io/name")
            self.assertNotEqual(part(job, *path), part(owner, *path))


class PodTests(SynchronousTestCase):
    def test_pod_that_hangs_is_killed_within_45_seconds(self) -> None:
        for rendering in RENDERINGS:
            probe = cast("Mapping[str, int]", part(_pod(rendering).container, "livenessProbe"))
            detection = probe["periodSeconds"] * probe["failureThreshold"] + probe["timeoutSeconds"]
            self.assertLess(detection + probe["terminationGracePeriodSeconds"], 45)

    def test_pods_have_no_privileges(self) -> None:
        for rendering in RENDERINGS:
            pod = _pod(rendering)
            self.assertEqual(
                [part(pod.spec, "automountServiceAccountToken"), part(pod.spec, "enableServiceLinks")], [False, False]
            )
            self.assertIs(part(pod.spec, "securityContext", "runAsNonRoot"), True)
            locked = part(pod.container, "securityContext")
            self.assertEqual(
                locked,
                {
                    "allowPrivilegeEscalation": False,
                    "readOnlyRootFilesystem": True,
                    "capabilities": {"drop": ["ALL"]},
                },
            )

    def test_secrets_are_mounted_and_not_in_the_environment(self) -> None:
        for rendering in RENDERINGS:
            pod = _pod(rendering)
            for volume in parts(pod.spec, "volumes"):
                if "secret" in cast("Mapping[str, object]", volume):
                    self.assertEqual(part(volume, "secret", "defaultMode"), 0o440)
            self.assertNotIn(KEY, str(pod.environment))

    def test_probes_use_health_and_readiness(self) -> None:
        for rendering in RENDERINGS:
            pod = _pod(rendering)
            names = {part(each, "name") for each in parts(pod.container, "ports")}
            for probe, path in (("livenessProbe", "/health"), ("readinessProbe", "/ready")):
                self.assertEqual(part(pod.container, probe, "httpGet", "path"), path)
                self.assertIn(part(pod.container, probe, "httpGet", "port"), names)

    def test_selectors_match_the_pods_of_the_release(self) -> None:
        for rendering in RENDERINGS:
            manifests = rendering.manifests()
            (owner,) = [*of_kind(manifests, "StatefulSet"), *of_kind(manifests, "Deployment")]
            selector = part(owner, "spec", "selector", "matchLabels")
            labels = cast("Mapping[str, str]", part(owner, "spec", "template", "metadata", "labels"))
            self.assertLessEqual(cast("Mapping[str, str]", selector).items(), labels.items())
            ports = parts(_pod(rendering).container, "ports")
            names = {part(each, key) for each in ports for key in ("name", "containerPort")}
            for service in of_kind(manifests, "Service"):
                self.assertEqual(part(service, "spec", "selector"), selector)
                self.assertLessEqual({part(each, "targetPort") for each in parts(service, "spec", "ports")}, names)
            for budget in of_kind(manifests, "PodDisruptionBudget"):
                self.assertEqual(part(budget, "spec", "selector", "matchLabels"), selector)
            for spread in parts(_pod(rendering).spec, "topologySpreadConstraints"):
                self.assertEqual(part(spread, "labelSelector", "matchLabels"), selector)
            for each in manifests:
                self.assertEqual(part(each, "metadata", "namespace"), NAMESPACE)

    def test_ingresses_lead_to_services_of_the_release(self) -> None:
        manifests = _NODES[1].manifests()
        services = {part(each, "metadata", "name"): each for each in of_kind(manifests, "Service")}
        ingresses = of_kind(manifests, "Ingress")
        self.assertEqual(len(ingresses), 2)
        for ingress in ingresses:
            backend = part(ingress, "spec", "rules", 0, "http", "paths", 0, "backend", "service")
            ports = {part(each, "name") for each in parts(services[part(backend, "name")], "spec", "ports")}
            self.assertIn(part(backend, "port", "name"), ports)

    def test_health_check_for_gke_is_created_only_on_request_in_other_clusters(self) -> None:
        (policy,) = of_kind(_NODES[1].manifests(), "HealthCheckPolicy")
        self.assertEqual(part(policy, "spec", "targetRef", "name"), "tunnels-proxy")
        self.assertEqual(part(policy, "spec", "default", "config", "type"), "TCP")

    def test_routes_lead_to_services_of_the_release(self) -> None:
        manifests = _NODES[1].manifests()
        backends = [part(each, "spec", "rules", 0, "backendRefs", 0) for each in of_kind(manifests, "HTTPRoute")]
        self.assertEqual(backends, [{"name": "tunnels-proxy", "port": 80}, {"name": "tunnels-upstream", "port": 8001}])
        services = [
            {"name": part(each, "metadata", "name"), "port": part(each, "spec", "ports", 0, "port")}
            for each in of_kind(manifests, "Service")
        ]
        for backend in backends:
            self.assertIn(backend, services)


def _shown(values: Mapping[str, object], schema: Mapping[str, object], path: str = "") -> Iterator[str]:
    """Yield the paths of all values, as deep as the schema goes."""
    properties = cast("Mapping[str, Mapping[str, object]]", schema["properties"])
    for name, value in values.items():
        yield f"{path}{name}"
        inner = properties.get(name, {})
        if isinstance(value, dict) and "properties" in inner:
            yield from _shown(value, inner, f"{path}{name}.")


def _allowed(schema: Mapping[str, object], path: str = "") -> Iterator[str]:
    for name, inner in cast("Mapping[str, Mapping[str, object]]", schema["properties"]).items():
        yield f"{path}{name}"
        if "properties" in inner:
            yield from _allowed(inner, f"{path}{name}.")
