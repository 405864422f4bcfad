"""Creates the sample ``installation``, by using a real node, the line's commands and a gateway."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import msgspec

from pico.base.standalone import INSTALLATION
from tests.released.recording_fleet import listed, output_of
from tests.released.samples import GATEWAY_PORT, PERMANENT_TARGET, TIMED_TARGET, ObservedFleet, client_token
from tests.system.case import Testbed
from tests.system.http_client import fetch
from tests.system.processes import PICO, eventually
from tests.unit.node.server.network import PROXY, UPSTREAM
from tests.unit.node.tokens.signed_tokens import SECRET

#: Runs a command as an ordinary user of a machine without systemd, so that it installs only into the home directory.
_AS_USER = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs none /run && exec unshare --map-user=1000 "$@"', "sh")


def record_installation(testbed: Testbed, folder: Path) -> None:
    home = {"HOME": str(folder / "home")}

    def administer(*words: str, text: str = "") -> str:
        # An installation stores the variables that name proxies and CAs, which must not end up in the sample.
        command, environment = [*_AS_USER, *PICO, "service", *words], {**home, "PATH": os.environ["PATH"]}
        return subprocess.run(
            command, input=text, env=environment, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    settings = {
        "domain": "example.test",
        "state_dir": str(folder / "node"),
        "proxy": {
            "bind_addr": f"127.0.0.1:{PROXY}",
            "public_url": "https://*.example.test",
            "auth": {"hmac_secret_key": SECRET, "required": False},
        },
        "fleet": {"url": f"http://127.0.0.1:{UPSTREAM}"},
    }
    (config := testbed.directory / "node.json").write_text(json.dumps(settings))
    (folder / "home").mkdir(parents=True)
    node = testbed.start("node", [*PICO, "server", f"--config.path={config}"])
    node.wait_for_log("ready: ")

    invitation = json.loads(output_of("fleet", "invite", "plant", "--endpoint=*", "--output=json"))["invitation"]
    installed = Path(administer("prepare", f"--target={PERMANENT_TARGET}", text=invitation).strip())
    state = folder / "home/.local/state" / f"pico-{installed.name}"
    places = {**home, "STATE_DIRECTORY": str(state), INSTALLATION: str(installed)}
    agent = testbed.start("plant", [*PICO, "agent", "managed", "-c", str(installed / "agent.yaml")], environment=places)
    eventually((state / "status.json").exists, "the agent's status")
    for target in ("127.0.0.1:4002", TIMED_TARGET):
        administer("allow", target, "--for=1d")
    administer("disallow", "127.0.0.1:4002")
    output_of("fleet", "expose", "plant", "web", f"http://{TIMED_TARGET}")

    flags = [f"--connect.url=http://127.0.0.1:{PROXY}", f"--connect.token={client_token('reports')}"]
    gateway = testbed.start(
        "gateway",
        [*PICO, "forward", "gateway", f"--gateway.port={GATEWAY_PORT}", *flags],
        environment={"STATE_DIRECTORY": str(folder / "gateway")},
    )
    gateway.wait_for_log(f"http://localhost:{GATEWAY_PORT}")
    address = fetch(GATEWAY_PORT, "/addresses/web", "PUT", endpoint=None).json()
    eventually(lambda: [each["type"] for each in listed("events")].count("target.ended"), "the end of the target")
    eventually(lambda: '"applied"' in (state / "status.json").read_text(), "the service in the status")

    records = {"events": listed("events"), "addresses": [address]}
    status = shutil.copy(state / "status.json", testbed.directory)  # An agent deletes its status when it stops.
    for program in (gateway, agent, node):
        program.terminate()
        program.wait()
    shutil.copy(status, state)
    text = msgspec.json.encode(ObservedFleet(time.time(), records))
    (folder / "observed.json").write_bytes(msgspec.json.format(text) + b"\n")
