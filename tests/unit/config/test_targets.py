from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.targets import Targets, split_targets


class TargetTests(SynchronousTestCase):
    def test_ports_after_a_comma_belong_to_the_target_before_them(self):
        self.assertEqual(split_targets("a:1,2-3, b,[::1]:4,5"), ("a:1,2-3", "b", "[::1]:4,5"))

    def test_unclear_targets_are_errors(self):
        hosts = ["22", "a,22", "*", "*.lan", "127.1", "0x7f000001", "010.0.0.1", "0.0.0.0", "::", "::ffff:10.0.0.1"]
        others = ["10.0.5.7/24", "10.0.0.0/33", "fe80::1%eth0", "a:", "a:0", "a:2-1", "a:65536", ":22", "tcp://a"]
        for text in (*hosts, *others, "[a]", "[10.0.0.1]", "a b", "224.0.0.1", "./site", "unix:/a"):
            self.assertRaises(ValueError, split_targets, text)

    def test_decisions(self):
        rows = [
            ("db", "DB", "10.0.9.9", 1, True),
            ("db", "other", "10.0.9.9", 1, False),
            ("db", "10.0.9.9", "10.0.9.9", 1, False),
            ("db", "db", "169.254.169.254", 80, False),
            ("db", "db", "0.0.0.0", 80, False),
            ("localhost", "::1", "::1", 22, True),
            ("localhost", "127.0.0.2", "127.0.0.2", 22, False),
            ("10.0.5.0/24:22,80-89", "db", "10.0.5.7", 89, True),
            ("10.0.5.0/24:22,80-89", "db", "10.0.5.7", 90, False),
            ("10.0.5.0/24", "db", "::ffff:10.0.5.7", 1, True),
            ("10.0.5.0/24", "10.0.1287", "10.0.5.7", 1, False),
            ("::/0", "db", "::ffff:10.0.5.7", 1, False),
            ("::/0", "db", "fe80::1%eth0", 1, False),
            ("::/0", "db", "64:ff9b::169.254.169.254", 80, False),
            ("fd00::/8", "db", "fd00:ec2::254", 80, False),
            ("fd00::/64:22", "db", "fd00::1", 22, True),
            ("[fd00::/64]:22", "db", "fd00::1", 23, False),
            ("[fd00::1]:22", "db", "fd00::1", 22, True),
            ("169.254.0.0/16", "db", "169.254.1.1", 80, False),
            ("169.254.1.1", "db", "169.254.1.1", 80, True),
            ("0.0.0.0/0", "db", "255.255.255.255", 80, False),
        ]
        for target, *dialled, expected in rows:
            self.assertIs(Targets([target]).permits(*dialled), expected, (target, dialled))

    def test_own_port_needs_a_target_with_exactly_that_address_and_port(self):
        rows = {"localhost": False, "localhost:4000-5000": False, "127.0.0.0/8:4040": False, "localhost:22,4040": True}
        for target, expected in rows.items():
            self.assertIs(Targets([target]).permits("localhost", "127.0.0.1", 4040, is_own_port=True), expected, target)

    def test_range_of_addresses_is_an_error_that_shows_the_right_form(self):
        for text in ("10.0.5.1-20", "10.0.5.1-20:22", "10.0.5.1 - 10.0.5.20", "10.0.5.x", "10.0.*.*", "10.0.5-6.x"):
            self.assertIn("such as 10.0.5.0/27", str(self.assertRaises(ValueError, Targets, [text])), text)
        for name in ("10-0-5-1", "10.0.5.1.nip.io", "10.0.5.1-db.lan"):
            self.assertTrue(Targets([name]).names(name, 22), name)
