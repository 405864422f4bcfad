from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import Address, ServiceAddress, parse_address, parse_service
from pico.config.cluster import make_node_id
from pico.config.text import format_duration, format_size, parse_duration, parse_size, quoted
from pico.config.yaml import Variables


class UnitTests(SynchronousTestCase):
    def test_durations_are_read_with_their_units(self) -> None:
        for text, seconds in [
            ("0", 0),
            ("0s", 0),
            ("500ms", 0.5),
            ("10s", 10),
            ("1m30s", 90),
            ("1h", 3600),
            ("1.5s", 1.5),
            (".5s", 0.5),
            ("1.5h", 5400),
            ("250us", 0.00025),
            ("250µs", 0.00025),
            ("5ns", 5e-9),
            ("59m59.9999s", 3599.9999),
            ("2d", 172800),
            ("30 s", 30),
            ("1m 30s", 90),
            ("5min", 300),
            ("2 hours 5\u00a0minutes", 7500),
        ]:
            self.assertEqual(parse_duration(text), seconds, text)
            self.assertEqual(parse_duration(format_duration(seconds)), seconds, text)
        for text in (
            "",
            "10",
            "s",
            "5M",
            "1 month",
            "1 30s",
            "1h,5m",
            "-1s",
            "1x",
            "1s2",
            "1e3s",
            "٣s",
            "9" * 400 + "s",
        ):
            with self.assertRaisesRegex(ValueError, "1m30s", msg=text):
                parse_duration(text)
        self.assertRaisesRegex(ValueError, "did you mean 10s", parse_duration, "10")
        self.assertRaisesRegex(ValueError, "at most 100 years", parse_duration, "999999h")

    def test_durations_are_read_with_their_units_are_shown_in_the_largest_units(self) -> None:
        for seconds, text in [(60, "1m"), (3600, "1h"), (5400, "1h30m"), (0.1, "100ms"), (1.25, "1.25s"), (0, "0")]:
            self.assertEqual(format_duration(seconds), text)

    def test_sizes_are_read_with_their_units(self) -> None:
        for text, size in [
            ("0", 0),
            ("65536", 65536),
            ("64KiB", 65536),
            ("1MB", 10**6),
            ("1.5k", 1500),
            ("2GiB", 2**31),
            ("1Ki", 1024),
            ("0.5kb", 500),
        ]:
            self.assertEqual(parse_size(text), size, text)
            self.assertEqual(parse_size(format_size(size)), size, text)
        for text in ("", "x", "-1", "1 x", "1e3", "9" * 400):
            with self.assertRaisesRegex(ValueError, "64KiB", msg=text):
                parse_size(text)
        self.assertRaisesRegex(ValueError, "whole number", parse_size, "1.5")
        self.assertRaisesRegex(ValueError, "8192TiB", parse_size, "999999TiB")

    def test_quoted_values_are_short_and_on_one_line(self) -> None:
        self.assertEqual(quoted("a\nb"), "'a\\nb'")
        self.assertLess(len(quoted("x" * 1000)), 70)


class AddressTests(SynchronousTestCase):
    def test_address_has_a_port_and_may_lack_the_host(self) -> None:
        for text, host, port in [
            (":8000", "", 8000),
            ("127.0.0.1:0", "127.0.0.1", 0),
            ("[::1]:80", "::1", 80),
            ("example.com:1", "example.com", 1),
        ]:
            self.assertEqual(parse_address(text), Address(host, port))
            self.assertEqual(str(parse_address(text)), text)
        for text, hint in [
            ("8000", "host:port"),
            ("a:b", "number from 0 to 65535"),
            ("a:65536", "number from 0 to 65535"),
            ("::1:80", "brackets"),
            ("[x]:80", "IPv6"),
            ("a b:80", "hostname"),
        ]:
            with self.assertRaisesRegex(ValueError, hint, msg=text):
                parse_address(text)

    def test_service_may_be_a_port_an_address_or_a_url(self) -> None:
        for text, service in [
            ("4000", ServiceAddress("http", "localhost", 4000)),
            ("65535", ServiceAddress("http", "localhost", 65535)),
            ("localhost:4000", ServiceAddress("http", "localhost", 4000)),
            ("[::1]:4000", ServiceAddress("http", "::1", 4000)),
            ("http://a/b/", ServiceAddress("http", "a", 80, "/b")),
            ("https://a", ServiceAddress("https", "a", 443)),
            ("http://Bücher.test", ServiceAddress("http", "xn--bcher-kva.test", 80)),
            ("Bücher.test:4000", ServiceAddress("http", "xn--bcher-kva.test", 4000)),
            ("http://[::1]/@", ServiceAddress("http", "::1", 80, "/@")),
        ]:
            self.assertEqual(parse_service(text), service, text)
        for text, hint in (
            ("", "no port"),
            ("foo", "no port"),
            ("0", "number from 1"),
            ("65536", "number from 1"),
            ("ftp://a", "http or https"),
            ("http://", "no host"),
            ("http://a?q", "only scheme"),
            ("http://a/ä", "percent-encoded"),
            ("http://a:0", "number from 1"),
            ("http://a b", "not a hostname"),
            ("http://a..b", "not a hostname"),
            ("a..b:80", "not a hostname"),
            ("http://1.2.3.256", "not a hostname"),
            ("http://-", "not a hostname"),
            ("http//localhost:3000", "did you mean http://localhost:3000"),
        ):
            with self.assertRaisesRegex(ValueError, hint, msg=text):
                parse_service(text)

    def test_credentials_in_an_address_are_rejected_without_being_shown(self) -> None:
        for text in (
            "http://u:s3cret@a",
            "http://u:s3cret@a:x",
            "ftp://s3cret@a",
            "http://u:s3cret@[a/b",
            "u:s3cret@a:80",
        ):
            with self.assertRaisesRegex(ValueError, "user or password") as caught:
                parse_service(text)
            self.assertNotIn("s3cret", str(caught.exception))


class ExpandTests(SynchronousTestCase):
    def test_variables_are_expanded(self) -> None:
        environment = {"A": "1", "EMPTY": "", "WILD": "x: [y] # z"}
        for text, expanded in [
            ("${A}", "1"),
            ("${B:x:y}", "x:y"),
            ("${B:}", ""),
            ("${EMPTY:x}", ""),
            ("$$A and $A", "$A and 1"),
            ("p$$ss", "p$ss"),
            ("$${A}", "${A}"),
            ("-${WILD}-${A}-", "-x: [y] # z-1-"),
            ("\ue000${A}\ue0000\ue001", "\ue0001\ue0000\ue001"),
            ("$", "$"),
        ]:
            variables = Variables(text, environment)
            self.assertEqual(variables.fill(variables.text), (expanded, []), text)

    def test_invalid_variables_are_reported(self) -> None:
        for text, problem in [
            ("x${B}", "environment variable B is not set; set it, or write ${B:default}"),
            ("${", "'${' is not ${VARIABLE} or ${VARIABLE:default}; write $$ for a literal $"),
            ("${A", "'${A' is not ${VARIABLE}"),
            ("${}", "'${}' is not"),
            ("${1A}", "'${1A}' is not"),
            ("${B:-}", "environment variable B is not set, and the shell's ${B:-...} is not supported"),
            ("${B:?required}", "environment variable B is not set, and the shell's ${B:?...} is not supported"),
            ("${A-b}", "'${A-b}' is not"),
        ]:
            variables = Variables(text, {"A": "1"})
            _, problems = variables.fill(variables.text)
            self.assertEqual(len(problems), 1, text)
            self.assertTrue(problems[0].startswith(problem), problems)

    def test_markers_are_not_yaml_syntax(self) -> None:
        self.assertEqual(set("${:}") & set(Variables("{a: ${B:c}, b: $$}", {}).text), set("{:}"))


class NodeIdTests(SynchronousTestCase):
    def test_node_id_is_generated_unless_configured(self) -> None:
        self.assertEqual(make_node_id("n", "p-", random.Random(1)), "n")
        self.assertRegex(make_node_id("", "pico-1-", random.Random(1)), r"^pico-1-[a-z0-9]{7}$")
        self.assertNotEqual(make_node_id("", "", random.Random(1)), make_node_id("", "", random.Random(2)))
