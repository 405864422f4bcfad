"""Generates paths and rules, and checks against real servers that no request reaches a protected handler.

Each server names the page that it has served. Whenever the rules allow a generated path, they must also allow the plain
path of that page. ``PATHS_SEED`` chooses other examples.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from pico.access.rules import Rules, Verdict, make_rule
from pico.config.access import AccessRule
from tests.executables import tool
from tests.home import USER_ENVIRONMENT
from tests.system.case import SystemTestCase
from tests.system.http_client import Client, fetch
from tests.system.nginx import Nginx
from tests.system.processes import PICO, eventually, free_port

SEED = int(os.environ.get("PATHS_SEED", "1"))
PATHS, RULE_SETS = 2000, 40

STRICTNESS = (Verdict.ALLOW, Verdict.ASK, Verdict.DENY, Verdict.AMBIGUOUS)

PAGES = ("/admin/users", "/api/public", "/api/secret/key", "/health", "/static/logo", "/static/private/key")
PATTERNS = (*PAGES, "/admin/*", "/api/*", "/api/secret/*", "/static/*", "/static/private/*")

#: The public path of the pages in tests of routes, and the paths that lead to other pages by a link or an index file.
MOUNT = "/mount"
OWNERS_ALIASES = ("/static/alias/users", "/static/private/")

SEPARATORS = ("//", "%2f", "%2F", "\\", "%5c", "%252f", "/./", ";/", ";x/", "/;/", "%00/", "%20/", "./", "/%09/")
PARENTS = ("..", "%2e%2e", ".%2E", "%252e%252e", "..;", ".%09.", "%c0%ae%c0%ae", "%EF%BC%8E%EF%BC%8E")
SYMBOLS = ("(", ")", "...", "%E2%82%AC", "%E2%80%8B", "%ff", "%25", "%09", "%20", "+", "(..)", ";x", ":", "%0a")
FILLERS = ("x", "%3F", "%23", ";", "%3B", "%00", "a%20b", "@x", "x:1", "static", "api")
STARTS = ("//x", "/\\x", "///x", "/%2Fx", "//x:1", "//u@x")
ENDS = ("/", "//", "/.", ";x", "%3Fx", "%23x", "%00", "%20", ".", "?/../x")

#: Each server reads the path as the documentation of its platform suggests.
NODE = """
const [port, ...pages] = process.argv.slice(2), path = require("path");
require("http").createServer((request, response) => {
  let found = [];
  try { found.push(new URL(request.url, "http://localhost").pathname.toLowerCase()) } catch {}
  try { found.push(path.posix.normalize(decodeURIComponent(request.url.split("?")[0]))) } catch {}
  found = found.map(each => each.replace(/\\/$/, "")).filter(each => pages.includes(each));
  response.end(found.map(each => `<${each}>`).join(""));
}).listen(port, "127.0.0.1");
"""

PHP = """<?php
$path = rtrim(urldecode((string) parse_url($_SERVER["REQUEST_URI"], PHP_URL_PATH)), "/");
if (!in_array($path, explode(",", getenv("PAGES")), true)) return false;
echo "<$path>";
"""

FLASK = """
import logging, sys
from flask import Flask, send_from_directory
logging.disable()
app = Flask("pages", static_folder=None)
for page in sys.argv[3:]:
    app.add_url_rule(page, page, lambda page=page: f"<{page}>", strict_slashes=False)
app.add_url_rule("/<path:name>", "files", lambda name: send_from_directory(sys.argv[2], name))
app.run(port=int(sys.argv[1]))
"""

GO = """package main

import ("net/http"; "os")

func main() { http.ListenAndServe("127.0.0.1:"+os.Args[1], http.FileServer(http.Dir(os.Args[2]))) }
"""


def with_symbol(segment: str, rng: random.Random) -> str:
    place = rng.choice((0, 1, len(segment)))
    return segment[:place] + rng.choice(SYMBOLS) + segment[place:]


def make_path(rng: random.Random) -> str:
    """Return the path of a page, possibly reached by a detour, with some parts spelled differently."""
    segments = rng.choice(PAGES).split("/")[1:]
    if rng.random() < 0.6:
        detour = rng.choice(PAGES).split("/")[1 : rng.randint(2, 3)] + rng.sample(FILLERS, rng.randint(0, 2))
        segments = [*detour, *(rng.choice(PARENTS[: rng.choice((3, 8))]) for _ in detour), *segments]
    path = rng.choice(STARTS) if rng.random() < 0.15 else ""
    for segment in segments:
        spellings = (segment.upper(), f"%{ord(segment[0]):02x}{segment[1:]}", with_symbol(segment, rng))
        path += rng.choice(SEPARATORS) if path and rng.random() < 0.15 else "/"
        path += rng.choice(spellings) if rng.random() < 0.1 else segment
    return path + (rng.choice(ENDS) if rng.random() < 0.15 else "")


def make_rules(rng: random.Random) -> Rules:
    kinds = ({"allow": ("everyone",)}, {"deny": ("everyone",)}, {"password": "otter"})
    lines = [AccessRule(path=tuple(rng.sample(PATTERNS, rng.randint(1, 2))), **rng.choice(kinds)) for _ in range(3)]
    return Rules([make_rule(line) for line in (*lines[: rng.randint(1, 3)], AccessRule(**rng.choice(kinds)))])


def make_listener(name: str, service: int | str, rng: random.Random) -> dict:
    """Return a listener that denies some pages of a service, which a route serves below :data:`MOUNT`."""
    denied = rng.sample(PATTERNS, 2)
    if "/static/private/key" in denied:
        denied.append("/static/private/index.html")
    return {
        "endpoint_id": name,
        "addr": "127.0.0.1:9",
        "routes": [{"path": f"{MOUNT}/*", "addr": service, "strip_prefix": True}],
        "access": [{"deny": "everyone", "path": [MOUNT + each for each in denied]}, {"allow": "everyone"}],
        "access_log": {"disable": True},
    }


class PathTests(SystemTestCase):
    def start_servers(self, root: Path) -> Iterator[tuple[str, int]]:
        directory = self.testbed.directory
        for name, source in {"pages.js": NODE, "pages.php": PHP, "pages.py": FLASK, "pages.go": GO}.items():
            (directory / name).write_text(source)
        subprocess.run(
            [tool("go", "golang"), "build", "-o", "pages", "pages.go"], cwd=directory, env=USER_ENVIRONMENT, check=True
        )
        port = free_port()
        Nginx(self.testbed, f"error_log /dev/null; server {{ listen 127.0.0.1:{port}; root {root}; }}", port)
        yield "nginx", port
        for name, command in {
            "Node.js": [tool("node", "nodejs"), "pages.js", "{port}", *PAGES],
            "PHP": [tool("php", "php-cli"), "-q", "-S", "127.0.0.1:{port}", "-t", str(root), "pages.php"],
            "Flask": [sys.executable, "pages.py", "{port}", str(root), *PAGES],
            "Go": [str(directory / "pages"), "{port}", str(root)],
        }.items():
            port = free_port()
            arguments = [each.replace("{port}", str(port)) for each in command]
            self.testbed.start(name, arguments, cwd=directory, environment={"PAGES": ",".join(PAGES)}, forked=False)
            eventually(lambda port=port: fetch(port, "/health", endpoint=None).status == 200, f"{name} to listen")
            yield name, port

    def pages_served(self, port: int, path: str) -> list[str]:
        try:
            body = fetch(port, path, endpoint=None).body
        except (ConnectionError, EOFError):
            return []  # PHP closes the connection of a request that it cannot parse.
        return [page for page in PAGES if f"<{page}>".encode() in body]

    def write_pages(self) -> Path:
        self.testbed.directory.chmod(0o755)  # for the workers of nginx
        root = self.testbed.directory / "www"
        for page in PAGES:
            (root / page[1:]).parent.mkdir(parents=True, exist_ok=True)
            (root / page[1:]).write_text(f"<{page}>")
        return root

    def test_no_generated_path_reaches_a_protected_page_of_a_real_server(self) -> None:
        root = self.write_pages()
        rng = random.Random(SEED)
        paths = sorted({make_path(rng) for _ in range(PATHS)})
        rule_sets = [make_rules(rng) for _ in range(RULE_SETS)]
        leaks = {}
        for name, port in self.start_servers(root):
            served = [(path, page) for path in paths for page in self.pages_served(port, path)]
            self.assertGreater(len(served), 50, f"{name} understands too few of the paths to prove anything")
            for rules in rule_sets:
                for path, page in served:
                    decided, meant = (rules.decide(b"GET", each.encode(), "").verdict for each in (path, page))
                    if STRICTNESS.index(decided) < STRICTNESS.index(meant):
                        leaks[name, path] = page, [str(rule) for rule in rules.rules]
        self.assertEqual(list(leaks.items())[:3], [], f"{len(leaks)} leaks with the seed {SEED}")

    def test_no_generated_path_reaches_a_protected_page_through_a_route_or_a_folder(self) -> None:
        root, rng = self.write_pages(), random.Random(SEED)
        (root / "static/alias").symlink_to("../admin")
        (root / "static/private/index.html").write_text("</static/private/key>")
        services = [*(port for _, port in self.start_servers(root)), str(root)]
        listeners = [
            make_listener(f"e{number}-{each}", service, rng)
            for number, service in enumerate(services)
            for each in range(4)
        ]
        node, config = self.testbed.node({"proxy.access_log.disable": None}), self.testbed.directory / "agent.yaml"
        config.write_text(json.dumps({"connect": {"url": f"127.0.0.1:{node.upstream}"}, "listeners": listeners}))
        self.testbed.start("agent", [*PICO, "agent", "start", f"--config.path={config}"])
        leaks, served = [], 0
        for listener in listeners:
            name = listener["endpoint_id"]
            node.wait_for_tunnels(name)
            denied = listener["access"][0]["path"]
            rules = Rules([make_rule(AccessRule(deny=("everyone",), path=tuple(denied)))])
            paths = {*PAGES, *OWNERS_ALIASES, *(make_path(rng) for _ in range(PATHS // 20))}
            for path in sorted(paths):
                with Client(node.proxy) as client:
                    body = client.get(MOUNT + path, endpoint=name).body
                for page in (page for page in PAGES if f"<{page}>".encode() in body):
                    served += 1
                    # Other servers follow links and serve index files without the agent's knowledge.
                    is_known = isinstance(listener["routes"][0]["addr"], str) or path not in OWNERS_ALIASES
                    if is_known and rules.decide(b"GET", (MOUNT + page).encode(), "").rule is not None:
                        leaks.append((listener, path, page))
        self.assertGreater(served, 100, "too few of the paths were served to prove anything")
        self.assertEqual(leaks[:3], [], f"{len(leaks)} leaks with the seed {SEED}")
