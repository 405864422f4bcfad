"""The program for Linux on x86-64, on systems without Python."""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
from datetime import date
from pathlib import Path

from dev.release.contents import require_support
from dev.release.smoke import serve_request
from dev.release.standalone import PLATFORMS, RELEASED, read_versions
from pico import __version__
from tests.platforms.case import FILES, STANDALONE, Downloads, PlatformTestCase
from tests.platforms.releases import Operator, for_linux, losing_no_request, write_for_linux
from tests.platforms.standard_library import names_missing_in
from tests.system.http_client import Client, fetch
from tests.system.processes import eventually
from tests.system.services import HTTPService
from tests.systemd.machine import Machine

_ARCHIVE = "pico-linux-amd64.tar.gz"


def unpack(directory: Path) -> Path:
    subprocess.run(["tar", "-xf", STANDALONE / _ARCHIVE, "-C", directory], check=True)
    return directory / "pico"


class InstallationTests(PlatformTestCase):
    def command(self, arguments):
        return self.machine.command(" ".join(["pico", *arguments]))

    def install(self, address, *, succeeds=True):
        done = self.machine.try_run(f"sh /install.sh {address}")
        self.assertEqual(done.returncode == 0, succeeds, done.stderr)
        return done.stdout + done.stderr

    def publish_another_version(self):
        (folder := self.testbed.directory / "next").mkdir()
        runtime = next(unpack(folder).glob("runtime-*"))
        runtime.rename(runtime.with_name("runtime-next"))
        runtime.with_name("python").unlink()
        runtime.with_name("python").symlink_to("runtime-next/bin/python3")
        subprocess.run(
            ["tar", "-cf", self.downloads.directory / _ARCHIVE, "-I", "gzip -1", "pico"], cwd=folder, check=True
        )

    def runtimes(self):
        return sorted(path.name for path in self.machine.root.inside("/usr/local/lib/pico").glob("runtime-*"))

    def test_installed_agent_joins_and_survives_a_reboot_and_an_upgrade(self):
        self.start_node()
        self.downloads = self.testbed.run(Downloads(self.testbed.directory / "downloads", self.authority, _ARCHIVE))
        self.machine = Machine(FILES / "no-python.tar", self.testbed.directory / "machine", own_network=False)
        self.machine.root.inside("/etc/ssl/certs/ca-certificates.crt").write_bytes(self.authority.certificate)
        self.machine.root.variables["HOME"] = "/root"
        shutil.copy(STANDALONE / "install.sh", self.machine.root.path)
        with self.machine:
            self.assertNotEqual(self.machine.try_run("command -v python3").returncode, 0)
            self.assertIn(
                "give the HTTPS address", self.install(self.downloads.url.replace("https", "http"), succeeds=False)
            )
            self.assertIn("cannot download", self.install(f"{self.downloads.url}/missing", succeeds=False))
            self.assertIn("the second argument is empty", self.install(f"{self.downloads.url} ''", succeeds=False))
            self.assertIn("cannot read /opt/SHA256SUMS", self.install("/opt", succeeds=False))
            self.assertIn("as /usr/local/bin/pico", self.install(self.downloads.url))
            self.assertTrue(json.loads(self.pico("version", "-o", "json"))["compiled"])
            self.assertIn("cannot load your Python code", self.pico("run", "main:app", status=1))
            self.join()
            self.pico("service", "install", "agent", "http", "web", str(self.service.port))
            self.assert_echoes("web")
        self.node.wait_for_tunnels("web", 0)
        with self.machine:
            self.assert_echoes("web")
            (first,), process = self.runtimes(), json.loads(self.pico("service", "status", "-o", "json"))[0]["pid"]
            self.publish_another_version()
            self.assertIn("does not have the checksum", self.install(self.downloads.url, succeeds=False))
            self.assertEqual(self.runtimes(), [first])
            digest = hashlib.sha256((self.downloads.directory / _ARCHIVE).read_bytes()).hexdigest()
            (self.downloads.directory / "SHA256SUMS").write_text(f"{digest}  {_ARCHIVE}\n")
            self.install(self.downloads.url)
            self.assertEqual(self.runtimes(), [first, "runtime-next"])
            self.assertEqual(json.loads(self.pico("service", "status", "-o", "json"))[0]["pid"], process)
            self.assert_echoes("web")
            self.machine.run("systemctl restart pico-agent")
            self.install(self.downloads.url)
            self.assertEqual(self.runtimes(), ["runtime-next"])
            self.assert_echoes("web")


class BundledPythonTests(PlatformTestCase):
    def test_it_has_every_name_of_the_standard_library_that_pico_uses(self):
        python = unpack(self.testbed.directory) / "python"
        self.assertEqual(names_missing_in([python]), set())

    def test_it_names_its_libraries_and_all_of_them_are_supported(self):
        program = unpack(self.testbed.directory)
        versions = json.loads(self.execute([program / "pico", "version", "--verbose", "-o", "json"]))
        loaded = self.execute([program / "python", "-c", "import ssl; print(ssl.OPENSSL_VERSION)"])
        self.assertEqual(versions["openssl (python)"], loaded.split()[1])
        for platform in RELEASED:
            archive = STANDALONE / PLATFORMS[platform].archive
            versions = read_versions(archive)
            self.assertLessEqual({"python", "openssl (python)", "openssl (cryptography)"}, set(versions))
            require_support(archive.name, versions, date.today())


class FormerNodeTests(PlatformTestCase):
    """A node that the standalone program of 0.4.0 has installed as a service."""

    def test_upgrade_loses_no_request_and_after_one_restart_neither_does_going_back(self):
        machine = Machine(FILES / "no-python.tar", self.testbed.directory / "machine", own_network=False)
        machine.root.variables["HOME"] = "/root"
        shutil.copytree(FILES / "35d4b511/standalone", machine.root.inside("/srv/former"))
        write_for_linux(machine.root.inside("/srv/next"), "90.0.0")
        service = self.testbed.run(HTTPService("s"))

        def request():
            return fetch(8000, "/echo", "POST", endpoint="web", body=b"x" * 5000).status

        with machine:
            machine.run("sh /srv/former/install.sh /srv/former && pico service install server")
            self.testbed.agent(8001, "web", service.port)
            eventually(lambda: request() == 200, "the agent")
            parent = machine.run("systemctl show --property=MainPID pico-server")
            with losing_no_request(self, request), Client(8000) as endless:
                endless.send(b"POST /echo HTTP/1.1\r\nHost: web.localhost\r\nContent-Length: 99\r\n\r\n")
                self.assertIn("systemctl restart pico-server", machine.run("sh /srv/next/install.sh /srv/next"))
                machine.run("systemctl reload pico-server")
            self.assertEqual(machine.run("systemctl show --property=MainPID pico-server"), parent)
            self.assertIn("/runtime-90.0.0/", machine.run("ls -l /proc/[0-9]*/exe || :"))

            machine.run("systemctl restart pico-server")
            eventually(lambda: request() == 200, "the agent to return")
            with losing_no_request(self, request):
                for release in ("former", "next"):
                    self.assertNotIn("restart it", machine.run(f"sh /srv/{release}/install.sh /srv/{release}"))
                    self.assertIn("a new process serves", machine.run("pico reload"))


class UpdateTests(PlatformTestCase):
    def setUp(self):
        super().setUp()
        self.operator = Operator(self, {name: (STANDALONE / name).read_bytes() for name in (_ARCHIVE, "install.sh")})

    def test_pasted_line_installs_an_agent_that_updates_twice_under_load_and_keeps_its_version_after_a_reboot(self):
        line = self.fleet("invite", "device", "--endpoint=*", f"--update-key={self.operator.key}")["install"]["linux"]
        machine = Machine(FILES / "no-python.tar", self.testbed.directory / "machine", own_network=False)
        machine.root.variables["HOME"] = "/root"

        def processes():
            return machine.run("cat /sys/fs/cgroup/system.slice/pico-*.service/cgroup.procs").split()

        with machine:
            self.assertNotEqual(machine.try_run("command -v python3").returncode, 0)
            machine.run(line)
            self.fleet("expose", "device", "web", f"http://localhost:{self.service.port}", "--public")
            self.assert_echoes("web")
            (service,) = json.loads(machine.run("pico service status -o json"))
            main, unit = str(service["pid"]), service["unit"]
            with self.operator.losing_no_request("web"):
                for version in ("90.0.0", "91.0.0"):
                    self.operator.update("device", version, for_linux(version))
                eventually(lambda: len(processes()) == 2, "the former versions to exit", interval=0.5)
            self.assertIn(main, processes())
            self.assertIn("as device, version 91.0.0", machine.run("pico service status"))
            self.assertEqual(machine.run("pico --version"), f"pico {__version__}\n")
        self.node.wait_for_tunnels("web", 0)
        with machine:
            self.assert_echoes("web")
            self.assertIn("/91.0.0/pico/", machine.run(f"ls -l /proc/{{{','.join(processes())}}}/exe"))
            machine.run(f"systemctl stop {unit}")
            self.assertEqual(machine.run(f"systemctl show --value --property=Result {unit}"), "success\n")

    def test_agents_give_up_releases_that_exit_hang_or_crash_later_and_the_rollouts_stop(self):
        program = str(unpack(self.testbed.directory) / "pico")
        releases = {
            "90.0.0": ("raise SystemExit(5)", "exited with status 5 during its trial"),
            "91.0.0": ("import time; time.sleep(3600)", "did not respond for 60s during its trial"),
            "92.0.0": (
                "import os, threading; threading.Timer(70, os._exit, [6]).start()",
                "exited with status 6 soon after its trial",
            ),
        }
        groups = {version: [f"v{version[:2]}-{each}" for each in "ab"] for version in releases}
        names = [name for group in groups.values() for name in group]
        for name in names:
            invitation = self.fleet("invite", name, "--endpoint=*")["invitation"]
            command = [program, "agent", "http", name, str(self.service.port), f"--update-key={self.operator.key}"]
            state = str(self.testbed.directory / name)
            self.testbed.start(
                name, command, environment={"STATE_DIRECTORY": state, "PICO_CONNECT__INVITATION": invitation}
            )
            self.assert_echoes(name)
        for version, (code, _) in releases.items():
            self.operator.begin(version, for_linux(version, code), *groups[version], "--group=1")
        for version, (_, problem) in releases.items():
            eventually(
                lambda each=version: self.operator.rollout(each)["problems"], "a failure", timeout=240, interval=2
            )
            rollout = self.operator.rollout(version)
            self.assertIn(problem, rollout["reason"])
            counts = {state: count for state, count in rollout["agents"].items() if count}
            self.assertEqual((rollout["state"], counts), ("stopped", {"failed": 1, "pending": 1}))
        for name in names:
            self.operator.wait_for_version(name, __version__)
            self.assert_echoes(name)


class OldSystemTests(PlatformTestCase):
    """A root that has nothing but glibc 2.28, libgcc, and a file of CAs."""

    def command(self, arguments):
        return [
            "env",
            "-i",
            "HOME=/home",
            shutil.which("chroot"),
            str(self.root),
            "/pico/python",
            "-m",
            "pico",
            *arguments,
        ]

    def test_agent_runs_with_glibc_2_28_and_finds_the_cas_of_red_hat_and_of_debian(self):
        self.root = self.testbed.directory / "root"
        shutil.copytree(FILES / "old-glibc/x86_64-conda-linux-gnu/sysroot/lib64", self.root / "lib64", symlinks=True)
        shutil.copy(FILES / "old-glibc/lib/libgcc_s.so.1", self.root / "lib64")
        self.assertTrue((self.root / "lib64/libc-2.28.so").exists())
        unpack(self.root)
        self.start_node(**{"fleet.ca_file": ""})
        invitation = self.fleet("invite", "device", "--endpoint=*")["invitation"]
        self.assertIn("certificate verify failed", self.pico("join", invitation, status=1))
        for name in ("etc/pki/tls/certs/ca-bundle.crt", "etc/ssl/certs/ca-certificates.crt"):
            (self.root / name).parent.mkdir(parents=True)
            (self.root / name).write_bytes(self.authority.certificate)
            self.assertIn("joined", self.pico("join", invitation))
            agent = self.start("agent", "http", "web", f"127.0.0.1:{self.service.port}")
            self.assert_echoes("web")
            agent.terminate()
            self.assertEqual(agent.wait(), 0)
            (self.root / name).unlink()


class CommandTests(PlatformTestCase):
    def setUp(self):
        super().setUp()
        self.program = str(unpack(self.testbed.directory) / "pico")

    def command(self, arguments):
        return ["env", "PYTHONHOME=/nowhere", f"PYTHONPATH={self.testbed.directory}", self.program, *arguments]

    def test_node_and_agent_serve_a_request(self):
        (self.testbed.directory / "click.py").write_text("raise SystemExit('a package of the user was imported')")
        serve_request(self.command([]))

    def test_commands_that_start_further_processes_work(self):
        node = self.start("server", "--workers=1")
        node.wait_for_log("ready: ")
        self.assertIn("reloaded", self.pico("reload"))
        node.terminate()
        self.assertEqual(node.wait(), 0)
        demo = self.start("demo")
        demo.wait_for_log("Paste these")
        demo.terminate()
        demo.wait()
