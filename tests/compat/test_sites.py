"""Real builds of static sites work from a folder in Chromium, at the root and below a prefix."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping

from tests.compat.case import ProgramTestCase
from tests.executables import tool
from tests.system.processes import PICO, eventually
from tests.system.services import HTTPService

_BROWSER = (
    "--headless --no-sandbox --disable-gpu --no-first-run --disable-background-networking --disable-component-update "
    "--disable-sync"
)

_ICON = '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>'

_NEXT = {
    "next.config.js": """
        const basePath = process.env.PREFIX;
        module.exports = {output: "export", distDir: process.env.OUT, basePath, trailingSlash: basePath !== ""};""",
    "app/icon.svg": _ICON,
    "app/style.css": "p { color: rgb(1, 2, 3) }",
    "app/layout.js": """
        import "./style.css";
        export default function Layout({children}) { return <html><body>{children}</body></html> }""",
    "app/page.js": """
        "use client";
        import Link from "next/link";
        import {useEffect} from "react";
        export default function Home() {
          useEffect(() => document.querySelector("a").click(), []);
          return <Link href="/blog">blog</Link>;
        }""",
    # After a navigation without a page load, this page loads a post by its URL.
    "app/blog/page.js": """
        "use client";
        import {useEffect} from "react";
        export default function Blog() {
          useEffect(() => location.assign(location.pathname.replace(/\\/?$/, "/first")), []);
          return <p>blog</p>;
        }""",
    "app/blog/[slug]/page.js": """
        import Report from "./report";
        export const generateStaticParams = () => [{slug: "first"}];
        export default function Post() { return <Report/> }""",
    "app/blog/[slug]/report.js": """
        "use client";
        import Link from "next/link";
        import {useEffect} from "react";
        export default function Report() {
          useEffect(() => { fetch("/report/" + getComputedStyle(document.querySelector("p")).color) }, []);
          return <p><Link href="/">home</Link></p>;
        }""",
}

_VITE = {
    "public/icon.svg": _ICON,
    "index.html": '<link rel="icon" href="/icon.svg"><p>hello</p><script type="module" src="/main.js"></script>',
    # The first page loads a route of the application by its URL.
    "main.js": """
        if (location.pathname.endsWith("/users/7")) import("./user.js");
        else location.assign(import.meta.env.BASE_URL + "users/7");""",
    "user.js": 'import "./user.css"; fetch("/report/" + getComputedStyle(document.querySelector("p")).color);',
    "user.css": "p { color: rgb(1, 2, 3) }",
}

_MKDOCS = {
    "mkdocs.yml": """
site_name: Manual
site_url: !ENV SITE_URL
theme: {name: mkdocs, highlightjs: false}
extra_css: [own.css]
extra_javascript: [own.js]""",
    "docs/index.md": "[Next](guide/start.md)",
    "docs/guide/start.md": "Start here.",
    "docs/own.css": "p { color: rgb(1, 2, 3) }",
    # The first page follows its link, and the second page a broken link, which leads to the site's 404.html.
    "docs/own.js": """
        addEventListener("load", () => {
          const link = document.querySelector("[role=main] p a");
          if (link) link.click();
          else if (location.pathname.endsWith("/start/")) location.assign("missing/page");
          else fetch("/report/" + getComputedStyle(document.querySelector("p")).color);
        });""",
}


class SiteTests(ProgramTestCase):
    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def failed_requests(self, build: Callable[[str, str], None], flag: str) -> list[tuple[str, int]]:
        """Build a site for the root and for a prefix, and let Chromium use each until it reports a style of the site.

        :param build: builds the site for a prefix into a directory.
        """
        failed = []
        for name, prefix in (("root", ""), ("below", "/app")):
            build(prefix, name)
            service = self.testbed.run(HTTPService(name))
            services = [str(service.port), f"--route={prefix}=./{name}"] if prefix else [f"./{name}"]
            command = [*PICO, "agent", "http", name, *services, f"--route=/report={service.port}", flag, "-o", "json"]
            agent = self.testbed.start(
                f"agent-{name}", [*command, f"--url=127.0.0.1:{self.node.upstream}"], cwd=self.directory, forked=False
            )
            self.node.wait_for_tunnels(name)
            profile = f"--user-data-dir={self.directory / f'profile-{name}'}"
            url = f"http://{name}.localhost:{self.node.proxy}{prefix}"
            self.testbed.start(f"chromium-{name}", [tool("chromium"), *_BROWSER.split(), profile, url])
            eventually(lambda log=agent: '"target": "/report/' in log.log, "the report of the page")
            events = [json.loads(line) for line in agent.log.splitlines() if line.startswith('{"event": "request"')]
            # A request outside the prefix would succeed, because the main service answers everything.
            self.assertEqual(list(service.counts), ["/report/rgb(1,%202,%203)"])
            # Status 499 means that the browser has cancelled a request, because it has left the page.
            failed += [(each["target"], each["status"]) for each in events if 400 <= each["status"] != 499]
        return failed

    def test_next_export(self) -> None:
        commands = self.npm_install("next@15", "react", "react-dom")
        self.write(_NEXT)

        def build(prefix: str, out: str) -> None:
            self.run_command([commands / "next", "build"], PREFIX=prefix, OUT=out, NEXT_TELEMETRY_DISABLED="1")

        self.assertEqual(self.failed_requests(build, "--static-site"), [])

    def test_vite_application(self) -> None:
        commands = self.npm_install("vite")
        self.write(_VITE)

        def build(prefix: str, out: str) -> None:
            self.run_command([commands / "vite", "build", f"--base={prefix}/", f"--outDir={out}"])

        self.assertEqual(self.failed_requests(build, "--spa"), [])

    def test_mkdocs_site_with_a_broken_link(self) -> None:
        commands = self.pip_install("mkdocs<2")
        self.write(_MKDOCS)

        def build(prefix: str, out: str) -> None:
            self.run_command([commands / "mkdocs", "build", f"--site-dir={out}"], SITE_URL=f"http://localhost{prefix}/")

        broken = [(f"{prefix}/guide/start/missing/page", 404) for prefix in ("", "/app")]
        self.assertEqual(self.failed_requests(build, "--static-site"), broken)
