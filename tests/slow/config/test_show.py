from __future__ import annotations

import json
from itertools import product

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.keys import FILE_LEAVES, PROGRAMS, keys_of
from pico.config.listener import ListenerConfig
from pico.config.load import Loaded, load
from pico.config.secret_files import SecretFile
from pico.config.server import ServerConfig
from pico.config.show import reference, show_json, show_yaml
from tests.unit.config.valid_values import compatible, samples, yaml_of

AGENT = """\
connect:
  url: http://node:8001/base?key=hunter2
  token: hunter2
log:
  subsystems: [client, a b]
listeners:
  - endpoint_id: one
    addr: 4000
    http_client: {max_idle_conns: 5}
  - two/http://h:5000/p
"""


def load_agent(text: str = AGENT) -> Loaded[AgentConfig]:
    return load(
        AgentConfig,
        yaml_text=text,
        yaml_source="f",
        environment={"PICO_GRACE_PERIOD": "90s"},
        flags={"log.level": "warn"},
        read_secret=lambda path: SecretFile("hunter2"),
    )


class YAMLTests(SynchronousTestCase):
    def test_yaml_has_every_value_with_its_origin(self) -> None:
        shown = show_yaml(load_agent())
        self.assertNotIn("hunter2", shown)
        lines = [" ".join(line.split()) if "#" in line else line for line in shown.splitlines()]
        self.assertEqual(
            lines[:44] + lines[50:54],
            [
                "listeners:",
                "- endpoint_id: one # f:7",
                'addr: "4000" # f:8'.replace('"', ""),
                "protocol: http # default",
                "timeout: 10s # default",
                "http2: false # default",
                "proxy_protocol: 0 # default",
                "response_timeout: 0 # default",
                "rewrite_host: false # default",
                'host_header: "" # default',
                "spa: false # default",
                "list: false # default",
                "static_site: false # default",
                "compress: auto # default",
                "connections: 0 # default",
                "sticky: false # default",
                "standby: false # default",
                "access_dry_run: false # default",
                "cors: [] # default",
                "    headers:",
                "      request:",
                "set: [] # default",
                "remove: [] # default",
                "      response:",
                "set: [] # default",
                "remove: [] # default",
                "    limits:",
                'requests: "" # default',
                "per: address # default",
                "    health:",
                'path: "" # default',
                "status: [] # default",
                "interval: 0 # default",
                "    tls:",
                'root_cas: "" # default',
                'cert: "" # default',
                'key: "" # default',
                'server_name: "" # default',
                "pinned_keys: [] # default",
                "insecure_skip_verify: false # default",
                "legacy: false # default",
                "    access_log:",
                "level: info # default",
                "disable: false # default",
                "    http_client:",
                "idle_conn_timeout: 1m30s # default",
                "max_idle_conns: 5 # f:9",
                "max_conns: 0 # default",
            ],
        )
        for line in (
            "- endpoint_id: two # f:10",
            "addr: http://h:5000/p # f:10",
            'url: "http://node:8001/base?********" # f:2',
            'token: "********" # f:3',
            "level: warn # --log.level",
            'subsystems: [client, "a b"] # f:5',
            "grace_period: 1m30s # PICO_GRACE_PERIOD",
        ):
            self.assertIn(line, lines)

    def test_file_of_a_secret_is_shown_instead_of_the_secret(self) -> None:
        shown = show_yaml(load_agent("connect: {token_file: /run/token}"))
        self.assertRegex(shown, r"  token_file: /run/token +# f:1\n")
        self.assertNotRegex(shown, r" token:")

    def test_tenants_are_shown_without_their_secrets(self) -> None:
        text = "tenants:\n- id: a\n  auth: {hmac_secret_key_file: /key}\n- id: b\n  auth: {hmac_secret_key: hunter2}\n"
        loaded = load(ServerConfig, yaml_text=text, yaml_source="f", read_secret=lambda path: SecretFile("hunter2"))
        shown = show_yaml(loaded)
        self.assertNotIn("hunter2", shown)
        lines = [" ".join(line.split()) for line in shown.splitlines()]
        for line in ("- id: a # f:2", "hmac_secret_key_file: /key # f:3", "- id: b # f:4"):
            self.assertIn(line, lines)

    def test_yaml_can_be_loaded_again(self) -> None:
        for program in PROGRAMS:
            plain = [leaf for leaf in keys_of(program.tree).leaves if not leaf.secret and not leaf.setting.kind.secret]
            for settings, number in product(compatible(plain), range(3)):
                text, _ = yaml_of((leaf.path, samples(leaf)[number]) for leaf in settings)
                loaded = load(program.tree, yaml_text=text, yaml_source="f")
                again = load(program.tree, yaml_text=show_yaml(loaded), yaml_source="g")
                self.assertEqual(loaded.config, again.config)

    def test_texts_that_yaml_would_misread_are_quoted(self) -> None:
        for text in (
            "null",
            "~",
            "",
            "- a",
            "a: b",
            "a #b",
            "'",
            '"',
            "\\",
            "a\tb",
            "ü",
            "😀",
            "{a}",
            "[a]",
            "*a",
            "&a",
        ):
            config = ServerConfig()
            log = msgspec.structs.replace(config.log, subsystems=(text,) if text else ())
            loaded = Loaded(msgspec.structs.replace(config, log=log), {}, [])
            again = load(ServerConfig, yaml_text=show_yaml(loaded), yaml_source="g")
            self.assertEqual(loaded.config, again.config, text)

    def test_defaults_are_shown_as_such(self) -> None:
        shown = show_yaml(load(ServerConfig))
        values = [line for line in shown.splitlines() if not line.endswith(":")]
        self.assertTrue(all(line.endswith("# default") for line in values))
        self.assertEqual(load(ServerConfig, yaml_text=shown, yaml_source="g").config, ServerConfig())
        self.assertRegex(show_yaml(load(AgentConfig)), r"^listeners: \[\] +# default\n")


class JSONTests(SynchronousTestCase):
    def test_json_has_every_value_with_its_origin(self) -> None:
        shown = show_json(load_agent())
        text = json.dumps(shown)
        self.assertNotIn("hunter2", text)
        found = json.loads(text)
        self.assertEqual(found["grace_period"], {"value": "1m30s", "origin": "PICO_GRACE_PERIOD"})
        self.assertEqual(found["connect"]["token"], {"value": "********", "origin": "f:3"})
        self.assertEqual(found["log"]["subsystems"], {"value": ["client", "a b"], "origin": "f:5"})
        self.assertEqual(len(found["listeners"]), 2)
        self.assertEqual(found["listeners"][0]["http_client"]["max_idle_conns"], {"value": 5, "origin": "f:9"})
        self.assertEqual(found["listeners"][1]["addr"], {"value": "http://h:5000/p", "origin": "f:10"})
        self.assertEqual(found["listeners"][1]["rewrite_host"], {"value": False, "origin": "default"})

    def test_no_listeners_are_an_empty_list(self) -> None:
        self.assertEqual(show_json(load(AgentConfig))["listeners"], {"value": [], "origin": "default"})


class ReferenceTests(SynchronousTestCase):
    def test_page_describes_every_setting(self) -> None:
        rows = [line for line in reference().splitlines() if line.startswith("| ")]
        trees = (*(program.tree for program in PROGRAMS), ListenerConfig)
        for leaf in (*FILE_LEAVES, *(leaf for tree in trees for leaf in keys_of(tree).leaves if not leaf.secret)):
            # Sections that occur several times are described once, without the name of the section.
            names = {leaf.flag, *(".".join(leaf.path[start:]) for start in range(len(leaf.path)))}
            found = [row for row in rows if leaf.setting.help in row and names & {*row.split(" | ")[0].split("`")}]
            self.assertTrue(found, leaf.dotted)
            for alias in leaf.setting.aliases:
                self.assertIn(f"`{alias}`", found[0])

    def test_rows_of_a_table_have_the_same_number_of_cells(self) -> None:
        cells = 0
        for line in reference().splitlines():
            count = line.replace("\\|", "").count("|") if line.startswith("|") else 0
            if count and cells:
                self.assertEqual(count, cells, line)
            cells = count
