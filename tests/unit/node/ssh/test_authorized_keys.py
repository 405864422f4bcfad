from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.rsa import generate_private_key
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.trial.unittest import SynchronousTestCase

from pico.node.ssh.authorized_keys import AuthorizedKey, find_doubts, parse_keys
from pico.node.ssh.login import read_keys
from tests.unit.node.ssh.keys import ECDSA, ED25519

NEW_YEAR = datetime(2027, 1, 1, tzinfo=UTC).timestamp()


def key_of(line: str) -> AuthorizedKey:
    """Read a line that is valid."""
    keys, problems = parse_keys(line)
    if problems:
        raise AssertionError(problems)
    return keys[0]


def problem_of(line: str) -> str:
    """Read a line that is refused."""
    keys, problems = parse_keys(line)
    if keys:
        raise AssertionError(keys)
    return problems[0].removeprefix("line 1: ")


class KeyTests(SynchronousTestCase):
    def test_keys_are_read_with_their_comments(self) -> None:
        text = f"# keys of the shop\n\n{ED25519} ada@laptop at home\r\n \t{ECDSA}\n"
        keys, problems = parse_keys(text)
        self.assertEqual([key.comment for key in keys], ["ada@laptop at home", ""])
        self.assertEqual([key.blob[4:15] for key in keys], [b"ssh-ed25519", b"ecdsa-sha2-"])
        self.assertEqual(problems, [])

    def test_a_key_without_options_may_serve_every_endpoint_from_everywhere(self) -> None:
        key = key_of(ED25519)
        self.assertEqual((key.tenant, key.expires), ("", None))
        self.assertTrue(key.allows("shop", 80))
        self.assertTrue(key.accepts("203.0.113.9"))

    def test_a_damaged_line_does_not_affect_the_others(self) -> None:
        keys, problems = parse_keys(f"{ED25519[:-9]}\n{ED25519} ada\nssh-ed25519\n")
        self.assertEqual([key.comment for key in keys], ["ada"])
        self.assertEqual(
            problems,
            [
                "line 1: the key after ssh-ed25519 is damaged; copy the whole line of the .pub file",
                "line 3: the key after ssh-ed25519 is damaged; copy the whole line of the .pub file",
            ],
        )

    def test_key_cannot_log_in_if_an_earlier_line_hides_its_command(self) -> None:
        keys, problems = parse_keys(f'{ED25519}\n{ECDSA} grace\ncommand="password" {ED25519}\n')
        self.assertEqual([key.comment for key in keys], ["grace"])
        self.assertIn("line 3: an earlier line has the same key", problems[0])

    def test_a_type_must_be_that_of_the_key(self) -> None:
        self.assertIn("damaged", problem_of(ED25519.replace("ssh-ed25519", "ssh-rsa")))
        self.assertIn("must be one of ssh-ed25519", problem_of("ssh-dss AAAAB3NzaC1kc3M="))
        self.assertIn("must be one of ssh-ed25519", problem_of("ssh-ed25519-cert-v01@openssh.com AAAA"))
        self.assertIn("this is a private key", problem_of("-----BEGIN OPENSSH PRIVATE KEY-----"))

    def test_saved_files_are_read_like_the_original(self) -> None:
        putty = f'---- BEGIN SSH2 PUBLIC KEY ----\nComment: "j\xf6rg"\n{ED25519[12:]}\n---- END SSH2 PUBLIC KEY ----'
        path = Path(self.mktemp())
        for text in (f"\r\n{ED25519} j\xf6rg\r\n", putty):
            for encoding in ("utf-8", "utf-8-sig", "utf-16"):
                path.write_bytes(text.encode(encoding))
                keys, problems = read_keys(str(path))
                self.assertEqual((keys, keys[0].comment, problems), ([key_of(ED25519)], "j\xf6rg", []))

    def test_misplaced_restrictions_let_no_key_in(self) -> None:
        for text in (f'{ED25519} command="password"', f'permitlisten="a:80"\n{ED25519}', f'command="" {ED25519}'):
            self.assertEqual(parse_keys(text)[0], [], text)

    def test_short_rsa_keys_are_refused(self) -> None:
        key = generate_private_key(65537, 1024).public_key()
        short = key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        self.assertIn("must have at least 2048 bits", problem_of(short))


#: Options, and what they permit: an endpoint with its port.
PERMITLISTEN = [
    ('permitlisten="shop:80"', "shop", 80, True),
    ('permitlisten="shop:80"', "SHOP", 80, True),
    ('permitlisten="shop:80"', "shop", 443, False),
    ('permitlisten="shop:80"', "shop2", 80, False),
    ('permitlisten="shop:80"', "ashop", 80, False),
    ('permitlisten="shop-*:80"', "shop-1", 80, True),
    ('permitlisten="shop-*:80"', "shop", 80, False),
    ('permitlisten="shop-?:80"', "shop-1", 80, True),
    ('permitlisten="shop-?:80"', "shop-12", 80, False),
    ('permitlisten="shop.eu:80"', "shop-eu", 80, False),
    ('permitlisten="shop:*"', "shop", 5432, True),
    ('permitlisten="80"', "anything", 80, True),
    ('permitlisten="80"', "anything", 81, False),
    ('permitlisten="a:80",permitlisten="b:81"', "b", 81, True),
    ('permitlisten="a:80",permitlisten="b:81"', "b", 80, False),
    ('PermitListen="a:80"', "b", 80, False),
    # In sshd, both lines permit nothing. Here, a list of endpoints says what the key is for.
    ('restrict,permitlisten="a:80"', "a", 80, True),
    ('restrict,permitlisten="a:80"', "b", 80, False),
    ("restrict,port-forwarding", "b", 80, True),
    ("no-port-forwarding,port-forwarding", "b", 80, True),
    ("pty,no-pty,no-user-rc,X11-forwarding,no-agent-forwarding,no-touch-required", "b", 80, True),
    ('permitopen="a:1",environment="A=b",tunnel="0"', "b", 80, True),
]

#: Values of ``from``, and whether a client's address fits.
FROM = [
    ("203.0.113.9", "203.0.113.9", True),
    ("203.0.113.9", "203.0.113.99", False),
    ("203.0.113.*", "203.0.113.99", True),
    ("10.0.0.0/8,192.0.2.1", "10.1.2.3", True),
    ("10.0.0.0/8,192.0.2.1", "192.0.2.1", True),
    ("10.0.0.0/8,192.0.2.1", "192.0.2.2", False),
    ("10.0.0.0/8,!10.1.0.0/16", "10.2.0.1", True),
    ("10.0.0.0/8,!10.1.0.0/16", "10.1.0.1", False),
    ("!10.1.0.0/16", "10.2.0.1", False),
    ("2001:db8::/32", "2001:db8::1", True),
    ("2001:db8::/32", "10.1.2.3", False),
    ("laptop.example.com", "10.1.2.3", False),
    ("10.0.0.0/8", "", False),
]

#: Local time has no letter at its end.
EXPIRY = [
    ("20270101Z", NEW_YEAR),
    ("202701010000Z", NEW_YEAR),
    ("20270101000005z", NEW_YEAR + 5),
    ("20270101UTC", NEW_YEAR),
    ("202701011230", datetime(2027, 1, 1, 12, 30).timestamp()),
]

REFUSED = [
    ("restrict", "with restrict, the key can serve no endpoint"),
    ("port-forwarding,restrict", "with restrict, the key can serve no endpoint"),
    ('no-port-forwarding,permitlisten="a:80"', "with no-port-forwarding, the key can serve no endpoint"),
    ('command="uptime"', "command: this server runs no commands"),
    ("cert-authority", "the option 'cert-authority' is not supported"),
    ("verify-required", "the option 'verify-required' is not supported"),
    ('only-on-sundays="yes"', "may be there to restrict the key"),
    ("permitlisten", 'write permitlisten="VALUE"'),
    ('restrict="yes"', "the option restrict has no value"),
    ("permitlisten=a:80", "'permitlisten' is not valid"),
    ('permitlisten="a:80', "is not valid; write OPTION"),
    ('permitlisten="a:80" ,restrict', "',restrict' is not a supported type"),
    ("permitlisten='a:80'", "is in the wrong quotes"),
    ('permitlisten="a"', "permitlisten='a' is not valid"),
    ('permitlisten="a:0"', "permitlisten='a:0' is not valid"),
    ('permitlisten="a:65536"', "permitlisten='a:65536' is not valid"),
    ('permitlisten=":80"', "permitlisten=':80' is not valid"),
    ('from="10.1.2.3/8"', "from: 10.1.2.3/8 has host bits set"),
    ('expiry-time="2027-01-01"', "expiry-time='2027-01-01' is not valid"),
    ('expiry-time="20270231"', "expiry-time='20270231' is not valid"),
    ('expiry-time=""', "expiry-time='' is not valid"),
    ('tenant="a/b"', "not a valid tenant"),
    ('tenant="a",tenant="b"', "a key has only one tenant"),
    ("restrict,", "is not valid; write OPTION"),
]


class DoubtTests(SynchronousTestCase):
    def doubts(self, *options):
        keys, problems = parse_keys("\n".join(f"{each} {ED25519}".strip() for each in options))
        self.assertEqual(problems, [])
        return list(find_doubts(keys))

    def test_connect_takes_a_list(self):
        for value, names in (
            ("acme/db,globex/db", ["acme/db", "globex/db"]),
            ("acme/db, api", ["acme/db", "api"]),
            ("A, Inc/db", ["A, Inc/db"]),
        ):
            self.assertEqual([each.name for each in key_of(f'connect="{value}" {ED25519}').connects], names)

    def test_connect_that_probably_matches_nothing_gets_a_warning(self):
        for value, text in (("db.acme", '"acme/db"'), ("acme/db:5432", "has a port"), ("*/db", "is not a pattern")):
            (doubt,) = self.doubts(f'connect="{value}"')
            self.assertRegex(doubt, f"^line 1: connect: .*{text}")
        self.assertEqual(self.doubts('connect="acme/db.eu,acme/*,db"'), [])

    def test_line_that_an_earlier_line_hides_gets_a_warning(self):
        for first in ('connect="acme/db"', 'from="10.*"', 'expiry-time="20400101"'):
            second = 'from="10.*",expiry-time="20300101",connect="globex/db"'
            (doubt,) = self.doubts(first, second)
            self.assertIn("line 2: has no effect, because line 1 has the same key", doubt)
        for first in ('from="10.*"', 'expiry-time="20300101"', 'connect="globex/db"'):
            self.assertEqual(self.doubts(first, 'connect="globex/db"'), [])


class OptionTests(SynchronousTestCase):
    def test_permitlisten_names_the_endpoints_and_ports(self) -> None:
        for options, endpoint, port, expected in PERMITLISTEN:
            with self.subTest(options=options, endpoint=endpoint, port=port):
                self.assertEqual(key_of(f"{options} {ED25519}").allows(endpoint, port), expected)

    def test_from_names_the_addresses(self) -> None:
        for value, address, expected in FROM:
            with self.subTest(value=value, address=address):
                self.assertEqual(key_of(f'from="{value}" {ED25519}').accepts(address), expected)

    def test_expiry_time_may_be_utc_or_local(self) -> None:
        for value, expected in EXPIRY:
            with self.subTest(value=value):
                self.assertEqual(key_of(f'expiry-time="{value}" {ED25519}').expires, expected)

    def test_the_first_of_several_expiry_times_counts(self) -> None:
        key = key_of(f'expiry-time="20280101Z",expiry-time="20270101Z" {ED25519}')
        self.assertEqual(key.expires, NEW_YEAR)

    def test_tenant_names_the_owner_of_the_endpoints(self) -> None:
        self.assertEqual(key_of(f'tenant="acme" {ED25519}').tenant, "acme")

    def test_quotes_in_a_value_follow_a_backslash(self) -> None:
        self.assertEqual(key_of(f'tenant="a\\"b, \\c" {ED25519}').tenant, 'a"b, \\c')

    def test_a_line_with_an_option_that_may_restrict_the_key_is_refused(self) -> None:
        for options, expected in REFUSED:
            with self.subTest(options=options):
                self.assertIn(expected, problem_of(f"{options} {ED25519}"))
