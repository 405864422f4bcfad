"""How people write ports, targets and token files."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.forward import ForwardConfig
from pico.config.load import load
from pico.config.secret_files import SecretFile
from pico.config.targets import split_targets
from tests.unit.config.faults import faults_of

TOKEN = "eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmF0dXJl"


def with_token_file(tree, text):
    return load(tree, flags={"connect.token_file": "token"}, read_secret=lambda path: SecretFile(text))


class PortTests(SynchronousTestCase):
    def test_item_of_a_list_may_map_a_port_to_its_endpoint(self):
        text = "ports:\n- 5432: acme/db\n- 0.0.0.0:6379: cache\n- 22/ssh\n- {addr: '53', endpoint_id: dns}"
        ports = load(ForwardConfig, yaml_text=text).config.ports
        self.assertEqual(
            [(each.addr, each.endpoint_id) for each in ports],
            [("5432", "acme/db"), ("0.0.0.0:6379", "cache"), ("22", "ssh"), ("53", "dns")],
        )

    def test_port_that_is_used_twice_is_an_error(self):
        for second in ("5432", "localhost:5432", "127.0.0.1:5432", "0.0.0.0:5432"):
            (fault,) = faults_of(ForwardConfig, f"ports: [5432/acme/db, '{second}/globex/db']")
            self.assertIn("acme/db and globex/db both use", fault)

    def test_port_that_is_used_twice_at_another_address_is_an_error(self):
        (fault,) = faults_of(ForwardConfig, "ports: ['127.0.0.2:53/a', '127.0.0.2:53/b']")
        self.assertIn("a and b both use", fault)

    def test_port_may_be_used_at_another_address_or_for_udp(self):
        for ports in (
            "['127.0.0.2:53/a', '127.0.0.3:53/b']",
            "[53/a, {addr: 53, endpoint_id: b, protocol: udp}]",
            "['127.0.0.1:53/a', '[::1]:53/b']",
            "[0/a, 0/b]",
            "[53/a, 54/a]",
        ):
            self.assertEqual(len(load(ForwardConfig, yaml_text=f"ports: {ports}").config.ports), 2)


class TargetTests(SynchronousTestCase):
    def test_address_of_a_service_is_its_host_and_port(self):
        self.assertEqual(
            split_targets("tcp://10.0.7.5:22, https://router/, http://[fd00::1], udp://dns:53"),
            ("10.0.7.5:22", "router:443", "[fd00::1]:80", "dns:53"),
        )

    def test_target_called_all_gets_a_warning(self):
        (warning,) = load(AgentConfig, yaml_text="targets: [localhost, all]").warnings
        self.assertIn("allows only a host with the name all", warning)


class TokenFileTests(SynchronousTestCase):
    def test_file_may_assign_the_token_to_a_variable(self):
        for text in (f"TOKEN={TOKEN}\n", f'# for the backend\nexport PICO_TOKEN="{TOKEN}"\n', TOKEN):
            self.assertEqual(with_token_file(ForwardConfig, text).config.connect.token, TOKEN)

    def test_padding_of_another_kind_of_token_is_no_assignment(self):
        self.assertEqual(with_token_file(ForwardConfig, "c2VjcmV0=").config.connect.token, "c2VjcmV0=")

    def test_forwarder_does_not_start_with_an_empty_file(self):
        self.assertIn("token is empty", str(self.assertRaises(InvalidConfig, with_token_file, ForwardConfig, "\n")))
        self.assertIn("contains no token", with_token_file(AgentConfig, "\n").warnings[0])
