from __future__ import annotations

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.base.credential_files import find_file
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.keys import AGENT, SERVER
from pico.config.server import ServerConfig
from pico.dialing.settings import MAX_CONFIG, MAX_SECRET, read_secret
from pico.errors import ConfigError
from pico.runtime.sources import Sources, gather


class FileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.directory.mkdir()

    def _file(self, content: bytes | str, name: str = "f", mode: int = 0o600) -> str:
        path = self.directory / name
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        path.chmod(mode)
        return str(path)

    def test_flag_or_variable_names_the_file(self) -> None:
        one, two = self._file("grace_period: 1s\n", "one"), self._file("grace_period: 2s\n", "two")
        for flags, environment, seconds in [
            ({}, {}, 60.0),
            ({}, {"PICO_CONFIG__PATH": one}, 1.0),
            ({"config.path": two}, {"PICO_CONFIG__PATH": one}, 2.0),
            ({"config.path": ""}, {"PICO_CONFIG__PATH": one}, 60.0),
        ]:
            loaded = gather(flags, environment).load(ServerConfig)
            self.assertEqual(loaded.config.grace_period, seconds)
            self.assertEqual(loaded.warnings, [])

    def test_copy_of_systemd_replaces_a_private_file(self) -> None:
        secret = self._file("secret")
        (self.directory / "copies").mkdir()
        copies = self._file("secret", "copies/f").removesuffix("/f")
        default = self._file("", "copies/missing")
        for path, directory, readable, expected in (
            (secret, copies, [copies], f"{copies}/f"),
            (secret, copies, [copies, secret], secret),
            (secret, "", [copies], secret),
            (f"{self.directory}/other", copies, [copies], f"{self.directory}/other"),
            (f"{self.directory}/missing", copies, [default], f"{self.directory}/missing"),
            ("", copies, [copies], ""),
        ):
            found = find_file(path, directory, lambda path, readable=readable: path.startswith(tuple(readable)))
            self.assertEqual(found, expected)

    def test_variables_are_expanded_if_a_flag_or_variable_asks_for_it(self) -> None:
        path = self._file("cluster: {node_id: '${NODE}'}\n")
        environment = {"NODE": "n1", "PICO_CONFIG__PATH": path}
        for flags, more in [
            ({"config.expand_env": "true"}, {}),
            ({}, {"PICO_CONFIG__EXPAND_ENV": "true"}),
            ({"config.expand_env": "true"}, {"PICO_CONFIG__EXPAND_ENV": "false"}),
        ]:
            loaded = gather(flags, {**environment, **more}).load(ServerConfig)
            self.assertEqual(loaded.config.cluster.node_id, "n1")
        for flags, more in [
            ({}, {}),
            ({"config.expand_env": "false"}, {"PICO_CONFIG__EXPAND_ENV": "true"}),
        ]:
            with self.assertRaisesRegex(InvalidConfig, "NODE"):  # it stays as it is, which is no name
                gather(flags, {**environment, **more}).load(ServerConfig)
        with self.assertRaisesRegex(ConfigError, "PICO_CONFIG__EXPAND_ENV: 'maybe' is not a boolean"):
            gather({}, {"PICO_CONFIG__EXPAND_ENV": "maybe"})

    def test_unreadable_file_is_reported_with_its_path(self) -> None:
        for path, reason in [
            ("/nonexistent/f", "no such file or directory"),
            (str(self.directory), "is a directory"),
            (self._file(b"\xff"), "the file is not UTF-8"),
            (self._file(b"#" * (MAX_CONFIG + 1), "large"), "the file is larger than 1024 KiB"),
        ]:
            error = self.assertRaises(ConfigError, gather, {"config.path": path}, {})
            self.assertEqual(str(error), f"cannot read {path}: {reason}")

    def test_files_are_read_as_editors_on_windows_write_them(self) -> None:
        text = "connect:\r\n  url: http://node\r\n  tls:\r\n    root_cas: C:\\new folder\\ca.pem\r\n"
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            path = self._file(text.encode(encoding), encoding)
            connect = gather({"config.path": path}, {}).load(AgentConfig).config.connect
            self.assertEqual(connect.url, ("http://node",))
            self.assertTrue(connect.tls.root_cas.endswith("C:\\new folder\\ca.pem"), connect.tls.root_cas)

    def test_line_break_in_a_path_is_an_escape_sequence(self) -> None:
        path = self._file('log:\n  path: "C:\\new.log"\n')
        with self.assertRaisesRegex(InvalidConfig, r"is no path; write one with \\ without quotes \(.*:2\)"):
            gather({"config.path": path}, {}).load(AgentConfig)

    def test_secret_file_and_its_permissions_are_read(self) -> None:
        self.assertEqual(read_secret(self._file("x\n")).text, "x\n")
        self.assertEqual(read_secret(self._file(b"a\xff")).text, "a\udcff")
        for mode, exposed in [(0o600, False), (0o640, False), (0o644, True), (0o604, True)]:
            self.assertIs(read_secret(self._file("x", mode=mode)).exposed, exposed, oct(mode))
        for path, reason in [
            ("/nonexistent/f", "no such file or directory"),
            (self._file(b"#" * (MAX_SECRET + 1), "large"), "larger than 64 KiB"),
            ("a\0b", "null"),
        ]:
            self.assertRaisesRegex(ValueError, reason, read_secret, path)

    def test_pipe_of_a_shell_is_not_readable_by_others(self) -> None:
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        os.write(writing, b"x\n")
        os.close(writing)
        secret = read_secret(f"/dev/fd/{reading}")
        self.assertEqual((secret.text, secret.exposed), ("x\n", False))

    def test_token_in_a_file_that_all_users_can_read_is_a_warning(self) -> None:
        path = self._file("from-file\n", mode=0o644)
        loaded = gather({}, {"PICO_CONNECT__TOKEN_FILE": path}).load(AgentConfig)
        self.assertEqual(loaded.config.connect.token, "from-file")
        self.assertEqual(len(loaded.warnings), 1)
        self.assertIn(f"all users can read {path}", loaded.warnings[0])


class SourcesTests(SynchronousTestCase):
    def test_standby_without_access_rules_is_a_warning(self) -> None:
        for access, warnings in (("", 1), ("access: [{allow: everyone}]", 0), ("access: [{allow: 10.0.0.0/8}]", 0)):
            text = f"listeners: [{{endpoint_id: e, addr: '4000', standby: true, {access}}}]"
            loaded = Sources("agent.yaml", text, False, {}, {}).load(AgentConfig)
            self.assertEqual(sum("standby" in each for each in loaded.warnings), warnings, access)

    def test_bandwidth_that_looks_like_bits_is_an_error(self) -> None:
        setting = "tenant_defaults.max_bytes_per_second"
        self.assertEqual(
            gather({setting: "2MB"}, {}).load(ServerConfig).config.tenant_defaults.max_bytes_per_second, 2e6
        )
        for text in ("16Mb", "16mb", "16 Kib"):
            error = self.assertRaises(ConfigError, gather({setting: text}, {}).load, ServerConfig)
            self.assertIn("looks like bits", str(error))

    def test_program_is_detected_from_flags_and_variables(self) -> None:
        for flags, environment, program in [
            ({}, {}, SERVER),
            ({"connect.url": "x"}, {}, AGENT),
            ({"proxy.timeout": "x"}, {}, SERVER),
            ({}, {"PICO_CONNECT__URL": "x"}, AGENT),
            ({}, {"PICO_ENDPOINTS": "x"}, AGENT),
            ({}, {"PICO_SERVICE_HOST": "x", "CONNECT": "x"}, SERVER),
        ]:
            self.assertIs(gather(flags, environment).detect_program(), program)

    def test_file_takes_precedence_over_the_environment_in_detection(self) -> None:
        path = Path(self.mktemp())
        path.write_text("listeners: [e/4000]\n", encoding="utf-8")
        variables = {"PICO_PROXY__TIMEOUT": "1s", "PICO_UPSTREAM__BIND_ADDR": ":1"}
        self.assertIs(gather({"config.path": str(path)}, variables).detect_program(), AGENT)
        self.assertIs(gather({"config.path": str(path), "admin.bind_addr": ":2"}, {}).detect_program(), SERVER)

    def test_invalid_url_of_a_node_is_reported_with_the_other_faults(self) -> None:
        for url in ("ftp://localhost", "http://u:hunter2@h", "http://h#f"):
            with self.assertRaises(InvalidConfig) as caught:
                gather({"connect.url": url, "log.level": "x"}, {}).load(AgentConfig)
            self.assertEqual([f.source for f in caught.exception.faults], ["--log.level", "--connect.url"])
            self.assertNotIn("hunter2", str(caught.exception))

    def test_command_with_an_open_quote_is_refused_without_showing_it(self) -> None:
        with self.assertRaises(InvalidConfig) as caught:
            gather({"connect.token_command": "print 'hunter2"}, {}).load(AgentConfig)
        self.assertEqual(str(caught.exception), "--connect.token-command: no closing quotation; check the quotes")
