from __future__ import annotations

from collections.abc import Mapping

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.fields import variable_of
from pico.config.load import Loaded, load
from pico.config.secret_files import SecretFile
from pico.config.server import ServerConfig
from tests.unit.config.valid_values import yaml_of

PLAIN, FILE = "PICO_CONNECT__TOKEN", "PICO_CONNECT__TOKEN_FILE"

FILES = {
    "/good": SecretFile("from-file\n"),
    "/other": SecretFile("from-other"),
    "/windows": SecretFile("from-file\r\n"),
    "/empty": SecretFile(""),
    "/newline": SecretFile("\n"),
    "/shared": SecretFile("from-file", exposed=True),
    "/shared-empty": SecretFile("\n", exposed=True),
    "/two-lines": SecretFile("hunter2\nhunter2\n"),
    "/saved": SecretFile('\ufeff "from-file" \r\n'),
    "/blank": SecretFile(' ""\n'),
    "/quoted": SecretFile('"0123456789abcdef"'),
    "/binary": SecretFile("\udcff0123456789abcdef\n"),
    "/token.key": SecretFile("-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n"),
}


def read(path: str) -> SecretFile:
    if path not in FILES:
        raise ValueError("no such file or directory")
    return FILES[path]


def load_agent(
    yaml: str | None = None, environment: Mapping[str, str] | None = None, flags: Mapping[str, str] | None = None
) -> Loaded[AgentConfig]:
    return load(AgentConfig, yaml_text=yaml, yaml_source="f", environment=environment, flags=flags, read_secret=read)


class SecretTests(SynchronousTestCase):
    def test_every_source_can_name_a_file(self) -> None:
        for loaded, origin in [
            (load_agent("connect: {token_file: /good}"), "f:1"),
            (load_agent(environment={FILE: "/windows"}), FILE),
            (load_agent(flags={"connect.token_file": "/good"}), "--connect.token-file"),
        ]:
            self.assertEqual(loaded.config.connect.token, "from-file")
            self.assertEqual(loaded.origins["connect.token"], origin)
            self.assertIn(loaded.files["connect.token_file"], FILES)
            self.assertEqual(loaded.warnings, [])

    def test_token_is_read_without_what_was_saved_around_it(self) -> None:
        for environment in ({FILE: "/saved"}, {PLAIN: FILES["/saved"].text}):
            self.assertEqual(load_agent(environment=environment).config.connect.token, "from-file")

    def test_secret_key_is_kept_as_it_is_because_others_may_have_the_same(self) -> None:
        for path, secret in (("/saved", '\ufeff "from-file" '), ("/binary", FILES["/binary"].text)):
            loaded = load(ServerConfig, flags={"proxy.auth.hmac_secret_key_file": path}, read_secret=read)
            self.assertEqual((loaded.config.proxy.auth.hmac_secret_key, loaded.warnings), (secret, []))

    def test_key_without_content_is_a_fault(self) -> None:
        with self.assertRaisesRegex(InvalidConfig, "/blank: the secret has only spaces or quotes"):
            load(ServerConfig, flags={"proxy.auth.hmac_secret_key_file": "/blank"}, read_secret=read)
        for secret in ('"', "'", "'\"\"'", " “ ", "\ufeff"):
            with self.assertRaisesRegex(InvalidConfig, "the secret has only spaces or quotes"):
                load(ServerConfig, flags={"proxy.auth.hmac_secret_key": secret})

    def test_secret_of_a_cluster_is_text_and_quotes_around_it_are_a_warning(self) -> None:
        loaded = load(ServerConfig, flags={"cluster.secret_keys_file": "/quoted"}, read_secret=read)
        self.assertEqual(loaded.config.cluster.secret_keys, ('"0123456789abcdef"',))
        self.assertIn("cluster.secret_keys has quotes or a byte order mark", loaded.warnings[0])
        with self.assertRaisesRegex(InvalidConfig, "/binary: the secret must be text"):
            load(ServerConfig, flags={"cluster.secret_keys_file": "/binary"}, read_secret=read)

    def test_public_key_may_have_escaped_line_ends(self) -> None:
        pem = "-----BEGIN PUBLIC KEY-----\nMCow\n-----END PUBLIC KEY-----"
        given = '"{}"'.format(pem.replace("\n", "\\n"))
        loaded = load(ServerConfig, environment={"PICO_PROXY__AUTH__ECDSA_PUBLIC_KEY": given})
        self.assertEqual(loaded.config.proxy.auth.ecdsa_public_key, pem)

    def test_first_source_with_a_secret_decides(self) -> None:
        table: list[tuple[str | None, dict[str, str], dict[str, str], str]] = [
            ("connect: {token: y}", {FILE: "/good"}, {}, "from-file"),
            ("connect: {token_file: /other}", {PLAIN: "e"}, {}, "e"),
            ("connect: {token_file: /other}", {FILE: "/good"}, {}, "from-file"),
            (None, {FILE: "/good"}, {"connect.token": "f"}, "f"),
            (None, {PLAIN: "e"}, {"connect.token_file": "/good"}, "from-file"),
            ("connect: {token: y}", {FILE: "/newline"}, {}, "y"),
            ("connect: {token: y}", {FILE: "/empty"}, {}, "y"),
            ("connect: {token_file: /other}", {FILE: "/newline"}, {}, "from-other"),
            ("connect: {token: y}", {FILE: ""}, {}, "y"),
            ("connect: {token: y}", {PLAIN: "", FILE: "/good"}, {}, "from-file"),
            ("connect: {token: y}", {PLAIN: ""}, {}, ""),
            (None, {FILE: "/newline"}, {}, ""),
            (None, {FILE: "/good"}, {"auth.api_key": "f"}, "f"),
        ]
        for yaml, environment, flags, token in table:
            loaded = load_agent(yaml, environment, flags)
            self.assertEqual(loaded.config.connect.token, token, (yaml, environment, flags))

    def test_empty_file_of_a_key_that_protects_a_port_is_a_fault(self) -> None:
        for name in ("hmac_secret_key_file", "rsa_public_key_file"):
            with self.assertRaisesRegex(InvalidConfig, "/newline is empty"):
                load(ServerConfig, flags={f"upstream.auth.{name}": "/newline"}, read_secret=read)

    def test_empty_key_that_protects_a_port_is_a_fault_in_every_source(self) -> None:
        for name in ("hmac_secret_key", "ecdsa_public_key", "jwks.endpoint"):
            setting = f"proxy.auth.{name}"
            variable = variable_of(tuple(setting.split(".")))
            given, _ = yaml_of([(tuple(setting.split(".")), "file:///key")])
            expanded = given.replace("file:///key", "${EMPTY}")
            with self.assertRaisesRegex(InvalidConfig, "must not be empty"):
                load(ServerConfig, flags={setting: ""})
            with self.assertRaisesRegex(InvalidConfig, f"{variable}: must not be empty"):
                load(ServerConfig, environment={variable: ""}, yaml_text=given)
            with self.assertRaisesRegex(InvalidConfig, f"{setting}: must not be empty"):
                load(ServerConfig, environment={"EMPTY": ""}, yaml_text=expanded, expand_env=True)

    def test_variable_that_was_not_expanded_is_never_used_as_a_key(self) -> None:
        for setting in ("proxy.auth.hmac_secret_key", "cluster.secret_keys", "login.client_secret"):
            for text in ("${A_VARIABLE_WITH_A_NAME_AS_LONG_AS_A_KEY}", "$KEY", "{{ key }}", "$(cat key)", "'%KEY%'"):
                with self.assertRaisesRegex(InvalidConfig, "looks like a variable that was not expanded"):
                    load(ServerConfig, flags={setting: text})
        random = "k${9x!}Zq$A%B%{env.x}7w"
        loaded = load(ServerConfig, flags={"proxy.auth.hmac_secret_key": random})
        self.assertEqual(loaded.config.proxy.auth.hmac_secret_key, random)

    def test_empty_secret_never_opens_the_cluster(self) -> None:
        with self.assertRaisesRegex(InvalidConfig, "PICO_CLUSTER__SECRET_KEYS: must not be empty"):
            load(ServerConfig, environment={"PICO_CLUSTER__SECRET_KEYS": ""})

    def test_public_key_may_be_read_by_everyone(self) -> None:
        loaded = load(ServerConfig, flags={"proxy.auth.rsa_public_key_file": "/shared"}, read_secret=read)
        self.assertEqual((loaded.config.proxy.auth.rsa_public_key, loaded.warnings), ("from-file", []))

    def test_private_key_in_place_of_the_public_one_is_a_fault(self) -> None:
        with self.assertRaisesRegex(
            InvalidConfig, "^--proxy.auth.ecdsa-public-key-file: /token.key: this is a private k"
        ):
            load(ServerConfig, flags={"proxy.auth.ecdsa_public_key_file": "/token.key"}, read_secret=read)

    def test_overridden_file_is_not_read(self) -> None:
        self.assertEqual(load_agent("connect: {token_file: /missing}", {PLAIN: "e"}).config.connect.token, "e")

    def test_unusable_file_is_a_fault(self) -> None:
        table: list[tuple[str | None, dict[str, str], dict[str, str], str]] = [
            (
                "connect:\n  token: y\n  token_file: /good\n",
                {},
                {},
                "connect.token_file: set connect.token or connect.token_file, not both (f:3)",
            ),
            (None, {PLAIN: "e", FILE: "/good"}, {}, f"{FILE}: set connect.token or connect.token_file, not both"),
            (
                None,
                {},
                {"connect.token": "f", "connect.token_file": "/good"},
                "--connect.token-file: set connect.token or connect.token_file, not both",
            ),
            (
                "connect:\n  token_file: /missing\n",
                {},
                {},
                "connect.token_file: cannot read /missing: no such file or directory (f:2)",
            ),
            (None, {FILE: "/missing"}, {}, f"{FILE}: cannot read /missing: no such file or directory"),
            (
                None,
                {FILE: "/two-lines"},
                {},
                f"{FILE}: /two-lines: the value has several lines that do not form one token; keep only the token",
            ),
        ]
        for yaml, environment, flags, expected in table:
            with self.assertRaises(InvalidConfig) as caught:
                load_agent(yaml, environment, flags)
            self.assertEqual(str(caught.exception), expected)

    def test_file_is_a_fault_if_files_are_not_supported(self) -> None:
        with self.assertRaisesRegex(InvalidConfig, "files are not supported here"):
            load(AgentConfig, environment={FILE: "/good"})

    def test_file_that_all_users_can_read_is_a_warning(self) -> None:
        self.assertEqual(
            load_agent("connect:\n  token_file: /shared\n").warnings,
            ["f:2: all users can read /shared; run: chmod 600 /shared"],
        )
        self.assertEqual(
            load_agent(environment={FILE: "/shared-empty"}).warnings,
            [f"{FILE}: /shared-empty contains no token; save the token in that file"],
        )

    def test_secret_is_not_in_the_repr(self) -> None:
        self.assertNotIn("hunter2", repr(FILES["/two-lines"]))
