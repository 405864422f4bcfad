"""Runs pytest on a module that uses the fixtures."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

MODULE = """
import http.client
from urllib.parse import urlsplit
from urllib.request import urlopen


async def app(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": scope["path"].encode()})


def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [b"wsgi"]


def get(port, host, path):
    connection = http.client.HTTPConnection("127.0.0.1", port)
    connection.request("GET", path, headers={"Host": host})
    response = connection.getresponse()
    return response.status, response.read()


def test_applications_are_reachable(pico_tunnel):
    url = pico_tunnel(app, "my-app")
    assert urlsplit(url).hostname == "my-app.localhost"
    assert urlopen(url + "/path").read() == b"/path"
    url = urlsplit(pico_tunnel(wsgi, "old-app"))
    assert get(url.port, url.netloc, "/") == (200, b"wsgi")


def test_notebook_exposes_applications(pico_node, monkeypatch):
    from IPython.core.interactiveshell import InteractiveShell

    monkeypatch.setenv("PICO_CONNECT__URL", pico_node.server)
    shell = InteractiveShell.instance()
    shell.user_ns["app"] = app
    shell.run_line_magic("load_ext", "pico.jupyter")
    for _ in range(2):
        url = urlsplit(shell.run_line_magic("expose", "app my-notebook"))
        assert get(url.port, url.netloc, "/cell") == (200, b"/cell")
    assert "write %expose" in shell.run_line_magic("expose", "")


def test_nodes_know_each_other(pico_cluster):
    nodes = pico_cluster(nodes=3)
    assert len({node.url for node in nodes}) == 3
    for node in nodes:
        assert len(node.service.view.nodes()) == 3
"""


class PluginTests(SynchronousTestCase):
    def test_fixtures_start_nodes_and_expose_applications(self) -> None:
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        module = directory / "test_app.py"
        module.write_text(MODULE, encoding="utf-8")
        # An older installation may not announce the plugin, and others might interfere.
        options = ["-q", "-p", "pico.pytest_plugin", "-p", "no:cacheprovider"]
        command = [sys.executable, "-m", "pytest", *options, str(module)]
        root = Path(__file__).parents[3]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PICO_")}
        environment["IPYTHONDIR"] = str(directory)
        environment |= {"PYTHONPATH": str(root), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        done = subprocess.run(command, capture_output=True, text=True, cwd=directory, env=environment, check=False)
        self.assertIn("3 passed", done.stdout, done.stdout + done.stderr)
