"""A node that has been taken over sends whatever it likes, and the agent stays within its targets."""

from __future__ import annotations

import sys
from ipaddress import IPv4Address, ip_address

from hypothesis import given, settings
from hypothesis import strategies as st

from pico.agent.managed.limits import NotAllowed, listener_for
from pico.wire.link_streams import Kind
from tests.unit.agent.managed.played_node import ManagedTestCase, service

KINDS = {"tcp": Kind.TCP, "udp": Kind.UDP, "http": None, "https": None}

#: The addresses of services that are no host and port.
LOCAL = [
    *("/etc", "./", "~", "file:///etc", "C:\\", "unix:/run/app.sock", "4000", "localhost:4000", "", "exec://sh"),
    *("tcp://unix:/run/app.sock", "tcp:///etc", "http:///etc", "udp://unix:/run/app.sock", "udp://./x"),
    *("tls://db:443", " http://db", "http://db\n", "http://user:password@db", "http://[fe80::1%25eth0]"),
]


@st.composite
def spellings(draw):
    """Return a text that some resolver reads as one of a few addresses."""
    address = IPv4Address(draw(st.sampled_from(["10.0.0.3", "10.0.0.4", "127.0.0.1", "0.0.0.0", "169.254.169.254"])))
    number, count = int(address), draw(st.integers(0, 3))
    parts = [*address.packed[:count], number % 256 ** (4 - count)]
    dotted = ".".join(
        draw(st.sampled_from(["{}", "0{:o}", "0x{:x}", "0X{:X}", "{:03}"])).format(each) for each in parts
    )
    tail = draw(st.sampled_from([str(address), f"{number >> 16:x}:{number & 0xFFFF:X}"]))
    prefix = draw(st.sampled_from(["::ffff:", "0:0:0:0:0:FFFF:", "::", "64:ff9b::", "::ffff:0:"]))
    wide = str(address).translate({ord("0") + digit: 0xFF10 + digit for digit in range(10)})
    return draw(st.sampled_from([dotted, f"{dotted}.", str(address), f"[{prefix}{tail}]", wide, f"db@{address}"]))


class TakenOverNodeTests(ManagedTestCase):
    def try_everything(self, host, port):
        """Expose, use and check an address with every protocol."""
        self.instruct(*(service(scheme, f"{scheme}://{host}:{port}") for scheme in KINDS), seconds=3)
        self.use_all()

    def use_all(self):
        for scheme in set(self.endpoints) & set(KINDS):
            self.use(scheme, KINDS[scheme])
        self.check(seconds=6)
        for each in self.node.instructions.services:
            self.check(each.address, seconds=6)

    def test_no_spelling_leads_outside_the_targets(self):
        self.start("10.0.0.3:5432")

        @settings(max_examples=40, deadline=None, derandomize=True)
        @given(spellings(), st.sampled_from([5432, 22]))
        def attempt(host, port):
            self.try_everything(host, port)
            self.assertLessEqual({(ip_address(each), port) for each, port in self.dialled}, permitted)

        permitted = {(ip_address(each), 5432) for each in ("10.0.0.3", "::ffff:10.0.0.3")}
        attempt()
        self.try_everything("10.0.0.3", 5432)
        self.assertEqual(self.states, ["applied"] * 4)
        self.assertIn(("10.0.0.3", 5432), self.dialled)

    def test_name_is_checked_at_every_connection(self):
        self.start("10.0.0.0/29:5432,named", environment={"http_proxy": "10.0.0.9:3128", "ALL_PROXY": "10.0.0.9:3128"})
        for name, later in (("db", ["10.0.9.9", "::ffff:10.0.9.9", "127.0.0.1"]), ("named", ["169.254.169.254", "::"])):
            self.resolver.addresses[name] = ["10.0.0.3"]
            self.instruct(*(service(scheme, f"{scheme}://{name}:5432") for scheme in KINDS), seconds=3)
            self.assertEqual(self.states, ["applied"] * 4)
            self.resolver.addresses[name] = later
            self.use_all()
        self.assertEqual(self.dialled, [])

    def test_only_the_permitted_addresses_of_a_name_are_dialled(self):
        self.resolver.addresses["db"] = ["10.0.9.9", "10.0.0.3", "fe80::1"]
        self.start()
        self.try_everything("db", 1)
        self.assertEqual(set(self.dialled), {("10.0.0.3", 1)})

    def test_wide_target_covers_neither_link_local_addresses_nor_the_agents_own_port(self):
        self.start("0.0.0.0/0,::/0,localhost", **{"server.enabled": "true"})
        for host, port in (("169.254.169.254", 80), ("[fe80::1]", 80), ("localhost", 5000), ("0.0.0.0", 22)):
            self.try_everything(host, port)
            self.assertEqual(self.states, [f"refused does not allow {host}:{port}"] * 4)
        self.assertEqual(self.dialled, [])

    def test_no_instruction_reads_a_file_or_runs_a_program_and_the_good_service_still_works(self):
        self.start("0.0.0.0/0,localhost,unix,db")
        self.check()
        touched, is_recording = [], [True]

        def record(event, args):
            is_relevant = event in ("open", "os.listdir", "os.scandir", "subprocess.Popen", "os.exec", "socket.connect")
            if is_recording and is_relevant and not str(args[0]).startswith(str(self.file.parent)):
                touched.append((event, args[0]))

        sys.addaudithook(record)
        self.addCleanup(is_recording.clear)
        bad = [service(f"e{number}", address) for number, address in enumerate(LOCAL)]
        bad += [service(name, "tcp://db:5432") for name in ("", "../x", " a", "a\nb")]
        bad += [service("host", "http://db", host="a\r\nX-Injected: 1")]
        self.instruct(*bad, service("good", "tcp://db:5432"))
        self.assertEqual([each.state for each in self.report.services], ["refused"] * len(bad) + ["applied"])
        for address in filter(None, LOCAL):
            self.assertEqual(self.check(address, seconds=4).results[0].step, "limits")
        # The identity and the instructions are written through descriptors.
        self.assertEqual([each for each in touched if not isinstance(each[1], int)], [])
        self.assertEqual((self.dialled, self.endpoints), ([], ["good"]))

    @settings(deadline=None, derandomize=True)
    @given(st.sampled_from(["", *(f"{each}://" for each in KINDS)]), st.text("adb1:/.[]@%~\\ unix", max_size=12))
    def test_any_address_is_refused_or_a_host_and_port(self, scheme, rest):
        try:
            _, address = listener_for(service("e", scheme + rest))
        except NotAllowed:
            return
        self.assertEqual((address.folder, address.socket, 0 < address.port < 65_536), ("", "", True))
