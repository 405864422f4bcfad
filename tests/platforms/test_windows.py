"""The program for Windows, and the agent's unit tests with Windows' Python, under Wine."""

from __future__ import annotations

import atexit
import io
import json
import re
import shutil
import socket
import subprocess
import tempfile
import zipfile
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache
from pathlib import Path

from pico import __version__
from tests.deploy.clean_root import Root
from tests.home import ISOLATED
from tests.platforms.case import FILES, STANDALONE, TIMEOUT, Downloads, PlatformTestCase
from tests.platforms.companies import Company, echoes, start_network
from tests.platforms.releases import Operator, for_windows
from tests.system.case import pico
from tests.system.http_client import fetch
from tests.system.install_line import PROGRAM, LineTestCase
from tests.system.processes import ROOT, eventually, free_port
from tests.tiers import agent_modules
from tests.unit.net.tls import Authority

_WINE = "/usr/lib/wine"
_PICO = "C:\\Program Files\\Pico\\pico.exe"


@cache
def wine_root() -> Root:
    """Return a root with a new Wine prefix, in which the program is installed."""
    directory = Path(tempfile.mkdtemp(prefix="pico-wine-"))
    atexit.register(shutil.rmtree, directory)
    root = Root.unpacked(FILES / "wine.tar", directory / "root")
    root.inside("/etc/hosts").write_text("127.0.0.1 localhost\n")
    root.variables.update(HOME="/root", WINEPREFIX="/new", WINEDEBUG="-all", LANG="C.UTF-8", XDG_RUNTIME_DIR="/tmp")
    # Windows gives a service 30 seconds to start, and Wine only 10.
    timeout = r"reg add 'HKLM\SYSTEM\CurrentControlSet\Control' /v ServicesPipeTimeout /d 30000 /f"
    root.run(["sh", "-c", f"{_WINE}/wine64 wineboot --init; {_WINE}/wine64 {timeout}; {_WINE}/wineserver --wait"])
    with zipfile.ZipFile(STANDALONE / "pico-windows-amd64.zip") as archive:
        archive.extractall(root.inside("/new/drive_c/Program Files"))
    return root


class WineTestCase(PlatformTestCase):
    def setUp(self):
        super().setUp()
        self.root = wine_root()
        subprocess.run(["cp", "-a", self.root.inside("/new"), self.root.inside("/prefix")], check=True)
        self.addCleanup(shutil.rmtree, self.root.inside("/prefix"))
        self.root.variables["WINEPREFIX"] = "/prefix"
        self.drive = self.root.inside("/prefix/drive_c")
        self.runtime = next(self.drive.glob("Program Files/pico/runtime-*"))
        self.root.directory = "/prefix/drive_c/users/root"
        self.home = self.root.inside(self.root.directory)
        self.addCleanup(self.power_off)
        self.boot()

    def boot(self):
        self.execute(self.root.command([f"{_WINE}/wineserver", "--persistent"]))
        self.execute(self.root.command([f"{_WINE}/wine64", "wineboot"]))

    def power_off(self):
        self.execute(self.root.command(["sh", "-c", f"{_WINE}/wineserver --kill; {_WINE}/wineserver --wait"]))

    def wine(self, *words):
        # Python cannot use a file that Linux has opened for appending, but it can use a pipe.
        return self.root.command(["bash", "-o", "pipefail", "-c", '"$@" 2>&1 | cat', "bash", f"{_WINE}/wine64", *words])

    def command(self, arguments):
        return self.wine(_PICO, *arguments)

    def python(self, *arguments, timeout=TIMEOUT):
        """Run the program's Python, which also finds the tests and their packages."""
        if not (self.drive / "source").exists():
            shutil.copytree(FILES / "windows-packages", self.drive / "source")
            for name in ("dev", "tests", "docs", "etc"):
                shutil.copytree(ROOT / name, self.drive / "source" / name, ignore=shutil.ignore_patterns("_build"))
            with (self.runtime / "python._pth").open("a") as paths:
                paths.write("C:\\source\n")
        return self.execute(
            self.wine(f"C:\\Program Files\\Pico\\{self.runtime.name}\\python.exe", "-Xutf8", *arguments),
            timeout=timeout,
        )


class UnitTests(WineTestCase):
    def test_unit_tests_of_the_agent_and_the_sdks_pass(self):
        output = self.python("-m", "tests.trial", "--reporter=text", *agent_modules(), timeout=3000)
        print(*re.findall(r"^(?:Ran \d+ tests|PASSED).*", output, re.MULTILINE), sep="\n")
        self.assertRegex(output, r"PASSED .*successes=\d{3}")


class AgentTests(WineTestCase):
    def setUp(self):
        super().setUp()
        self.start_node()
        self.join()

    def test_agent_serves_every_kind_of_service_and_reloads(self):
        (self.home / "site").mkdir()
        (self.home / "site/index.html").write_text("from Windows")
        (self.home / "password").write_text("a long enough password\r\n")
        echo = self.enterContext(closing(socket.socket(type=socket.SOCK_DGRAM)))
        echo.bind(("127.0.0.1", 0))
        echo.settimeout(TIMEOUT)
        listeners = [
            {"endpoint_id": "web", "addr": f"127.0.0.1:{self.service.port}"},
            {"endpoint_id": "db", "protocol": "tcp", "addr": f"127.0.0.1:{self.service.port}"},
            {"endpoint_id": "dns", "protocol": "udp", "addr": f"127.0.0.1:{echo.getsockname()[1]}"},
            {"endpoint_id": "files", "addr": "./site", "access": [{"password_file": "password"}]},
        ]
        config = self.home / "agent.yaml"
        config.write_text(json.dumps({"listeners": listeners}))
        self.start("agent", "start", "-c", "agent.yaml", "--inspect.always")
        self.assert_echoes("web", 20_000_000)
        self.assertEqual(self.fleet("show", "device")["system"], "windows-amd64")
        self.assertIn("/echo", self.pico("requests"))

        login = [("Authorization", "Basic " + b64encode(b"ada:a long enough password").decode())]
        self.assertEqual(self.node.fetch(endpoint="files").status, 401)
        self.assertEqual(self.node.fetch(endpoint="files", headers=login).body, b"from Windows")
        for path in ("/NUL", "/index.html::$DATA", "/..%5Cpassword"):
            self.assertIn(self.node.fetch(path, endpoint="files", headers=login).status, (400, 404), path)

        port, clients = free_port(), f"--connect.url=http://127.0.0.1:{self.node.proxy}"
        self.start("forward", "tcp", str(port), "db", clients).wait_for_log("db", TIMEOUT)
        self.assertEqual(fetch(port, "/echo", "POST", body=b"over TCP").body, b"over TCP")
        self.start("forward", "udp", str(port), "dns", clients).wait_for_log("dns", TIMEOUT)
        with closing(socket.socket(type=socket.SOCK_DGRAM)) as client:
            client.settimeout(TIMEOUT)
            client.sendto(b"over UDP", ("127.0.0.1", port))
            echo.sendto(*echo.recvfrom(100))
            self.assertEqual(client.recv(100), b"over UDP")

        config.write_text(json.dumps({"listeners": [*listeners, {**listeners[0], "endpoint_id": "new"}]}))
        self.assertIn("added: new", self.pico("reload", "--agent"))
        self.assert_echoes("new")
        config.write_text("listeners: 5")
        self.assertIn("nothing has changed", self.pico("reload", "--agent", status=1))

    def test_managed_service_opens_checks_and_closes_services_within_its_targets(self):
        address = f"http://127.0.0.1:{self.service.port}"
        self.pico("service", "install", "agent", "managed", f"--target=localhost:{self.service.port}")
        eventually(lambda: "waiting for the fleet" in self.pico("service", "logs"), "the agent", timeout=TIMEOUT)
        self.fleet("expose", "device", "web", address, "--public")
        self.assert_echoes("web")
        self.assertIn(f"web -> {address} (applied)", self.pico("service", "status"))
        self.assertEqual([each["status"] for each in self.fleet("check", "device")["results"]], [200])
        refused = pico("fleet", "expose", "device", "ssh", "tcp://localhost:22", f"--url=127.0.0.1:{self.node.admin}")
        self.assertIn("device does not allow localhost:22", refused.stderr)
        self.pico("service", "restart")
        self.assert_echoes("web")
        self.fleet("unexpose", "device", "web")
        self.node.wait_for_tunnels("web", 0)

    def test_sdks_use_the_identity(self):
        # Importing the tests would otherwise replace the home directory, which has the identity.
        self.patch(self.root, "variables", {**self.root.variables, ISOLATED: "1"})
        program = "from tests.system.windows_program import main; main()"
        output = self.python("-c", program, f"http://127.0.0.1:{self.node.proxy}")
        self.assertEqual(
            re.findall(r"\w+ works?$", output, re.MULTILINE), ["asyncio works", "rules work", "expose works"]
        )

    def test_commands_do_not_wait_for_a_keyboard_and_give_advice_for_windows(self):
        self.assertIn(
            "nslookup", self.pico("doctor", "agent", "--connect.url=http://name.invalid", "--connect.token=x", status=1)
        )
        self.assertIn("cannot connect", self.pico("login", f"http://127.0.0.1:{free_port()}", status=1))

    def test_service_starts_at_boot_is_restarted_and_stops_cleanly(self):
        self.assertIn("no such service", self.pico("service", "status", status=1))
        failure = self.pico("service", "install", "agent", "start", "-c", "missing.yaml", status=1)
        self.assertRegex(failure, r"(?s)missing\.yaml.*nothing is installed")
        self.pico("service", "install", "agent", "http", "web", f"127.0.0.1:{self.service.port}")
        self.assert_echoes("web")
        self.assertEqual(self.pico("service", "status"), "pico-agent: active: runs as NT SERVICE\\pico-agent\n")
        self.assertIn("/echo", self.pico("requests"))

        (agent,) = {path.name.partition("-")[0] for path in self.drive.glob("ProgramData/pico/agents/*")}
        self.execute(self.root.command([f"{_WINE}/wine64", "taskkill", "/f", "/pid", agent]))
        eventually(lambda: "is restarted" in self.pico("service", "logs"), "the log", timeout=TIMEOUT)
        self.assert_echoes("web")
        failure = self.pico("service", "install", "agent", "start", "-c", "missing.yaml", status=1)
        self.assertIn("the previous service is restored", failure)
        self.assert_echoes("web")

        (outdated,) = self.home.glob("AppData/Local/pico/identity.json")
        outdated.write_text(json.dumps({**json.loads(outdated.read_text()), "url": "https://127.0.0.1:1"}))
        self.pico("service", "install", "agent", "http", "web", f"127.0.0.1:{self.service.port}")
        self.assert_echoes("web")

        process = json.loads(self.pico("service", "status", "-o", "json"))[0]["pid"]
        self.assertEqual(self.pico("service", "restart"), "restarted the service\n")
        self.assertNotEqual(json.loads(self.pico("service", "status", "-o", "json"))[0]["pid"], process)
        self.assert_echoes("web")

        self.power_off()
        self.node.wait_for_tunnels("web", 0)
        self.boot()
        self.assert_echoes("web")

        log = self.drive / "ProgramData/pico/agent.log"
        with ThreadPoolExecutor() as pool:
            slow = pool.submit(self.node.fetch, "/gate/slow", endpoint="web")
            eventually(lambda: self.service.waiting, "the request")
            restarted = pool.submit(self.pico, "service", "restart")
            eventually(lambda: "1 request" in log.read_text("utf-8"), "the agent to drain", timeout=TIMEOUT)
            self.service.open_gate("slow")
            self.assertEqual((slow.result().status, restarted.result()), (200, "restarted the service\n"))

            self.assert_echoes("web")
            endless = pool.submit(self.node.fetch, "/gate/endless", endpoint="web")
            eventually(lambda: self.service.waiting, "the request")
            removed = pool.submit(self.pico, "service", "uninstall")
            eventually(lambda: log.read_text("utf-8").count("1 request") == 2, "the stop", timeout=TIMEOUT)
            self.assertEqual((endless.result(5).status, "removed the service" in removed.result()), (502, True))
        self.assertEqual(self.node.tunnels("web"), 0)
        self.assertIn("no such service", self.pico("service", "status", status=1))


class UpdateTests(WineTestCase):
    def test_service_updates_under_load_keeps_its_version_after_a_reboot_and_stops_cleanly(self):
        operator = Operator(self, {"install.ps1": b""})
        self.join()
        agent = ("agent", "http", "web", f"127.0.0.1:{self.service.port}", "--update-key", operator.key)
        self.pico("service", "install", *agent)
        self.assert_echoes("web")
        status = self.pico("service", "status", "-o", "json")
        with operator.losing_no_request("web"):
            operator.update("device", "90.0.0", for_windows("90.0.0"))
            self.assert_echoes("web")
        self.assertEqual(
            json.loads(self.pico("service", "status", "-o", "json"))[0]["pid"], json.loads(status)[0]["pid"]
        )
        self.assertIn("/echo", self.pico("requests"))

        self.power_off()
        self.node.wait_for_tunnels("web", 0)
        self.boot()
        self.assert_echoes("web")
        self.assertEqual(self.fleet("show", "device")["version"], "90.0.0")
        self.pico("service", "uninstall")
        self.assertEqual(self.node.tunnels("web"), 0)


class FleetInstallationTests(WineTestCase):
    """Wine has no PowerShell, so the test does what ``install.ps1`` does between the program's two steps."""

    def install(self, company):
        (self.home / "invitation").write_text(company.fleet("invite", "hq", "--endpoint=*", "--ports")["invitation"])
        prepare = self.command(["service", "prepare", "--target=10.0.5.7", f"--update-key={company.key}"])
        proxy = f"https_proxy=http://127.0.0.1:{self.proxy.server_address[1]}"
        prepare.insert(prepare.index("HOME=/root"), proxy)
        folder = self.execute(["sh", "-c", f'"$@" <{self.home}/invitation', "sh", *prepare]).strip()
        shutil.copytree(self.runtime.parent, self.drive / folder[3:].replace("\\", "/"), dirs_exist_ok=True)

        def own(*words, status=0):
            return self.execute(self.wine(f"{folder}\\pico.exe", *words), status)

        self.assertRegex(own("service", "activate", folder), f"\nconnected to .* as hq, version {__version__}\n$")
        company.ask_for_both("hq", "--public")
        return own

    def test_line_repairs_the_shared_service_of_its_fleet(self):
        self.start_node()
        (self.home / "invitation").write_text(invitation := self.fleet("invite", "hq", "--endpoint=*")["invitation"])
        self.pico("join", invitation)
        self.pico("service", "install", "agent", "managed", "--target=db")
        prepare = self.command(["service", "prepare", "--target=localhost"])
        folder = self.execute(["sh", "-c", f'"$@" <{self.home}/invitation', "sh", *prepare]).strip()
        self.assertEqual(folder, "C:\\Program Files\\Pico")
        self.assertRegex(self.pico("service", "activate", folder), "; connected to .* as hq; targets: db;")

    def test_two_fleets_share_a_machine(self):
        self.proxy = start_network(self)
        first, second = Company(self, "example.com"), Company(self, "example.org")
        own, _ = self.install(first), self.install(second)
        db, other = first.connect("db"), second.connect("db")
        self.assertIn("several agents", self.pico("service", "allow", "10.0.5.2", status=2))
        self.assertEqual(self.pico("service", "status").count("waiting for you: router"), 2)
        own("service", "allow", "10.0.5.2:22", "--for", "1h")
        router = first.connect("router")
        own("service", "disallow", "10.0.5.7")
        self.assertEqual((echoes(db), echoes(router), second.try_to_connect("router")), (False, True, None))
        own("service", "restart")
        router = first.connect("router")
        self.assertIn("connected to example.com", own("doctor"))
        self.assertIn("has allowed 10.0.5.2:22 until", own("service", "logs"))
        self.assertIn("removed pico-example-com", own("service", "uninstall"))
        self.assertEqual((echoes(router), echoes(other)), (False, True))
        self.assertFalse((self.drive / "ProgramData/pico-example-com").exists())
        self.assertRegex(self.pico("service", "status"), "^connected to example.org")
        self.power_off()
        self.boot()
        second.connect("db")


class InstallScriptTests(PlatformTestCase):
    """PowerShell for Linux runs the script. That leaves out the choice of the directory, and the PATH."""

    def install(self, address, status=0):
        variables = [f"SSL_CERT_FILE={self.testbed.directory}/ca.pem", "POWERSHELL_TELEMETRY_OPTOUT=1", "NO_COLOR=1"]
        variables += [f"DOTNET_ROOT={FILES}/powershell/lib/dotnet", "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"]
        script = [str(STANDALONE / "install.ps1"), address, "-Directory", str(self.target), "-KeepPath"]
        return self.execute(["env", *variables, f"{FILES}/powershell/bin/pwsh", "-NoProfile", "-File", *script], status)

    def test_script_verifies_installs_and_upgrades(self):
        authority, archive, self.target = Authority(), "pico-windows-amd64.zip", self.testbed.directory / "Pico [x]"
        (self.testbed.directory / "ca.pem").write_bytes(authority.certificate)
        downloads = self.testbed.run(Downloads(self.testbed.directory / "downloads", authority, archive))
        self.assertIn("HTTPS", self.install(downloads.url.replace("https", "http"), 1))
        self.install(downloads.url)
        program, runtime = sorted(self.target.iterdir())
        self.assertEqual(program.name, "pico.exe")
        runtime.rename(runtime.with_name("runtime-former"))
        self.install(downloads.url)
        self.assertEqual(sorted(self.target.iterdir()), [program, runtime])
        (downloads.directory / archive).write_bytes(b"changed")
        self.assertIn("checksum", self.install(downloads.url, 1))
        self.assertEqual(sorted(self.target.iterdir()), [program, runtime])


class LineTests(PlatformTestCase, LineTestCase):
    """PowerShell for Linux runs the line, with a program that only records how it was called."""

    def paste(self, line, status=0):
        (self.home / "line.ps1").write_text(line.replace(" -Curl ", f" -Directory '{self.home}/Pico' -KeepPath -Curl "))
        variables = [
            f"HOME={self.home}",
            f"PATH={self.home}:/usr/bin:/bin",
            "POWERSHELL_TELEMETRY_OPTOUT=1",
            "NO_COLOR=1",
        ]
        variables += [f"DOTNET_ROOT={FILES}/powershell/lib/dotnet", "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"]
        command = [f"{FILES}/powershell/bin/pwsh", "-NoProfile", "-File", f"{self.home}/line.ps1"]
        return self.execute(["env", *variables, *command], status)

    def test_line_installs_repairs_and_runs_nothing_else(self):
        with zipfile.ZipFile(packed := io.BytesIO(), "w") as archive:
            (program := zipfile.ZipInfo("pico/pico.exe")).external_attr = 0o100755 << 16
            archive.writestr(program, PROGRAM)
            archive.writestr("pico/runtime-1/Lib/library", "whole")
        script = (ROOT / "etc/standalone/install.ps1").read_bytes()
        self.serve({"pico-windows-amd64.zip": packed.getvalue(), "install.ps1": script})
        (self.home / "curl.exe").symlink_to(shutil.which("curl"))
        made, expected = self.invite()
        line, library = made["install"]["windows"], self.home / "fleet/runtime-1/Lib/library"
        for _ in range(2):
            self.paste(line)
            self.assertEqual((self.calls(), library.read_text()), (expected, "whole"))
            library.write_text("damaged")
        for name in ("pico-windows-amd64.zip", "install.ps1"):
            (self.release / name).write_bytes((self.release / name).read_bytes().swapcase())
            self.assertEqual(("checksum" in self.paste(line, 1), self.calls()), (True, []))
