from __future__ import annotations

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import parse_service_of
from pico.config.fields import Leaf, Setting, format_default, format_value, parse_value
from pico.config.forward import ForwardedPort, parse_forward
from pico.config.kinds import Kind
from pico.config.listener import parse_listener
from pico.config.proxy import ClientPort, parse_client_port
from tests.unit.config.valid_values import SAMPLES

#: Kinds of lists whose items have a short form.
SHORT_FORMS = {
    Kind.LISTENERS: parse_listener,
    Kind.CLIENT_PORTS: parse_client_port,
    Kind.FORWARDS: parse_forward,
}


def leaf_of(kind: Kind, least: float = 0, default: object = None, most: float = inf) -> Leaf:
    short_form = SHORT_FORMS.get(kind)
    setting = Setting(kind=kind, help="Something.", least=least, most=most, short_form=short_form)
    return Leaf(("a", "b"), setting, default)


class ParseTests(SynchronousTestCase):
    def test_unambiguous_spellings_are_accepted(self) -> None:
        for kind, text, value in [
            (Kind.BOOL, "Yes", True),
            (Kind.BOOL, "off", False),
            (Kind.LEVEL, "WARNING", "warn"),
            (Kind.TOKEN, "# shop\na.b\nb.c", "a.bb.c"),
        ]:
            self.assertEqual(kind.parse(text), value)
        self.assertEqual(parse_service_of("http", "8080/"), parse_service_of("http", "8080"))
        self.assertEqual(parse_service_of("http", "db:8080/"), parse_service_of("http", "db:8080"))

    def test_valid_values(self) -> None:
        for kind, text, value in [
            (Kind.BOOL, "true", True),
            (Kind.BOOL, "False", False),
            (Kind.COUNT, " 5 ", 5),
            (Kind.COUNT, "2147483647", 2**31 - 1),
            (Kind.DURATION, "1m30s", 90.0),
            (Kind.SIZE, "64KiB", 65536),
            (Kind.FACTOR, " 2 ", 2.0),
            (Kind.FACTOR, ".5", 0.5),
            (
                Kind.SEEDS,
                "one, two.example:1, bücher.example, 10.0.0.1, 10.0.0.1:1, ::1, [::1], [::1]:1",
                ("one", "two.example:1", "xn--bcher-kva.example", "10.0.0.1", "10.0.0.1:1", "::1", "[::1]", "[::1]:1"),
            ),
            (Kind.SECRETS, "a, b\nc\n", ("a", "b", "c")),
            (Kind.SECRETS, "", ()),
            (Kind.LEVEL, "warn", "warn"),
            (Kind.LEVEL, "WARN", "warn"),
            (Kind.FORMAT, "json", "json"),
            (Kind.PROTOCOL, "http", "http"),
            (Kind.ADDRESS, "[::]:0", "[::]:0"),
            (Kind.ADVERTISE, "", ""),
            (Kind.ADVERTISE, "[2001:db8::1]:8000", "[2001:db8::1]:8000"),
            (Kind.NAME, "pico-1_a.b~c", "pico-1_a.b~c"),
            (Kind.HEADER, "a b", "a b"),
            (Kind.WORDS, " a, b ,,c", ("a", "b", "c")),
            (Kind.WORDS, "", ()),
            (
                Kind.NETWORKS,
                "10.0.0.1, 10.0.0.0/8, ::1, [::1], [fd00::]/8",
                (
                    "10.0.0.1",
                    "10.0.0.0/8",
                    "::1",
                    "::1",
                    "fd00::/8",
                ),
            ),
            (
                Kind.DOMAINS,
                "*.Example.com., *.localhost, *, *=rest, App.bücher.example = my-endpoint, *.x.example=x",
                (
                    "*.example.com",
                    "*.localhost",
                    "*",
                    "*=rest",
                    "app.xn--bcher-kva.example=my-endpoint",
                    "*.x.example=x",
                ),
            ),
            (Kind.TENANT, "acme: eu", "acme: eu"),
            (
                Kind.CLIENT_PORTS,
                "5432/db,[::1]:1-2",
                (ClientPort(port="5432", endpoint_id="db"), ClientPort(port="1-2", host="::1")),
            ),
            (Kind.TEXT, " as it is ", " as it is "),
            (Kind.SEEDS, '["a", b:1, [::1]:2]', ("a", "b:1", "[::1]:2")),
            (Kind.SEEDS, "[::1]:1,[::2]", ("[::1]:1", "[::2]")),
            (Kind.WORDS, "['a','b']", ("a", "b")),
            (Kind.URLS, "[http://a:1, http://b:2]", ("http://a:1", "http://b:2")),
            (Kind.ADVERTISE, ":8000", ":8000"),
            (Kind.ENDPOINT, "my-endpoint ", "my-endpoint"),
            (Kind.FORWARDS, "5432 / my-postgres", (ForwardedPort(addr="5432", endpoint_id="my-postgres"),)),
        ]:
            self.assertEqual(parse_value(leaf_of(kind), text), value, (kind, text))

    def test_invalid_values(self) -> None:
        for kind, text, problem in [
            (Kind.BOOL, "maybe", "'maybe' is not a boolean"),
            (Kind.COUNT, "1.5", "'1.5' is not a whole number"),
            (Kind.COUNT, "-1", "'-1' is too small; must be at least 0"),
            (Kind.COUNT, "", "'' is not a whole number"),
            (Kind.COUNT, "٣", "'٣' is not a whole number"),
            (Kind.COUNT, "2147483648", "must be at most 2147483647"),
            (Kind.COUNT, "9" * 9999, "must be at most 2147483647"),
            (Kind.FACTOR, "1,5", "'1,5' is not a number"),
            (Kind.FACTOR, "-1", "'-1' is not a number"),
            (Kind.FACTOR, "1e3", "is not a number"),
            (Kind.FACTOR, "nan", "is not a number"),
            (Kind.SEEDS, ":8003", "needs a host and a valid port"),
            (Kind.SEEDS, "host:0", "needs a host and a valid port"),
            (Kind.SEEDS, "host:x", "a number from 0 to 65535"),
            (Kind.SEEDS, "a b", "'a b': separate hosts by commas, as in a,b"),
            (Kind.SEEDS, "::1:8003:x", "IPv6 address in brackets"),
            (Kind.SECRETS, "a " * 17, "17 secrets are too many; must be at most 16"),
            (Kind.LEVEL, "warm", "did you mean warn?"),
            (Kind.DOMAIN, "203.0.113.7", "such as 203-0-113-7.sslip.io"),
            (Kind.TOKEN, "a.b.c\nd.e.f", "several lines that do not form one token"),
            (Kind.FORMAT, "xml", "'xml' is not valid; must be text or json"),
            (Kind.PROTOCOL, "ftp", "'ftp' is not valid; must be http, tcp, tls or udp; did you mean tcp?"),
            (Kind.PROTOCOL, "htp", "did you mean http?"),
            (Kind.ADDRESS, "8000", "'8000' has no port; did you mean :8000?"),
            (Kind.ADDRESS, "99999", "the port must be a number from 0 to 65535"),
            (Kind.SERVICE, "localhost", "'localhost' has no port; write host:port, such as localhost:4000"),
            (Kind.ADDRESS, "[::1]", "'[::1]' has no port"),
            (Kind.ADDRESS, "::1", "[::1]:8000"),
            (Kind.ADDRESS, "::1:8000", "in brackets"),
            (Kind.ADDRESS, "1.2.3.4.5:1", "'1.2.3.4.5' is not a hostname"),
            (Kind.ADDRESS, "256.1.1.1:1", "'256.1.1.1' is not a hostname"),
            (Kind.ADDRESS, "[1.2.3.4]:1", "is not an IPv6 address"),
            (Kind.ADDRESS, "[::g]:1", "is not an IPv6 address"),
            (Kind.ADDRESS, ":٣", "a number from 0 to 65535"),
            (Kind.ADVERTISE, "host:0", "needs a port"),
            (Kind.ADVERTISE, "host", "has no port"),
            (Kind.NAME, "a b", "letters, digits and"),
            (Kind.NAME, "a\r\nx-evil: 1", "letters, digits and"),
            (Kind.NAME, "a" * 256, "at most 255"),
            (Kind.HEADER, "a\nb", "visible ASCII"),
            (Kind.HEADER, " a", "without surrounding spaces"),
            (Kind.TOKEN, "ü", "visible ASCII"),
            (Kind.TOKEN, "Bearer hunter2", "the token alone"),
            (Kind.HOST, "a b", "is not a hostname"),
            (Kind.HOST, "http://a", "the port must be a number"),
            (Kind.PROXY, "socks5://a:1", "the URL of the proxy is invalid"),
            (Kind.PROXY, "http://me:hunter2@", "the URL of the proxy is invalid"),
            (Kind.UPDATE_KEYS, "-----BEGIN OPENSSH PRIVATE KEY-----\nhunter2", "must be the line in the .pub file"),
            (Kind.HOURS, "2:00-02:00", "is not a part of the day"),
            (Kind.HOURS, "22-24", "is not a part of the day"),
            (Kind.PUBLIC_KEY_HASHES, "a" * 64, "is not the hash of a public key; must be sha256//"),
            (Kind.PUBLIC_KEY, "-----BEGIN EC PRIVATE KEY-----\nhunter2", "this is a private key; use the public one"),
            (Kind.NETWORKS, "10.0.0.0/8,x", "'x' is not an IP address or a network"),
            (Kind.NETWORKS, "[10.0.0.1]", "not an IP address or a network"),
            (Kind.NETWORKS, "10.0.0.0/33", "not an IP address or a network"),
            (Kind.DOMAINS, "app.example.com", "write app.example.com=ENDPOINT, or *.app.example.com"),
            (Kind.DOMAINS, "*.com:80", "'*.com:80' is not a domain; write app.example.com or *.example.com"),
            (Kind.DOMAINS, "localhost=e", "'localhost' is not a domain"),
            (Kind.DOMAINS, "10.0.0.1=e", "'10.0.0.1' is not a domain"),
            (Kind.DOMAINS, "a.*.example=e", "'a.*.example' is not a domain"),
            (Kind.DOMAINS, "a.example=", "is not a valid endpoint name"),
            (Kind.TENANT, "ü" * 128, "at most 255 bytes of printable text"),
            (Kind.TENANT, "a" * 256, "at most 255"),
            (Kind.ENDPOINT, "", "is not a valid endpoint name"),
            (Kind.ENDPOINT, "a/b", "is not a valid endpoint name"),
            (Kind.ENDPOINT, "“a”", "'“a”' is in curly quotes, which are part of the value; write a"),
            (Kind.ENDPOINT, "a\u00a0b", "did you mean a b?"),
            (Kind.LISTENERS, "“a”/4000", "'“a”' is in curly quotes"),
            (Kind.TEXT, "„a“", "is in curly quotes"),
            (Kind.NAME, "my\u2013node", "did you mean my-node?"),
            (Kind.SERVICE, "my\u2011host:80", "did you mean my-host:80?"),
            (Kind.ENDPOINT, "a\nb", "is not a valid endpoint name"),
            (Kind.ENDPOINT, "a" * 256, "is not a valid endpoint name"),
            (Kind.ENDPOINT, "ä" * 128, "at most 255 bytes in UTF-8"),
            (Kind.SERVICE, "http://a b", "is not a hostname"),
            (Kind.SERVICE, "http://h:0", "a number from 1"),
            (Kind.SERVICE, "http://[::1", "is not a URL"),
            (Kind.LISTENERS, "e/1,x", "'x' is not ENDPOINT/ADDR"),
            (Kind.PORT, "0", "'0' is not a port from 1 to 65535, or a range such as 20000-20099"),
            (Kind.PORT, "2-1", "'2-1' is not a port"),
            (Kind.PORT, "1-65536", "'1-65536' is not a port"),
            (Kind.PORT, "http", "'http' is not a port"),
            (Kind.FORWARDS, "5432", "'5432' is not ADDR/ENDPOINT, such as 5432/my-postgres"),
            (Kind.FORWARDS, "5432/", "is not a valid endpoint name"),
            (Kind.LOCAL, ":5432", "':5432': write 5432, or 0.0.0.0:5432 to let others connect"),
            (Kind.CLIENT_PORTS, "5432/", "is not a valid endpoint name"),
            (Kind.CLIENT_PORTS, "5432:db", "'db' is not a port"),
            (Kind.CLIENT_PORTS, "a b:5432/db", "'a b' is not a hostname"),
            (Kind.CLIENTS, "10.0.0.0/8,everyone", "'everyone' is not an address or a network such as 10.0.0.0/8"),
        ]:
            error = self.assertRaises(ValueError, parse_value, leaf_of(kind, default=0), text)
            self.assertIn(problem, str(error), (kind, text[:50]))

    def test_number_that_is_too_small(self) -> None:
        for kind, least, text, expected in [
            (Kind.COUNT, 1, "0", "1"),
            (Kind.SIZE, 1024, "1023", "1KiB"),
            (Kind.DURATION, 0.001, "0", "1ms"),
            (Kind.FACTOR, 1.5, "1.25", "1.5"),
        ]:
            error = self.assertRaises(ValueError, parse_value, leaf_of(kind, least), text)
            self.assertEqual(str(error), f"'{text}' is too small; must be at least {expected}")
            parse_value(leaf_of(kind, least), expected)

    def test_number_that_is_too_large(self) -> None:
        for kind, most, text, expected in [
            (Kind.COUNT, 64, "65", "64"),
            (Kind.SIZE, 1024, "1025", "1KiB"),
            (Kind.DURATION, 60, "61s", "1m"),
        ]:
            error = self.assertRaises(ValueError, parse_value, leaf_of(kind, most=most), text)
            self.assertEqual(str(error), f"'{text}' is too large; must be at most {expected}")
            parse_value(leaf_of(kind, most=most), expected)

    def test_short_secret_is_rejected_without_being_shown(self) -> None:
        leaf = leaf_of(Kind.SECRETS, 16)
        parse_value(leaf, "ä" * 8)
        for text, which in [("hunter2hunter2h", "the secret has 15"), ("x" * 16 + ",hunter2", "secret 2 has 7")]:
            error = self.assertRaises(ValueError, parse_value, leaf, text)
            self.assertIn(f"{which} bytes; must have at least 16", str(error))
            self.assertNotIn("hunter2", str(error))


class FormatTests(SynchronousTestCase):
    def test_formatted_values_can_be_parsed_again(self) -> None:
        for kind, texts in SAMPLES.items():
            if kind.secret or kind in (Kind.LISTENERS, Kind.CLIENT_PORTS, Kind.FORWARDS):
                continue
            for text in texts:
                value = parse_value(leaf_of(kind), text)
                back = format_value(leaf_of(kind), value)
                again = ",".join(back) if isinstance(back, list) else str(back)
                self.assertEqual(parse_value(leaf_of(kind), again), value, (kind, text))

    def test_secrets_are_hidden(self) -> None:
        for kind in (Kind.SECRET, Kind.TOKEN, Kind.PROXY):
            self.assertEqual(format_value(leaf_of(kind), "hunter2"), "********")
            self.assertEqual(format_value(leaf_of(kind), ""), "")
        self.assertEqual(format_value(leaf_of(Kind.SECRETS), ("hunter2", "hunter3")), ["********", "********"])
        for url, expected in [
            ("http://h:1/p", "http://h:1/p"),
            ("http://h:1/p?token=hunter2", "http://h:1/p?********"),
            ("http://u:hunter2@h", "http://********@h"),
            ("http://u:hun@ter2@h?hunter2", "http://********@h?********"),
            ("u:hunter2@h", "u:********@h"),
        ]:
            self.assertEqual(format_value(leaf_of(Kind.URLS), (url,)), expected)
            self.assertEqual(format_value(leaf_of(Kind.KEY_SET), url), expected)

    def test_urls_are_split_at_commas_outside_paths(self) -> None:
        for text, urls in [
            ("http://a", ("http://a",)),
            ("http://a,https://b", ("http://a", "https://b")),
            ("a.example,b:8001, c/x,y", ("a.example", "b:8001", "c/x,y")),
            ("http://me:hunt,er2@node", ("http://me:hunt,er2@node",)),
            (" http://a/?x=1,2 , ws://b", ("http://a/?x=1,2", "ws://b")),
            ("a,b", ("a", "b")),
        ]:
            self.assertEqual(parse_value(leaf_of(Kind.URLS), text), urls)
        hidden = format_value(leaf_of(Kind.URLS), ("http://a?hunter2", "http://b"))
        self.assertEqual(hidden, ["http://a?********", "http://b"])

    def test_empty_defaults_are_not_shown(self) -> None:
        for kind, default, text in [
            (Kind.TEXT, "", ""),
            (Kind.WORDS, (), ""),
            (Kind.BOOL, False, "false"),
            (Kind.COUNT, 0, "0"),
            (Kind.DURATION, 0.0, "0"),
            (Kind.SIZE, 65536, "64KiB"),
        ]:
            self.assertEqual(format_default(leaf_of(kind, default=default)), text)
