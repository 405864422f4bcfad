"""Restarts, and new keys and certificates, under load: with TLS and tokens, no request fails.

``make compat`` sends 500 requests per second, and replaces the cluster's secret completely, which takes three rolling
restarts.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from base64 import urlsafe_b64encode
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from tests.system.balancers import HAProxy
from tests.system.case import pico
from tests.system.crowd import IS_LARGE, REQUESTS, Crowd
from tests.system.processes import eventually
from tests.system.rolling import KEY, RollingTestCase, RoutingMonitor
from tests.unit.net.tls import Authority

#: Requests per second.
RATE = 500 if IS_LARGE else 100

#: Secrets of the cluster after each rolling restart. Each node can always talk to those with the previous ones.
_NEW = "the-next-secret-of-this-cluster-as-long-as-the-first"
_SECRETS = (f"{KEY},{_NEW}", f"{_NEW},{KEY}", _NEW)


class SecuredRollingTests(RollingTestCase):
    def setUp(self) -> None:
        super().setUp()
        folder = self.testbed.directory
        self.authority = Authority()
        (folder / "ca.pem").write_bytes(self.authority.certificate)
        self.token = folder / "agent.token"
        self.keys = folder / "keys.json"
        self.renew_certificate()
        self.make_key("first")
        self.publish("first")
        self.use_key("first")
        ports = {
            f"{port}.{name}": value
            for port in ("proxy", "upstream")
            for name, value in {
                "tls.cert": folder / "127.0.0.1.pem",
                "tls.key": folder / "127.0.0.1.key",
                "auth.jwks.endpoint": f"file://{self.keys}",
                "auth.jwks.cache_ttl": "1s",
            }.items()
        }
        self.node_settings = {
            **ports,
            "cluster.secret_keys_file": "",
            "cluster.secret_keys": KEY,
            "cluster.tls.cert": folder / "127.0.0.1.pem",
            "cluster.tls.key": folder / "127.0.0.1.key",
            "cluster.tls.root_cas": folder / "ca.pem",
        }

    def renew_certificate(self) -> None:
        folder = self.testbed.directory
        new = folder / "new"
        new.mkdir(exist_ok=True)
        for path in map(Path, self.authority.write_files(new, "127.0.0.1")):
            path.replace(folder / path.name)

    def make_key(self, name: str) -> None:
        made = pico("token", "keys", str(self.testbed.directory / name))
        self.assertEqual(made.returncode, 0, made.stderr)

    def publish(self, *names: str) -> None:
        """Replace the key set of the nodes."""
        new = self.testbed.directory / "new.json"
        new.write_text(json.dumps({"keys": [_jwk(self.testbed.directory / f"{name}.pub", name) for name in names]}))
        new.replace(self.keys)

    def use_key(self, name: str) -> None:
        """Replace the tokens of agents and clients."""
        folder = self.testbed.directory
        issued = pico("token", "issue", f"--key={folder / name}.key", f"--kid={name}", "--endpoint=*")
        self.assertEqual(issued.returncode, 0, issued.stderr)
        new = folder / "new.token"
        new.write_text(issued.stdout)
        new.chmod(0o600)
        new.replace(self.token)
        self.authorization = f"Bearer {issued.stdout.strip()}"

    def test_restarts_and_new_keys_and_certificates_lose_no_request(self) -> None:
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places, mode="tcp")
        self.agent_settings = {
            "connect.url": f"https://127.0.0.1:{balancer.agents}",
            "connect.tls.root_cas": self.testbed.directory / "ca.pem",
            "connect.token_file": self.token,
        }
        agents = [self.agent(balancer.agents, "e") for _ in range(2)]
        crowd = Crowd(
            balancer.clients,
            rate=RATE,
            tls=ssl.create_default_context(cafile=str(self.testbed.directory / "ca.pem")),
            authorization=lambda: self.authorization,
        )
        monitor = RoutingMonitor(places, ("e", "e-ws"))
        rounds = len(_SECRETS) if IS_LARGE else 1

        def served() -> set[str]:
            return {ssl.get_server_certificate(("127.0.0.1", place.proxy)) for place in places}

        def replace_certificate() -> None:
            before = served()
            self.renew_certificate()
            eventually(lambda: served().isdisjoint(before), "the new certificate")

        def replace_tokens() -> None:
            self.use_key("second")
            for agent in agents:
                agent.wait_for_log("new token")

        async def plan() -> None:
            for secrets in _SECRETS[:rounds]:
                for place in places:
                    await crowd.until(RATE)
                    await asyncio.to_thread(self.stop, place.name)
                    await asyncio.to_thread(self.restart, place.name, {"cluster.secret_keys": secrets})
            await asyncio.to_thread(replace_certificate)
            await crowd.until(RATE)
            await asyncio.to_thread(self.make_key, "second")
            self.publish("first", "second")
            # Nodes read the keys at most once in ten seconds.
            await crowd.until(12 * RATE)
            await asyncio.to_thread(replace_tokens)
            self.publish("second")
            await crowd.until(12 * RATE)

        at_least = min(REQUESTS, 10 * RATE)
        self.drive(crowd, plan, monitor, at_least, "restarts and new keys and certificates of three nodes")
        self.assert_nothing_failed(crowd, monitor, at_least)


def _jwk(path: Path, kid: str) -> dict[str, str]:
    key = load_pem_public_key(path.read_bytes())
    assert isinstance(key, ec.EllipticCurvePublicKey)
    numbers = key.public_numbers()
    x, y = (urlsafe_b64encode(number.to_bytes(32, "big")).rstrip(b"=").decode() for number in (numbers.x, numbers.y))
    return {"kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": kid, "use": "sig"}
