from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.cli.invoking import invoke


class UsageErrorTests(SynchronousTestCase):
    def test_usage_error_is_one_line_and_a_hint_at_the_help(self) -> None:
        for line, expected in (
            ("serve", "pico: No such command 'serve'. Did you mean 'server'?"),
            (
                "xyz",
                "pico: No such command 'xyz'. "
                "Must be fleet, forward, token, login, logout, join, agent, run, requests, replay, link, access, "
                "server, backup, restore, cluster, keys, database, status, drain, undrain, service, reload, health, "
                "config, doctor, demo, bench, completion, help or version.",
            ),
            ("status upstream xyz", "pico status upstream: No such command 'xyz'. Must be endpoints or tunnels."),
            ("nodes", "pico: No such command 'nodes'. Did you mean 'status cluster nodes'?"),
            ("--verion", "pico: No such option '--verion'. Did you mean '--version'?"),
            ("agent htp e 1", "pico agent: No such command 'htp'. Did you mean 'http'?"),
            ("agent htp 3000", "pico agent: No such command 'htp'. Did you mean 'http'?"),
            ("agent store 3000", "pico agent: No such command 'store'. Did you mean 'pico agent http store 3000'?"),
            ("agent tpc 5432", "pico agent: No such command 'tpc'. Did you mean 'tcp'?"),
            ("agent shop a:1 --qr", "pico agent: No such command 'shop'. Did you mean 'pico agent http shop a:1'?"),
            ("status clutser", "pico status: No such command 'clutser'. Did you mean 'cluster'?"),
            ("status nodes", "pico status: No such command 'nodes'. Did you mean 'cluster nodes'?"),
            ("agent htp -h", "pico agent: No such command 'htp'. Did you mean 'http'?"),
            (
                "server --proxy.bind-adr=:1",
                "pico server: No such option '--proxy.bind-adr'. Did you mean '--proxy.bind-addr'?",
            ),
            (
                "agent --conect.url=x http e 1",
                "pico agent: No such option '--conect.url'. Did you mean '--connect.url'?",
            ),
            (
                "--proxy.bind-addr=:1 server",
                "pico: No such option '--proxy.bind-addr'. Write it after the command: "
                "'pico server --proxy.bind-addr'.",
            ),
            (
                "server --Proxy.bind_addr=:1",
                "pico server: No such option '--Proxy.bind_addr'. Did you mean '--proxy.bind-addr'?",
            ),
            (
                "server --grace_period 30s",
                "pico server: No such option '--grace_period'. Did you mean '--grace-period'?",
            ),
            (
                "server -c a.yaml -c b.yaml",
                "pico server: -c: only one file can be read, but got a.yaml and b.yaml; merge the files",
            ),
            (
                "agent -c a.yaml start --config.path b.yaml",
                "pico agent start: -c: only one file can be read, but got a.yaml and b.yaml; merge the files",
            ),
            (
                "link shop --expires 0",
                "pico link: --expires: must be more than 0, such as 2h or 365d, because every link expires",
            ),
            ("server --port 9000", "pico server: --port: a node's port for clients is proxy.bind_addr"),
            ("server --nothing=1", "pico server: No such option '--nothing'."),
            ("server --xyz", "pico server: No such option '--xyz'."),
            ("server --log.level", "pico server: Option '--log.level' requires an argument."),
            (
                "agent http",
                "pico agent http: Missing argument 'ADDR'; write the port of a service, as in: pico agent http 3000",
            ),
            ("server status", "pico server: No such command 'status'. Did you mean 'pico status'?"),
            (
                "server status cluster nodes --server.url=x",
                "pico server: No such command 'status'. Did you mean 'pico status cluster nodes'?",
            ),
            ("forward tcp :1 e", "pico forward tcp: ADDR: ':1': write 1, or 0.0.0.0:1 to let others connect"),
            (
                "forward tcp x e",
                "pico forward tcp: ADDR: 'x' has no port; write host:port, or :port for all interfaces",
            ),
            ("forward tcp 1", "pico forward tcp: Missing argument 'ENDPOINT'."),
            ("forward 1 e", "pico forward: No such command '1'. Must be gateway, http, start, tcp or udp."),
            (
                "agent http e 1 --http-client.keep-alive-timeout=30s",
                "pico agent http: --http-client.keep-alive-timeout: Pico does not probe connections to a service",
            ),
            ("server extra", "pico server: Got unexpected extra argument (extra)"),
            (
                "version -o yaml",
                "pico version: Invalid value for '-o' / '--output': 'yaml' is not one of 'text', 'json'.",
            ),
            ("help serve", "pico help: No such command 'serve'. Did you mean 'server'?"),
            ("help version text", "pico help: 'pico version' has no subcommands."),
        ):
            result = invoke(*line.split())
            command = expected.partition(":")[0]
            self.assertEqual(result.stderr, f"{expected}\nTry '{command} --help'.\n", line)
            self.assertEqual((result.status, result.stdout), (2, ""), line)

    def test_group_without_a_command_lists_its_commands(self) -> None:
        for line in ("status cluster", "config", "bench"):
            result = invoke(*line.split())
            self.assertRegex(
                result.stderr,
                rf"^pico {line}: Missing command; must be [a-z, ]+ or [a-z]+\.\nTry 'pico {line} --help'\.\n$",
            )
            self.assertEqual((result.status, result.stdout), (2, ""), line)
