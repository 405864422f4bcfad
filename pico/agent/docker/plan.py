"""Decides which containers are exposed, and with which listeners.

Replicas are the containers that name the same endpoint, except those of ``docker compose run``. These invariants hold:

- A listener has exactly the access rules that the labels of its container ask for.
- A container is not exposed while a running replica has other rules, or rules that cannot be read. A stopped replica
  counts too if it restricts access, so that a crash or a restart never opens an endpoint.
- A container without rules is never exposed once it has run within :data:`HOLD` seconds of a replica with rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from ipaddress import ip_address
from typing import Final

import attrs

from pico.agent.docker.labels import ENDPOINT, AccessLabels, access_of, endpoint_of, own_keys, service_of
from pico.base.names import split_device_host
from pico.config.access import AccessRule, simple_rules
from pico.config.addresses import Address
from pico.config.docker import DockerConfig
from pico.config.listener import ListenerConfig
from pico.config.text import quoted

#: The longest time, in seconds, for which nodes refuse a listener without rules after a listener with rules has left.
HOLD: Final = 360.0

_OTHER_ADDRESSES: Final = (
    "so its address may lead to something else from here; run the agent in a container on the same network, or set "
    "docker.trust_addresses if the address is routed to the container"
)

#: Returns the password of an endpoint, or ``None`` if it has no file. It raises ValueError if that cannot be told.
ReadPassword = Callable[[str], str | None]


@attrs.frozen(kw_only=True)
class Container:
    """What the engine reports about a container with the label ``pico.endpoint``.

    :ivar labels: includes the labels that the container has inherited from its image.
    :ivar problem: why a running container cannot serve requests now; empty if it can.
    :ivar is_rootless: whether the container itself shows that its engine is rootless.
    :ivar networks: the container's IP address on each of its networks.
    :ivar ports: the TCP ports that the container exposes.
    """

    id: str
    name: str
    labels: Mapping[str, str]
    image_labels: Mapping[str, str] = attrs.Factory(dict)
    running: bool = True
    problem: str = ""
    is_rootless: bool = False
    network_mode: str = ""
    networks: Mapping[str, str] = attrs.Factory(dict)
    ports: Sequence[int] = ()

    @property
    def is_one_off(self) -> bool:
        """Whether ``docker compose run`` has created the container, with a copy of its service's labels."""
        return self.labels.get("com.docker.compose.oneoff", "").lower() == "true"


@attrs.frozen(kw_only=True)
class EngineLocation:
    """Where an engine runs, as seen from the agent. All engines use the same private addresses, so the address of a
    container can belong to something else on the agent's side.

    :ivar is_remote: whether the engine runs on another machine.
    :ivar is_isolated: whether the engine's networks are hidden from its machine: it is rootless, or Docker Desktop.
    :ivar own_networks: the engine's networks to which the agent's own container is connected.
    """

    is_remote: bool = False
    is_isolated: bool = False
    own_networks: Collection[str] = ()


#: An engine whose addresses are valid for the agent.
LOCAL: Final = EngineLocation()


@attrs.frozen
class Exposure:
    """Which running containers the agent exposes, and why it does not expose the others.

    :ivar listeners: maps the ID of each exposed container to the settings of its listener.
    :ivar refusals: maps the ID of each other running container to the reason why it is not exposed.
    """

    listeners: Mapping[str, ListenerConfig]
    refusals: Mapping[str, str]


class ExposurePlan:
    """Decides from their labels which Docker containers the agent exposes. It remembers which endpoints had access
    rules recently, so that a container without rules cannot take over such an endpoint.
    """

    def __init__(self, config: DockerConfig, reserved: Collection[str] = ()) -> None:
        """:param reserved: the names of the agent's other listeners, which no container may take."""
        self._config = config
        self._reserved = reserved
        #: The endpoints that had a container with rules at the last decision, and when earlier ones lose their hold.
        self._protected: set[str] = set()
        self._held_until: dict[str, float] = {}
        #: The IDs of the containers without rules that have run while their endpoint was protected.
        self._barred: set[str] = set()

    def decide(
        self, containers: Sequence[Container], read_password: ReadPassword, now: float, location: EngineLocation = LOCAL
    ) -> Exposure:
        """Return the listener settings for each running container that may be exposed, and a reason for each that may
        not.

        :param containers: all labelled containers. Stopped containers are never exposed, but their access rules can
            prevent a running container with the same endpoint name from being exposed.
        """
        access = {each.id: _access_or_none(each) for each in containers}
        replicas: dict[str, list[Container]] = defaultdict(list)
        for each in containers:
            rules = access[each.id]
            # An image must not be able to take down an endpoint by naming it.
            is_inherited = each.image_labels.get(ENDPOINT) == each.labels.get(ENDPOINT)
            if not (is_inherited or each.is_one_off) and (each.running or rules is None or rules.restricts):
                replicas[each.labels.get(ENDPOINT, "").strip().lower()].append(each)
        self._remember(containers, replicas, access, now)
        listeners = {}
        refusals = {}
        for each in (each for each in containers if each.running):
            try:
                listener = self._listener_for(each, read_password, location)
                self._check_replicas(each, replicas[listener.endpoint_id], access)
                listeners[each.id] = listener
            except ValueError as error:
                refusals[each.id] = str(error)
        return Exposure(listeners, refusals)

    def _remember(
        self,
        containers: Sequence[Container],
        replicas: Mapping[str, Sequence[Container]],
        access: Mapping[str, AccessLabels | None],
        now: float,
    ) -> None:
        no_rules = AccessLabels()
        protected = {name for name, group in replicas.items() if any(access[each.id] != no_rules for each in group)}
        self._held_until = {name: until for name, until in self._held_until.items() if until > now}
        self._held_until.update(dict.fromkeys(self._protected | protected, now + HOLD))
        self._protected = protected
        self._barred &= {each.id for each in containers}
        for name in self._held_until.keys() & replicas.keys():
            self._barred.update(each.id for each in replicas[name] if access[each.id] == no_rules)

    def _check_replicas(
        self, container: Container, replicas: Sequence[Container], access: Mapping[str, AccessLabels | None]
    ) -> None:
        other = next((each for each in replicas if access[each.id] != access[container.id]), None)
        if other is not None:
            replica = f"its {'' if other.running else 'stopped '}replica {other.name}"
            if access[other.id] is None:
                raise ValueError(f"{replica} has invalid labels, so its access rules are unknown; remove it")
            raise ValueError(f"its access rules differ from those of {replica}; use the same labels, or remove one")
        if container.id in self._barred:
            raise ValueError(
                "it has no access rules, but a replica had some; recreate it with rules, or with pico.allow=everyone "
                "to make the endpoint public"
            )

    def _listener_for(
        self, container: Container, read_password: ReadPassword, location: EngineLocation
    ) -> ListenerConfig:
        """Build the listener settings (endpoint name, service address and access rules) from one container's labels,
        without regard to other containers.

        :raises ValueError: with the reason why the container cannot be exposed.
        """
        if container.is_one_off:
            raise ValueError("it is a one-off container of 'docker compose run'; start services with 'up'")
        if inherited := own_keys(container.image_labels):
            raise ValueError(f"its image has the label {quoted(inherited[0])}; set Pico's labels only on containers")
        name = endpoint_of(container.labels)
        access = access_of(container.labels)
        service = service_of(container.labels)
        if taken := next((each for each in _names_serving(name) if each in self._reserved), ""):
            raise ValueError(f"{taken} is a listener of the agent's configuration; choose another {ENDPOINT}")
        if container.problem:
            raise ValueError(container.problem)
        address = Address(self._host_of(container, location), service.port or _only_port(container))
        return ListenerConfig(
            endpoint_id=name,
            addr=f"http://{address}",
            access=_rules_for(name, access, read_password(name)),
            host_header=service.host_header,
            health=service.health,
            sticky=service.sticky,
            standby=service.standby,
        )

    def _host_of(self, container: Container, location: EngineLocation) -> str:
        if location.is_remote:
            raise ValueError(f"its engine seems to run on another machine or in a virtual machine, {_OTHER_ADDRESSES}")
        if container.network_mode == "host" or "host" in container.networks:
            if not self._config.allow_host_network:
                raise ValueError("it uses the host's network; to allow that, set docker.allow_host_network")
            return "127.0.0.1"
        if container.network_mode.startswith(("container:", "ns:")):
            raise ValueError("it shares the network of another container or process; label the owner of the network")
        wanted = self._config.network
        found = {name: text for name, text in sorted(container.networks.items()) if text and wanted in ("", name)}
        if not found:
            network = f"the network {wanted}" if wanted else "a network"
            raise ValueError(f"it has no IP address; connect it to {network} that the agent can reach")
        if (location.is_isolated or container.is_rootless) and not self._config.trust_addresses:
            found = {name: text for name, text in found.items() if name in location.own_networks}
            if not found:
                raise ValueError(f"its engine is rootless or Docker Desktop, {_OTHER_ADDRESSES}")
        address = ip_address(next(iter(found.values())))
        address = getattr(address, "ipv4_mapped", None) or address
        if address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast:
            raise ValueError(f"its address {address} could lead to something else; use an ordinary network")
        return str(address)


def _names_serving(name: str) -> Sequence[str]:
    """Return the endpoints that can get the requests for a host while no agent has exactly that name: the wildcards
    above it, and the endpoint of which it would be a device address.
    """
    labels = name.split(".")
    wildcards = (".".join(["*", *labels[count:]]) for count in range(1, len(labels)))
    return [name, split_device_host(f"{name}.")[0].removesuffix("."), *wildcards]


def _access_or_none(container: Container) -> AccessLabels | None:
    try:
        return access_of(container.labels)
    except ValueError:
        return None


def _only_port(container: Container) -> int:
    if len(container.ports) != 1:
        ports = f"the ports {', '.join(map(str, container.ports[:10]))}" if container.ports else "no TCP port"
        raise ValueError(f"it exposes {ports}; choose one with the label pico.port")
    return container.ports[0]


def _rules_for(name: str, access: AccessLabels, password: str | None) -> tuple[AccessRule, ...]:
    """Build the access rules for the endpoint ``name`` from a container's labels.

    :param password: the content of the endpoint's file in ``docker.password_dir``; ``None`` if there is no file.
    :raises ValueError: only one of the label ``pico.password`` and that file exists. Losing either must not remove the
        password protection.
    """
    if access.password and not password:
        raise ValueError(f"pico.password needs a password; write it into the file {name} in docker.password_dir")
    if password is not None and not access.password:
        raise ValueError(f"docker.password_dir has a password for {name}; add pico.password=true, or remove the file")
    return simple_rules(",".join(sorted(access.allow)), password or "", ",".join(sorted(access.login)), origin="pico.")
