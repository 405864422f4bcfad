from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.access import AccessRule
from pico.errors import ConfigError
from pico.node.ssh.arguments import Arguments, parse_arguments


class ArgumentsTests(SynchronousTestCase):
    def test_arguments_are_flags_of_an_agent(self) -> None:
        for text, wishes in (
            ("", Arguments()),
            ("password", Arguments(password=True)),
            ("--password", Arguments(password=True)),
            ("ask", Arguments(ask=True)),
            ("tcp --allow 192.0.2.0/24", Arguments("tcp", allow="192.0.2.0/24")),
            ("http allow=192.0.2.1 --allow 192.0.2.2", Arguments(allow="192.0.2.1,192.0.2.2")),
            (
                "--login '*@example.com' --rewrite-host",
                Arguments(login="*@example.com", settings={"rewrite_host": "true"}),
            ),
        ):
            self.assertEqual(parse_arguments(text), wishes, text)

    def test_other_arguments_are_refused(self) -> None:
        for text, reason in (
            ("bash", "this server runs no commands"),
            ("--tls.cert /etc/passwd", "is not known here"),
            ("--password-file x", "is not known here"),
            ("http --alow 192.0.2.1", r"'--alow' is not known here; did you mean --allow\?$"),
            ("htpp", r"no commands such as 'htpp'; .*; did you mean http\?$"),
            ("--allow", "--allow needs a value"),
            ("'", "a quotation mark is missing"),
            ("a" * 5000, "too long"),
        ):
            with self.assertRaisesRegex(ConfigError, reason):
                parse_arguments(text)

    def test_arguments_become_the_settings_of_an_endpoint(self) -> None:
        listener = parse_arguments("password --allow 192.0.2.1 --host-header localhost").listener("e", "quiet-otter")
        self.assertEqual((listener.endpoint_id, listener.protocol, listener.host_header), ("e", "http", "localhost"))
        self.assertEqual(
            listener.access,
            (
                AccessRule(allow=("192.0.2.1",), origin="--allow"),
                AccessRule(password="quiet-otter", origin="--password"),
            ),
        )

    def test_owner_decides_after_a_password(self) -> None:
        listener = parse_arguments("ask --password").listener("e", "quiet-otter")
        self.assertEqual(listener.access, (AccessRule(password="quiet-otter", ask=True, origin="--password"),))

    def test_wrong_values_are_refused(self) -> None:
        for text in ("--allow nowhere", "--host-header a/b", "--limits.requests many"):
            with self.assertRaises(ConfigError, msg=text):
                parse_arguments(text).listener("e", "")

    def test_protection_that_is_not_understood_is_refused_without_repeating_secrets(self) -> None:
        for text in (
            *("password=hunter2", "password hunter2", "password=false", "password=", "PASSWORD", "ask=1"),
            *("--allow=", "--login=", "--allow 192.0.2.1 --allow=", "--host-header --password"),
            *("tcp password", "tcp ask", "tcp --login ada@example.com", "password tcp"),
            *("--headers.request.set hunter2", "--headers.request.set a:b --headers.request.set c:hunter2"),
        ):
            with self.assertRaises(ConfigError, msg=text) as caught:
                parse_arguments(text)
            self.assertNotIn("hunter2", str(caught.exception))
