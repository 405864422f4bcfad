from __future__ import annotations

from textwrap import indent

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.fields import leaves
from pico.config.listener import ListenerConfig, parse_listener
from pico.config.load import load
from pico.config.secret_files import SecretFile
from pico.config.server import ServerConfig
from pico.config.tenants import Tenant


class LoadTests(SynchronousTestCase):
    def _faults(self, text: str) -> list[str]:
        with self.assertRaises(InvalidConfig) as caught:
            load(AgentConfig, yaml_text=text, yaml_source="f.yaml")
        return [str(fault) for fault in caught.exception.faults]

    def test_empty_file_and_empty_sections_mean_defaults(self) -> None:
        for text in ("", "# nothing\n", "proxy:\nlog:\n  level:\n"):
            self.assertEqual(load(ServerConfig, yaml_text=text, yaml_source="f").config, ServerConfig())

    def test_listeners_are_sections_with_their_own_keys(self) -> None:
        text = "listeners:\n- endpoint_id: e\n  addr: 4000\n  http_client: {max_idle_conns: 5}\n"
        config = load(AgentConfig, yaml_text=text, yaml_source="f").config
        self.assertEqual(config.listeners[0].http_client.max_idle_conns, 5)
        self.assertEqual(config.listeners[0].timeout, 10)
        faults = self._faults("listeners:\n- endpoint: e\n- addr: x\n- 5\n")
        self.assertIn("listeners[0].endpoint: unknown key; did you mean endpoint_id? (f.yaml:2)", faults)
        self.assertIn("listeners[1]: missing endpoint_id (f.yaml:3)", faults)

    def test_endpoint_with_a_typographic_dash_is_a_warning(self) -> None:
        loaded = load(AgentConfig, yaml_text="listeners: [my\u2013app/4000, my-app/4000]", yaml_source="f")
        self.assertEqual(len(loaded.warnings), 1)
        self.assertIn("f:1: the endpoint 'my\u2013app' has a dash", loaded.warnings[0])
        (warning,) = load(ListenerConfig, flags={"endpoint_id": "my\u2013app", "addr": "4000"}).warnings
        self.assertIn("did you mean my-app?", warning)

    def test_protocol_of_a_listener_may_be_in_its_address(self) -> None:
        text = (
            "listeners:\n- {endpoint_id: a, addr: 5432, protocol: tcp}\n- {endpoint_id: b, addr: 'tcp://db:5432'}\n"
            "- c/tcp://db:5432\n- {endpoint_id: d, addr: 'https://web'}\n- {endpoint_id: e, addr: 'udp://[::1]:53'}\n"
        )
        listeners = load(AgentConfig, yaml_text=text, yaml_source="f").config.listeners
        self.assertEqual([each.protocol for each in listeners], ["tcp", "tcp", "tcp", "http", "udp"])

    def test_tenants_are_sections_under_either_name_with_keys_from_files(self) -> None:
        text = "tenants:\n- id: acme\n  auth: {hmac_secret_key_file: /key, issuer: x}\n- id: other corp\n"
        for yaml in (text, "upstream:\n" + indent(text, "  ")):
            loaded = load(
                ServerConfig, yaml_text=yaml, yaml_source="f", read_secret=lambda path: SecretFile(f"content of {path}")
            )
            acme, other = loaded.config.tenants
            self.assertEqual((acme.id, acme.auth.hmac_secret_key, acme.auth.issuer), ("acme", "content of /key", "x"))
            self.assertEqual(other, Tenant(id="other corp"))
            self.assertEqual(loaded.files, {"tenants[0].auth.hmac_secret_key_file": "/key"})

    def test_key_of_a_tenant_is_checked(self) -> None:
        def check(text: str) -> None:
            raise ValueError(f"{text} is no key")

        checks = {"tenants.auth.rsa_public_key": check}
        text = "tenants:\n- id: acme\n  auth: {rsa_public_key: x}\n"
        with self.assertRaisesRegex(InvalidConfig, r"^tenants\[0\]\.auth\.rsa_public_key: x is no key \(f:3\)$"):
            load(ServerConfig, yaml_text=text, yaml_source="f", checks=checks)

    def test_short_form_of_a_listener_is_split_at_the_first_slash(self) -> None:
        listener = parse_listener("my-endpoint/http://localhost:4000/a/b")
        self.assertEqual((listener.endpoint_id, listener.addr), ("my-endpoint", "http://localhost:4000/a/b"))
        for text in ("", "e", "/4000", "e/", "e/nonsense", "e\x07/4000", "e" * 256 + "/4000"):
            with self.assertRaises(ValueError, msg=text):
                parse_listener(text)


class TreeTests(SynchronousTestCase):
    def test_paths_in_a_file_are_relative_to_its_directory(self) -> None:
        text = """
            state_dir: state
            proxy: {tls: {cert: [a.pem, /b.pem], key: a.key}}
            cluster: {secret_keys_file: secret}
            tenants: [{id: t, auth: {hmac_secret_key_file: tenant}}]
        """
        read: list[str] = []

        def read_secret(path: str) -> SecretFile:
            read.append(path)
            return SecretFile("x" * 32)

        for source, above in (("/etc/pico/pico.yaml", "/etc/pico/"), ("pico.yaml", "")):
            config = load(ServerConfig, yaml_text=text, yaml_source=source, read_secret=read_secret).config
            self.assertEqual(config.state_dir, f"{above}state")
            self.assertEqual(
                (config.proxy.tls.cert, config.proxy.tls.key), ((f"{above}a.pem", "/b.pem"), (f"{above}a.key",))
            )
            self.assertEqual(sorted(read), [f"{above}secret", f"{above}tenant"])
            read.clear()
        flags = {"cluster.secret_keys_file": "secret"}
        load(ServerConfig, yaml_text="", yaml_source="/etc/pico/pico.yaml", flags=flags, read_secret=read_secret)
        self.assertEqual(read, ["secret"])

    def test_state_directory_is_that_of_the_service_or_the_user_unless_it_is_set(self) -> None:
        service, user = {"STATE_DIRECTORY": "/var/lib/pico:/var/lib/other"}, {"HOME": "/home/me"}
        for environment, text, expected in (
            ({}, "", ""),
            (user, "", "/home/me/.local/state/pico"),
            ({"HOME": "/root"}, "", "/var/lib/pico"),
            ({**user, "XDG_STATE_HOME": "/state/"}, "", "/state/pico"),
            ({**user, **service}, "", "/var/lib/pico"),
            (service, "state_dir: /mine", "/mine"),
        ):
            loaded = load(ServerConfig, yaml_text=text, yaml_source="f", environment=environment)
            self.assertEqual(loaded.config.state_dir, expected)
        self.assertEqual(load(AgentConfig, environment=user).config, AgentConfig())

    def test_variables_may_have_the_line_ends_of_windows(self) -> None:
        variables = {"AUDIENCE": "a", "HMAC_SECRET_KEY": "b", "ALLOW_UNSCOPED_TOKENS": "true"}
        environment = {f"PICO_PROXY__AUTH__{name}": f"{text}\r" for name, text in variables.items()}
        auth = load(ServerConfig, environment=environment).config.proxy.auth
        self.assertEqual((auth.audience, auth.hmac_secret_key, auth.allow_unscoped_tokens), ("a", "b\r", True))

    def test_every_setting_has_a_help_text_and_unique_names(self) -> None:
        for tree in (ServerConfig, AgentConfig):
            found = list(leaves(tree))
            self.assertTrue(all(leaf.setting.help.endswith((".", ")")) for leaf in found))
            self.assertEqual(len({leaf.flag for leaf in found}), len(found))
            self.assertEqual(len({leaf.variable for leaf in found}), len(found))
