from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.access import simple_rules
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.listener import ListenerConfig
from pico.config.load import load
from pico.config.secret_files import SecretFile
from pico.config.server import ServerConfig
from pico.config.show import show_yaml

START = "listeners:\n- endpoint_id: shop\n  addr: 3000\n  access:"


def listener(access: str) -> ListenerConfig:
    loaded = load(
        AgentConfig, yaml_text=START + access, yaml_source="a.yaml", read_secret=lambda path: SecretFile("otter\n")
    )
    return loaded.config.listeners[0]


class AccessRuleTests(SynchronousTestCase):
    def test_rules_have_their_line(self) -> None:
        rules = listener(
            "\n  - allow: everyone\n    path: /health\n  - deny: [10.0.0.1]\n  - password_file: secret"
        ).access
        self.assertEqual([rule.origin for rule in rules], ["a.yaml:5", "a.yaml:7", "a.yaml:8"])
        self.assertEqual((rules[0].allow, rules[0].path, rules[1].deny), (("everyone",), ("/health",), ("10.0.0.1",)))
        self.assertEqual(rules[2].password, "otter")

    def test_password_file_with_quotes_or_a_comment_gets_a_warning(self) -> None:
        for text, warning in (
            ('"Open sesame" \r\n', "the quotes are part of the password"),
            ("# paste here\n", "looks like a comment"),
            ('#1 is "Ada"\n', ""),
        ):
            yaml = START + " [{password_file: secret}]"
            loaded = load(AgentConfig, yaml_text=yaml, read_secret=lambda path, text=text: SecretFile(text))
            self.assertEqual([warning in each for each in loaded.warnings], [True] if warning else [], text)
            self.assertNotIn("sesame", "".join(loaded.warnings))

    def test_rule_that_would_be_ignored_or_misread_refuses_the_start(self) -> None:
        cases = [
            ("", "access: must not be empty; add a rule, or remove the setting (a.yaml:4)"),
            (" []", "must not be empty"),
            (" everyone", "access: must be a list of sections"),
            (" [everyone]", "access[0]: must be a section with keys and values"),
            (" [{alow: everyone}]", "access[0].alow: unknown key; did you mean allow?"),
            (" [{xyz: 1}]", "access[0].xyz: unknown key"),
            (" [{webhook: stripe}]", "webhook needs a secret"),
            (" [{webhook: standard, secret: wh}]", "secret: must be base64"),
            (" [{ask: maybe}]", "'maybe' is not a boolean"),
            (" [{path: /x}]", "must have one of allow, deny,"),
            (' [{password: ""}]', "which is not empty"),
            (" [{allow: everyone, password: otter}]", "allow and password need rules of their own"),
            (" [{allow: [everyone, 10.0.0.1]}]", "allow: everyone includes all others"),
            (" [{deny: 10.0.0.1, address: 10.0.0.2}]", "either in deny or in address, not in both"),
            (
                " [{allow: friends}]",
                "'friends' is not an IP address or a network such as 10.0.0.0/8; may also be everyone",
            ),
            (" [{allow: everyone, path: static}]", "'static' is not a path such as /health"),
            (' [{allow: everyone, path: "/*.css"}]', "'/*.css' is not a path"),
            (" [{allow: everyone, path: /a/../b}]", "'/a/../b' is not a path"),
            (" [{login: [ada]}]", "'ada' is not an account such as ada@example.com"),
            (" [{login: a@evil@example.org}]", "'a@evil@example.org' is not an account"),
            (' [{login: "*ada@example.org"}]', "is not an account"),
            (" [{webhook: strip}]", "'strip' is not valid; must be github, shopify,"),
            (" [{check: localhost}]", "'localhost' is not a URL such as http://localhost:9091"),
            (" [{password: otter, secret: x}]", "secret is only for webhook"),
            (" [{allow: everyone, path: }]", "path: must not be empty"),
            (' [{deny: everyone, path: [/a, ""]}]', "path: must not be empty"),
            (' [{allow: everyone, method: ","}]', "method: must not be empty"),
            (" [{allow: everyone, address: []}]", "address: must not be empty"),
            (' [{deny: everyone, method: "*"}]', "to match every method, remove the key"),
            (" [{deny: everyone, method: ANY}]", "to match every method, remove the key"),
            (" [{deny: everyone, method: POST|DELETE}]", "or a list such as [POST, DELETE]"),
            (" [{deny: everyone, method: DELET}]", "did you mean DELETE?"),
            (" [{deny: everyone, path: /admin /private}]", "as a list: [/admin, /private]"),
            (" [{deny: everyone, path: /admin;/private}]", "as a list: [/admin, /private]"),
            (' [{deny: everyone, path: "/users/:id"}]', "write /users/* for everything below"),
            (' [{deny: everyone, path: "/users/{id}"}]', "write /users/* for everything below"),
            (" [{deny: everyone, path: //admin}]", "is not a normalized path"),
            (' [{password: "${SHOP_PASSWORD}"}]', "start with --config.expand-env"),
            (' [{password: "{env.PASSWORD}"}]', "start with --config.expand-env"),
            (" [{password: $env:Password}]", "start with --config.expand-env"),
            (" [{webhook: github, secret: $GITHUB_SECRET}]", "the secret looks like a variable"),
            (' [{webhook: stripe, secret: [otter, "whsec_${SECRET}"]}]', "the secret looks like a variable"),
            (" [{deny: everyone, path: /app/$ADMIN/*}]", "write /app/* for everything below"),
            (" [{deny: everyone, path: /%ADMIN%/*}]", "has a placeholder"),
            (" [{password: $2a$14$Zkx19XLiW6VYouLHR5NmfOFU0z2GTNmpkT}]", "only a bare Argon2id hash"),
            (' [{password: "one\\ntwo"}]', "has several lines"),
            (" [{password: !!binary R3L832U=}]", "save the file as UTF-8"),
            (" [{password: $argon2id$v=19$x}]", "password: the hash must be complete"),
        ]
        for text, problem in cases:
            error = self.assertRaises(InvalidConfig, listener, text)
            self.assertIn(problem, str(error))
            self.assertIn("(a.yaml:4)", str(error))

    def test_paths_that_only_resemble_variables_are_accepted(self) -> None:
        paths = ("/odata/$metadata", "/caf%C3%A9", "/%E2%82%AC", "/%24RECYCLE.BIN/*")
        self.assertEqual(listener(f" [{{deny: everyone, path: [{', '.join(paths)}]}}]").access[0].path, paths)

    def test_flag_or_variable_cannot_discard_the_rules_in_the_file(self) -> None:
        file = {"yaml_text": f"{START} [{{deny: everyone}}]", "yaml_source": "a.yaml"}
        for source in ({"flags": {"listeners": "shop/4000"}}, {"environment": {"PICO_LISTENERS": "a/1,Shop/3000"}}):
            error = self.assertRaises(InvalidConfig, load, AgentConfig, **file, **source)
            self.assertIn("would be exposed without its access rules in a.yaml:4", str(error))
        (other,) = load(AgentConfig, **file, flags={"listeners": "blog/4000"}).config.listeners
        self.assertEqual(other.endpoint_id, "blog")

    def test_rules_are_shown_without_passwords(self) -> None:
        text = START + "\n  - password: otter\n    path: /x"
        shown = show_yaml(load(AgentConfig, yaml_text=text, yaml_source="a.yaml"))
        self.assertNotIn("otter", shown)
        self.assertIn("/x", shown)
        self.assertIn("# a.yaml:6", shown)

    def test_simple_rules_let_some_in_and_ask_others(self) -> None:
        rules = simple_rules("10.0.0.0/8, 192.0.2.1", "otter", origin="--")
        self.assertEqual([rule.origin for rule in rules], ["--allow", "--password"])
        self.assertEqual(rules[0].allow, ("10.0.0.0/8", "192.0.2.1"))
        self.assertEqual(simple_rules(), ())

    def test_flags_and_arguments_are_as_strict_as_a_file(self) -> None:
        for given in (
            {"allow": "friends"},
            {"allow": ","},
            {"login": " , "},
            {"password": "${SHOP_PASSWORD}"},
            {"allow": "everyone", "password": "otter"},
        ):
            self.assertRaises(ValueError, simple_rules, **given)

    def test_rules_of_a_node_have_the_names_of_endpoints(self) -> None:
        text = 'access:\n  "*-internal":\n    - allow: 10.0.0.0/8\n  shop: [{deny: everyone}]'
        loaded = load(ServerConfig, yaml_text=text, yaml_source="p.yaml")
        found = [(each.endpoint_id, each.rules[0].origin) for each in loaded.config.access]
        self.assertEqual(found, [("*-internal", "p.yaml:3"), ("shop", "p.yaml:4")])
        # What is shown is a valid file again.
        again = load(ServerConfig, yaml_text=show_yaml(loaded), yaml_source="p.yaml").config.access
        self.assertEqual([each.endpoint_id for each in again], ["*-internal", "shop"])
        for wrong, problem in (
            ("access:\n# shop: [{deny: everyone}]", "access: must not be empty"),
            ("tenants:\n- id: a\n  access:", "tenants[0].access: must not be empty"),
            ("access: {shop: []}", "access[0].rules: must not be empty"),
            ("access: {shop: everyone}", "access[0].rules: must be a list of sections"),
            ("access: [{allow: everyone}]", "indent access under its listener"),
        ):
            error = self.assertRaises(InvalidConfig, load, ServerConfig, yaml_text=wrong, yaml_source="p.yaml")
            self.assertIn(problem, str(error))
