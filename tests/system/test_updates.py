"""Real agents update themselves through a node that the test has taken over.

The releases are small: their program is a script that runs this source tree under another version number.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import resource
import select
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from pico import __version__
from pico.base.standalone import PACKAGES
from pico.wire.fleet import CHALLENGE_PATH, TOKEN_PATH
from pico.wire.releases import MANIFEST, RELEASES_PATH, SIGNATURE
from tests.signing import Signer
from tests.system.case import SystemTestCase, pico
from tests.system.http_client import fetch
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.services import HTTPService
from tests.system.standalone_script import ARCHIVE, INSTALLED, standalone_program
from tests.unit.agent.update.archives import tar


class TakenOverNode(ThreadingHTTPServer):
    """Passes joins and tunnels to a real node, but gives its own instructions and files.

    :ivar files: by version and name, the content, or a function that responds.
    :ivar proof: the agent's latest request for a token.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream, self.is_down = 0, False
        self.files, self.downloads, self.proof, self.grant = {}, [], {}, {}
        self.instructions = {"revision": 1}

    def start(self) -> None:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address) -> None:
        if not isinstance(sys.exception(), OSError):
            raise


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *arguments):
        pass

    def respond(self, body, status=200, length=None, headers=()):
        self.send_response(status)
        for name, value in (("Content-Length", len(body) if length is None else length), *headers):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        node, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if node.is_down:
            return self.respond(b"", 503)
        if not node.grant:
            response = fetch(node.upstream, self.path, "POST", endpoint=None, body=body)
            node.grant = response.json() if self.path != CHALLENGE_PATH else {}
            return self.respond(response.body, response.status)
        if self.path == TOKEN_PATH:
            node.proof = json.loads(body)
        answer = {**node.grant, "challenge": "any", "renew_after": 0, "instructions": node.instructions}
        return self.respond(json.dumps(answer).encode())

    def do_GET(self):
        node = self.server
        if self.path.startswith(RELEASES_PATH):
            version, name = self.path.removeprefix(RELEASES_PATH).split("/")
            node.downloads.append((name, self.headers["Range"]))
            assert self.headers["Authorization"] == f"Bearer {node.grant['token']}"
            content = node.files[version][name]
            start = int(re.sub(r"\D", "", self.headers.get("Range", "0")))
            return content(self) if callable(content) else self.respond(content[start:], 206 if start else 200)
        with socket.create_connection(("127.0.0.1", node.upstream)) as upstream:
            lines = [self.requestline, *(f"{name}: {value}" for name, value in self.headers.items()), "", ""]
            upstream.sendall("\r\n".join(lines).encode())
            other = {upstream: self.connection, self.connection: upstream}
            while data := (source := select.select(list(other), [], [])[0][0]).recv(65_536):
                other[source].sendall(data)
        return None


class UpdateTestCase(SystemTestCase):
    def setUp(self):
        super().setUp()
        self.directory = self.testbed.directory
        self.signer, self.service = Signer(self.directory / "key"), self.testbed.run(HTTPService("s"))
        self.front = self.testbed.run(TakenOverNode())
        settings = {
            "upstream.auth.hmac_secret_key": "k" * 40,
            "fleet.url": f"http://127.0.0.1:{self.front.server_port}",
        }
        self.node = self.testbed.node(settings)
        self.front.upstream = self.node.upstream
        done = pico(
            "fleet",
            "invite",
            "device",
            "--endpoint=*",
            "-o",
            "json",
            f"--server.url=http://127.0.0.1:{self.node.admin}",
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        self.environment = {"STATE_DIRECTORY": str(self.directory / "agent")}
        done = pico("join", json.loads(done.stdout)["invitation"], environment=self.environment)
        self.assertEqual(done.returncode, 0, done.stderr)

    def start(self, *words, before=""):
        words = words or ("http", "web", str(self.service.port))
        (script := self.directory / "installed").write_bytes(standalone_program(self.directory, INSTALLED, before))
        # A limit on the size of files does not apply to a pipe.
        command = ["sh", "-c", 'sh "$@" 2>&1 | cat', "sh", str(script), "-P", "-m", "pico", "agent", *words]
        command.append(f"--update-key={self.signer.public}")
        self.front.proof = {}
        self.agent = self.testbed.start("agent", command, environment=self.environment)
        self.assert_serves()
        eventually(lambda: self.front.proof, "a check-in")

    def kill(self):
        self.agent.kill()
        self.node.wait_for_tunnels("web", 0)

    def assert_serves(self):
        eventually(lambda: self.node.fetch(endpoint="web").status == 200, "a response")

    def release(self, version, before="", **more):
        return self.signer.release(
            version, {ARCHIVE: tar({"pico/python": standalone_program(self.directory, version, before), **more})}
        )

    def request(self, version, files=None):
        self.front.files[version] = files
        revision = self.front.instructions["revision"] + 1
        self.front.instructions = {"revision": revision, "update": {"version": version, "attempt": str(revision)}}

    def wait_for(self, state, problem=""):
        """Wait until the agent reports this about the latest request, and return the version that reports it."""

        def version():
            proof = self.front.proof
            update = proof.get("report", {}).get("update", {})
            assert update.get("attempt") == self.front.instructions["update"]["attempt"], update
            assert update["state"] == state and problem in update.get("problem", ""), update
            return proof["version"]

        return eventually(version, f"the state {state}")

    def update(self, version):
        self.request(version, self.release(version))
        self.assertEqual(self.wait_for("applied"), version)

    def stored(self, pattern="*/"):
        return sorted(path.name for path in self.directory.glob(f"agent/updates-*/{pattern}"))

    def processes(self):
        """Return the IDs of the launcher and its children."""

        def children(process):
            return [*map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split())]

        [launcher] = [each for each in children(self.agent.pid) if children(each)]
        return [launcher, *children(launcher)]


class UpdateTests(UpdateTestCase):
    def test_agent_updates_and_goes_back_without_losing_a_request_or_its_ports(self):
        health, config = free_port(), self.directory / "agent.yaml"
        config.write_text(json.dumps({"listeners": [{"endpoint_id": "web", "addr": str(self.service.port)}]}))
        self.start("start", f"--config={config}", "--server.enabled", f"--server.bind-addr=127.0.0.1:{health}")
        launcher, is_done = self.processes()[0], threading.Event()

        def load():
            return [
                self.node.fetch("/echo", "POST", endpoint="web").status for _ in iter(lambda: is_done.wait(0.02), True)
            ]

        with ThreadPoolExecutor() as pool:
            try:
                statuses, slow = pool.submit(load), pool.submit(self.node.fetch, "/gate/slow", endpoint="web")
                eventually(lambda: self.service.waiting, "the slow request")
                self.update("5.1.0")
                self.agent.wait_for_log("finishing [12] request")
                self.service.open_gate("slow")
                for version in ("5.2.0", "5.10.0"):
                    self.update(version)
                eventually(lambda: self.stored() == ["5.10.0", "5.2.0"], "the oldest version to be removed")
                self.assertEqual(self.front.proof["report"]["update"]["previous"], "5.2.0")
                self.request("5.1.0", self.release("5.1.0"))
                self.wait_for("refused", "did not run 5.1.0 just before")
                self.request("5.2.0")
                self.assertEqual(self.wait_for("applied"), "5.2.0")
                eventually(lambda: len(self.processes()) == 2, "the former versions to exit")
            finally:
                is_done.set()
                self.service.open_gate("slow")
        self.assertEqual((set(statuses.result()), slow.result().status, self.processes()[0]), ({200}, 200, launcher))
        eventually(lambda: fetch(health, "/ready").status == 200, "the agent's own port")
        done = pico("reload", "--agent", str(launcher))
        self.assertEqual((done.returncode, f"installed version, {INSTALLED}," in done.stdout + done.stderr), (0, True))
        eventually(lambda: self.stored() == ["5.2.0"], "the withdrawn version to be removed")
        self.assertNotRegex(self.agent.log, "another agent|another process")
        os.kill(launcher, signal.SIGTERM)
        self.agent.wait()
        self.start()
        self.assertEqual(self.wait_for("applied"), "5.2.0")

    def test_bad_version_is_tried_once_for_each_request(self):
        self.start()
        self.request("5.1.0", self.release("5.1.0", f"echo >> {self.directory}/runs; exit 7"))
        self.assertEqual(self.wait_for("failed", "version 5.1.0 exited with status 7 during its trial"), INSTALLED)
        self.kill()
        self.start()
        self.wait_for("failed")
        self.request("5.1.0", self.front.files["5.1.0"])
        self.wait_for("failed")
        self.assertEqual((self.directory / "runs").read_text(), "\n\n")

        self.update("5.2.0")
        eventually(lambda: len(self.processes()) == 2, "the former version to exit")
        os.kill(self.processes()[1], signal.SIGKILL)
        self.assertEqual(self.wait_for("failed", "was ended by signal 9 soon after its trial"), INSTALLED)
        self.assert_serves()
        eventually(lambda: not self.stored(), "the bad versions to be removed")

    def test_trial_that_ends_the_whole_agent_fails_at_the_third_time(self):
        self.start()
        self.request("5.1.0", self.release("5.1.0", f"echo >> {self.directory}/runs; exec sleep 60"))
        for count in (1, 2, 3):
            eventually(
                lambda count=count: (
                    (self.directory / "runs").exists() and (self.directory / "runs").stat().st_size == count
                ),
                "the trial",
            )
            self.kill()
            self.start()
        self.wait_for("failed", "restarted during 3 of the trials")

    def test_stored_state_limits_requests_and_a_newer_installation_is_no_failure(self):
        self.start()
        self.kill()
        [directory] = self.directory.glob("agent/updates-*")
        (directory / "versions.json").write_text('{"current": "4.0.0", "floor": "5.2.0"}')
        (directory / "attempt.json").write_text('{"version": "4.0.0", "attempt": "2", "state": "applied"}')
        self.request("4.0.0")
        self.start()
        self.wait_for("refused", "has been installed since")
        self.request("5.1.0", self.release("5.1.0"))
        self.wait_for("refused", "has been updated from 5.2.0")

    def test_damaged_copy_is_downloaded_again_from_the_next_node(self):
        other = self.testbed.run(TakenOverNode())
        other.upstream, other.grant, other.files = (
            self.node.upstream,
            self.front.grant,
            {"5.1.0": self.release("5.1.0")},
        )
        urls = ",".join(f"http://127.0.0.1:{each.server_port}" for each in (self.front, other))
        self.request("5.1.0", {**other.files["5.1.0"], MANIFEST: b"damaged"})
        other.instructions = self.front.instructions
        self.start("http", "web", str(self.service.port), f"--connect.url={urls}")
        self.agent.wait_for_log("5.1.0 has passed its trial")

    def test_download_waits_for_a_busy_node_and_resumes(self):
        files = self.release("5.1.0", padding=os.urandom(300_000))
        archive = files[ARCHIVE]

        def busy(handler):
            files[ARCHIVE] = break_off
            handler.respond(b"", 429, headers=[("Retry-After", "1")])

        def break_off(handler):
            files[ARCHIVE] = archive
            handler.respond(archive[:200_000], length=len(archive))

        files[ARCHIVE] = busy
        self.start()
        self.request("5.1.0", files)
        self.wait_for("applied")
        self.assertEqual(
            [wanted for name, wanted in self.front.downloads if name == ARCHIVE], [None, None, "bytes=200000-"]
        )

    def test_agent_waits_for_its_window_and_abandons_a_request_that_is_withdrawn(self):
        hour = time.localtime().tm_hour
        self.start("http", "web", str(self.service.port), f"--update-window={(hour + 2) % 24}:00-{(hour + 3) % 24}:00")
        self.request("5.1.0", self.release("5.1.0"))
        self.wait_for("waiting", "the update window is")
        self.front.instructions = {"revision": 100}
        eventually(lambda: "state" not in self.front.proof["report"]["update"], "the agent to abandon the update")
        self.assertEqual(self.front.downloads, [])

    def test_download_resumes_after_its_request_was_withdrawn_and_the_agent_has_restarted(self):
        files = self.release("5.1.0", padding=os.urandom(300_000))
        archive = files[ARCHIVE]
        files[ARCHIVE] = lambda handler: handler.respond(archive[:200_000], length=len(archive))
        self.start()
        self.request("5.1.0", files)
        self.wait_for("waiting", "interrupted")
        self.front.instructions = {"revision": 100}
        eventually(lambda: "state" not in self.front.proof["report"]["update"], "the agent to abandon the update")
        self.kill()
        self.start()
        self.request("5.1.0", {**files, ARCHIVE: archive})
        self.wait_for("applied")
        self.assertEqual(self.front.downloads[-1], (ARCHIVE, "bytes=200000-"))
        eventually(lambda: not self.stored("*.part"), "the download to be removed")

    def test_updated_agent_starts_while_its_port_is_taken_and_goes_back_outside_its_window(self):
        health, hour = free_port(), time.localtime().tm_hour
        words = ("http", "web", str(self.service.port), "--server.enabled", f"--server.bind-addr=127.0.0.1:{health}")
        self.start(*words)
        self.update("5.1.0")
        self.kill()
        with socket.create_server(("127.0.0.1", health)):
            self.start(*words, f"--update-window={(hour + 2) % 24}:00-{(hour + 3) % 24}:00")
            self.agent.wait_for_log("keeps trying")
        eventually(lambda: fetch(health, "/ready").status == 200, "the agent's own port")
        self.assertEqual(self.wait_for("applied"), "5.1.0")
        self.request(INSTALLED)
        self.assertEqual(self.wait_for("applied"), INSTALLED)

    def test_release_that_contains_another_version_never_serves(self):
        self.start()
        source = {f"pico/runtime/{PACKAGES}/pico/__init__.py": b'__version__ = "5.0.1"\n'}
        self.request("5.1.0", self.release("5.1.0", **source))
        self.wait_for("refused", "contains version 5.0.1")
        program = standalone_program(self.directory, "5.0.1")
        self.request("5.2.0", self.signer.release("5.2.0", {ARCHIVE: tar({"pico/python": program})}))
        self.assertEqual(self.wait_for("failed", "during its trial"), INSTALLED)
        self.agent.wait_for_log("the release 5.2.0 contains version 5.0.1")

    def test_reload_while_a_version_starts_its_trial_holds_after_the_update(self):
        config, gate = self.directory / "agent.yaml", self.directory / "gate"

        def configure(*names):
            listeners = [{"endpoint_id": name, "addr": str(self.service.port)} for name in names]
            config.write_text(json.dumps({"listeners": listeners}))

        configure("web", "closed")
        self.start("start", f"--config={config}")
        files = self.release("5.1.0")
        # The version stops when it has read its configuration, and imports what it needs next.
        package = self.directory / "runtime-5.1.0" / PACKAGES / "pico"
        pause = f"lambda event, arguments: event == 'import' and arguments[0] == 'pico.runtime.foreground_agent' and open({str(gate)!r}).read()"  # noqa: E501
        with (package / "__init__.py").open("a") as source:
            source.write(f"import sys\nsys.addaudithook({pause})\n")
        os.mkfifo(gate)
        self.request("5.1.0", files)
        with gate.open("w"):
            configure("web")
            self.assertEqual(pico("reload", "--agent", str(self.processes()[0])).returncode, 0)
        self.wait_for("applied")
        eventually(lambda: len(self.processes()) == 2, "the former version to exit")
        self.assertEqual([self.node.fetch(endpoint=name).status == 200 for name in ("web", "closed")], [True, False])

    def test_second_process_with_targets_does_not_get_the_instructions_through_an_update(self):
        self.start()
        other = self.testbed.start(
            "other", [*PICO, "agent", "managed", "--target=localhost:9"], environment=self.environment
        )
        other.wait_for_log("another process")
        for version in ("5.1.0", "5.2.0"):
            self.update(version)
        self.assertNotIn("from now on", other.log)

    def test_agents_that_cannot_update_say_why(self):
        command = [*PICO, "agent", "http", "web", str(self.service.port), f"--update-key={self.signer.public}"]
        agent = self.testbed.start("agent", command, environment=self.environment)
        agent.wait_for_log("cannot update itself, because it (was installed|runs in)")
        self.assertRegex(
            eventually(lambda: self.front.proof, "a report")["report"]["update"]["unable"], "pip|container"
        )
        agent.kill()
        self.start()
        first = self.agent
        self.start()
        self.agent.wait_for_log("because it shares its identity")
        first.kill()
        self.kill()
        if os.geteuid() == 0:
            os.chown(self.directory / "agent", 1234, 1234)
            self.start()
            self.assertIn("runs as root, but another user can change", self.front.proof["report"]["update"]["unable"])


class ContractTests(UpdateTestCase):
    """The test plays the launcher, as an installed program of any age would."""

    def test_trial_that_does_not_connect_counts_against_the_version_only_without_an_outage(self):
        (its_input, outgoing), (incoming, its_output) = os.pipe(), os.pipe()
        briefings, pulses = self.enterContext(open(outgoing, "wb", 0)), self.enterContext(open(incoming, "rb"))
        (directory := self.directory / "versions").mkdir()

        def brief(**fields):
            briefing = {"role": "serving", "directory": str(directory), "installed": __version__, "unknown": 1}
            briefings.write(json.dumps({**briefing, **fields}).encode() + b"\n")

        def fail_the_next_trial(*, is_down, turned_away=""):
            eventually(lambda: json.loads(pulses.readline()).get("trial") == "90.0.0", "the request for a trial")
            self.front.is_down = is_down
            if turned_away:
                (directory / "turned-away.txt").write_text(turned_away)
            brief(ended="90.0.0", problem="did not connect", unconnected=True)

        command = [*PICO, "agent", "http", "web", str(self.service.port), f"--update-key={self.signer.public}"]
        environment = {**self.environment, "_PICO_LAUNCHER": f"{its_input} {its_output}"}
        agent = self.testbed.start("agent", command, environment=environment, pass_fds=(its_input, its_output))
        os.close(its_input)
        os.close(its_output)
        brief()
        self.assert_serves()
        self.request("90.0.0", self.release("90.0.0"))
        fail_the_next_trial(is_down=True)
        agent.wait_for_log("waiting: the nodes could not be reached during the trial")
        self.front.is_down = False
        fail_the_next_trial(is_down=False, turned_away="503: too many tunnels")
        self.wait_for("waiting", "have turned away the version on trial: 503: too many tunnels")
        fail_the_next_trial(is_down=False)
        self.wait_for("failed", "version 90.0.0 did not connect")
        briefings.close()
        self.assertEqual(agent.wait(), 0)


class TakenOverNodeTests(UpdateTestCase):
    def test_nothing_runs_that_the_update_key_has_not_signed_as_this_update(self):
        ran = self.directory / "ran"
        program = f"#!/bin/sh\ntouch {ran}\n".encode()
        archive, sign = tar({"pico/python": program}), self.signer.release
        good = sign("5.1.0", {ARCHIVE: archive})

        def endless(handler):
            handler.send_response(200)
            handler.end_headers()
            for data in itertools.repeat(archive * 1000):
                handler.wfile.write(data)

        other = sign("5.1.0", {ARCHIVE: tar({"pico/python": b""}), "pico-other.tar.gz": archive})
        self.start()
        for version, files, problem in (
            ("5.1.0", {**good, ARCHIVE: archive[:4] + b"\1\2\3\4" + archive[8:]}, "does not have the signed checksum"),
            ("5.1.0", {**good, MANIFEST: good[MANIFEST] + b" "}, "was changed after it was signed"),
            (
                "5.1.0",
                Signer(self.directory / "foreign").release("5.1.0", {ARCHIVE: archive}),
                "not among the update keys",
            ),
            ("5.1.0", sign("5.1.0", {ARCHIVE: archive}, "file"), "for another purpose"),
            ("5.1.0", sign("5.1.0", {"pico-other.tar.gz": archive}), f"has no {ARCHIVE}"),
            ("5.1.0", {**other, ARCHIVE: archive}, ARCHIVE),
            ("4.9.0", sign("4.9.0", {ARCHIVE: archive}), "below its installed version"),
            ("5.1.0", sign("4.9.0", {ARCHIVE: archive}), "the signed manifest of version 4.9.0"),
            ("../5.1.0", good, "is not a version"),
            *(("5.1.0", {**good, name: endless}, "sends more than") for name in (MANIFEST, SIGNATURE, ARCHIVE)),
            (
                "5.1.0",
                sign("5.1.0", {ARCHIVE: tar({"pico/python": program, "../../../ran": b""})}),
                "leads out of its folder",
            ),
        ):
            self.request(version, files)
            self.assertEqual(self.wait_for("refused", problem), INSTALLED)
        self.assertFalse(ran.exists())
        eventually(lambda: self.stored("*") == ["attempt.json", "lock"], "the downloads to be removed")
        self.assert_serves()
        self.request("5.1.0", good)
        eventually(ran.exists, "the signed program to run")


class InterruptionTests(UpdateTestCase):
    def at_each_step(self, interrupt):
        """Begin an update for each step, and call ``interrupt`` with the update's version while it is at that step."""
        self.start()
        for number, step in enumerate((SIGNATURE, ARCHIVE, "unpacking", "trial", "draining"), 1):
            version, gate, reached = f"5.{number}.0", self.directory / f"gate-{number}", threading.Event()
            wait = f"mkdir -p {gate}; until [ -d {gate}/open ]; do sleep 0.05; done" if step == "trial" else ""
            more = {f"many/{each}": b"x" for each in range(500)} if step == "unpacking" else {}
            files = self.release(version, wait, padding=os.urandom(200_000), **more)

            def stall(handler, files=files, step=step, gate=gate, reached=reached):
                content = files[step] = files["whole"]
                handler.respond(content[: len(content) // 2], length=len(content))
                reached.set()
                eventually((gate / "open").exists, "the test")
                handler.wfile.write(content[len(content) // 2 :])

            conditions = {
                SIGNATURE: reached.is_set,
                ARCHIVE: lambda: any(path.stat().st_size for path in self.directory.glob("agent/*/*.part")),
                "unpacking": lambda: self.stored("unpacking/many"),
                "trial": gate.exists,
                "draining": lambda version=version: f"{version} has passed its trial" in self.agent.log,
            }
            if step in files:
                files.update({"whole": files[step], step: stall})
            self.request(version, files)
            eventually(conditions[step], step, interval=0.002, timeout=DEADLINE)
            interrupt(version, lambda gate=gate: (gate / "open").mkdir(parents=True))

    def test_agent_that_is_killed_at_any_step_serves_at_its_next_start_and_completes_the_update(self):
        def interrupt(version, go_on):
            self.kill()
            go_on()
            self.start()
            self.assertEqual(self.wait_for("applied"), version)

        self.at_each_step(interrupt)

    def test_agent_whose_disk_fills_up_at_any_step_serves_now_and_at_its_next_start(self):
        outcomes = []

        def limit_files(size):
            for process in self.processes():
                with contextlib.suppress(ProcessLookupError):
                    resource.prlimit(process, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))

        def interrupt(version, go_on):
            limit_files(0)
            go_on()
            outcomes.append(self.wait_for("applied" if version == "5.5.0" else "refused"))
            self.assert_serves()
            self.kill()
            self.front.instructions.pop("update")
            self.start(before="ulimit -S -f 0")
            self.assertEqual(self.front.proof["version"], outcomes[-1])
            limit_files(resource.RLIM_INFINITY)

        self.at_each_step(interrupt)
        self.assertEqual(outcomes, [*[INSTALLED] * 4, "5.5.0"])
