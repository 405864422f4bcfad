"""What all commands have in common: ``-c``, the default file, ``-o json``, and hints for users of other programs."""

import json
from pathlib import Path

import click
from twisted.trial.unittest import SynchronousTestCase

from tests.unit.cli.invoking import commands, invoke

_AGENT = "listeners: [{endpoint_id: shop, addr: 3000, access: [{deny: everyone}]}]\n"

_FOREIGN = {
    "ngrok": ['version: "2"\nauthtoken: hidden\ntunnels:\n  a: {addr: 1}\n', "version: 3\nendpoints:\n  - name: a\n"],
    "frp": ['serverAddr = "x"\nauth.token = "hidden"\n[[proxies]]\nname = "a"\n', "[common]\ntoken = hidden\n"],
    "cloudflared": ["tunnel: hidden\ningress:\n  - service: http_status:404\n"],
}


class CommandLineTests(SynchronousTestCase):
    def write(self, text, name="agent.yaml"):
        self.home = Path(self.mktemp()).resolve()
        path = self.home / "pico" / name
        path.parent.mkdir(parents=True)
        path.write_text(text)
        return path

    def in_home(self, *arguments):
        return invoke(*arguments, environment={"XDG_CONFIG_HOME": str(self.home)})

    def test_every_command_that_reads_a_file_has_the_short_flag(self):
        for path, command in commands():
            flags = {flag for each in command.params if isinstance(each, click.Option) for flag in each.opts}
            self.assertEqual("-c" in flags, "--config.expand-env" in flags or "--config.path" in flags, path)

    def test_access_test_takes_the_file_by_flag_and_prints_json(self):
        path = self.write(_AGENT)
        result = invoke("access", "test", "-c", str(path), "shop.example.com", "-o", "json")
        self.assertEqual(json.loads(result.stdout), {"endpoint": "shop", "verdict": "deny", "rule": f"{path}:1"})

    def test_file_in_the_wrong_place_is_explained(self):
        for line in ("server pico.yaml", "doctor pico.yaml"):
            self.assertIn("write -c pico.yaml", invoke(*line.split()).stderr)

    def test_agent_start_says_that_it_uses_the_default_file(self):
        path = self.write(_AGENT)
        result = self.in_home("agent", "start", "blog")
        self.assertIn(f"pico: using {path}\n", result.stderr)
        self.assertIn("must be shop", result.stderr)

    def test_agent_start_never_reads_the_working_directory(self):
        Path("agent.yaml").write_text(_AGENT)
        self.addCleanup(Path("agent.yaml").unlink)
        self.assertIn("no listeners configured", invoke("agent", "start").stderr)

    def test_files_of_other_programs_get_one_error_with_their_page(self):
        for program, texts in _FOREIGN.items():
            page = f"docs/howto/coming-from-{program}.md"
            self.assertTrue((Path(__file__).parents[3] / page).exists())
            for text in texts:
                for command in (("config", "check"), ("agent", "start")):
                    (line,) = invoke(*command, "-c", str(self.write(text))).stderr.splitlines()
                    self.assertIn(page, line)
                    self.assertNotIn("hidden", line)

    def test_flag_of_ngrok_names_its_replacement(self):
        self.assertIn("use --password", invoke("agent", "http", "3000", "--basic-auth", "a:b").stderr)

    def test_logout_removes_only_the_tokens_of_one_profile(self):
        text = "default:\n  connect: {url: a.example, token: one}\nwork:\n  connect: {url: b.example, token: two}\n"
        path = self.write(text, "profiles.yaml")
        self.assertEqual(self.in_home("logout").stdout, f"removed the token from {path}\n")
        self.assertEqual([word in path.read_text() for word in ("a.example", "one", "two")], [True, False, True])
        self.assertIn("has no saved token", self.in_home("logout").stdout)

    def test_service_refuses_every_secret_in_its_command(self):
        for line in (
            "agent 3000 --connect.token hidden",
            "agent 3000 --token=hidden",
            "agent http 3000 --password",
            "agent 3000 --connect.proxy-url=http://ada:hidden@proxy:3128",
            "server --cluster.secret-keys hidden",
        ):
            result = invoke("service", "install", *line.split())
            self.assertEqual(
                (result.status, "cannot keep" in result.stderr, "hidden" in result.stderr), (2, True, False)
            )

    def test_token_commands_print_one_json_document(self):
        name = str(self.write("").with_name("token"))
        keys = json.loads(invoke("token", "keys", name, "-o", "json").stdout)
        issue = ("token", "issue", "--key", keys["signing_key"], "--endpoint=e", "--subject=bob", "-o", "json")
        issued = json.loads(invoke(*issue).stdout)
        inspected = invoke("token", "inspect", issued["token"], "--key", keys["verifying_key"], "-o", "json")
        self.assertEqual((inspected.status, json.loads(inspected.stdout)["claims"]), (0, issued["claims"]))
