"""How Sphinx makes a site of these pages; ``make docs`` does it."""

import json
import posixpath
import re
from pathlib import Path

from docutils import nodes
from sphinx.addnodes import index

from pico import __version__

project = "Pico"
author = "The Pico maintainers"
version = release = __version__
extensions = ["myst_parser", "sphinx_copybutton"]
exclude_patterns = ["_build"]
myst_enable_extensions = ["colon_fence"]
myst_heading_anchors = 4
html_theme = "furo"
html_title = "Pico"
html_show_copyright = False
html_copy_source = False
html_use_index = False
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_js_files = ["tables.js"]
# Copy commands without prompts and output.
copybutton_prompt_text = "$ "
copybutton_line_continuation_character = "\\"
copybutton_copy_empty_lines = False

#: Pairs of a former address and the present address of a page or section.
MOVED = [line.split() for line in Path(__file__).with_name("moved.txt").read_text().splitlines() if line[:1] != "#"]

#: The elements in which a page can mention a file.
_VISIBLE = (nodes.literal, nodes.literal_block)

#: Words for which the search lists a page first.
SEARCH = {
    "howto/automatic-certificates": "acme letsencrypt wildcard certbot tls https ssl certificates",
    "howto/set-up-a-public-server": "domain server public internet firewall",
    "howto/protect-an-endpoint": "protect access passwords basic api key bearer",
    "howto/logins": "login oauth oidc sso google github authelia authentik oauth2-proxy",
    "howto/share-access": "share links guest device",
    "howto/access-rules": "rules allow deny allowlist cidr",
    "howto/receive-webhooks": "webhooks stripe signature",
    "howto/tokens": "tokens invite invitation rotate authentication authorization jwt",
    "howto/containers": "docker podman compose images containers",
    "howto/kubernetes": "kubernetes helm k8s",
    "howto/systemd": "systemd systemctl unit debian deb",
    "howto/debug-a-502": "502 bad gateway 504 timeouts slow 413 uploads websockets sse streaming buffering",
    "howto/back-up-and-restore": "backup restore rebuild adopt move shrink",
    "howto/keep-the-server-running": "grow rotate retire leak erase",
    "howto/run-a-cluster": "clusters nodes production high availability ha postgresql rebalancing",
    "howto/ssh-instead-of-an-agent": "ssh openssh dropbear putty authorized_keys autossh",
    "howto/nginx": "nginx haproxy load balancer",
    "howto/install": "install pip installation",
    "howto/expose-a-service": "expose profiles compression gzip",
    "howto/applications": "host vite django rails allowedhosts csrf redirected loop x-forwarded-for client ip address",
    "howto/route-by-path": "routes headers redirects cors rate",
    "howto/replicas": "replicas health sticky standby socket.io",
    "howto/expose-a-database": "tcp udp postgres database",
    "howto/python": "python fastapi flask streamlit gradio jupyter",
    "howto/preview-from-ci": "ci preview ephemeral",
    "http": "grpc",
    "howto/upgrade": "reload sighup restart upgrade drain shutdown stop sigterm",
    "howto/start-at-boot": "home boot service autostart",
    "howto/watch-a-fleet": "offline usage billing notifications slack ntfy",
    "howto/alerts": "prometheus grafana alerts monitoring",
}


def add_search_words(app, page):
    """Sphinx ranks a page's main index entries above everything else that it finds."""
    words = SEARCH.get(app.env.current_document.docname, "").split()
    page.insert(0, index(entries=[("single", word, "", "main", None) for word in words]))


def add_navigation(app, name, source):
    """The sidebar has the sections of the first page that are lists of links, so that each page is listed once."""
    if name == "index":
        for caption, links in re.findall(r"^## (.+)\n\n(- (?:.+\n)+)", source[0], re.MULTILINE):
            pages = "\n".join(re.findall(r"\((\S+)\.md\)", links))
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"


def add_file_names(app, page):
    """Show the name of each example file, which the comment for the tests contains, as the caption of its block.

    A relative name that the page never mentions exists only for the tests, and is not shown.
    """
    text = " ".join(node.astext() for node in page.findall(lambda node: isinstance(node, _VISIBLE)))
    for comment in list(page.findall(nodes.raw)):
        name = re.search(r"<!-- test: (?:file|config) (\S+) -->", comment.astext())
        block = comment.next_node(descend=False, siblings=True)
        if name and isinstance(block, nodes.literal_block) and ("/" in name[1] or name[1] in text):
            wrapper = nodes.container(literal_block=True, classes=["literal-block-wrapper"])
            block.replace_self(wrapper)
            wrapper += [nodes.caption("", name[1]), block]
            page.set_id(wrapper)


def redirects(page):
    """Return where the former addresses on a page lead, by URL fragment. The empty fragment stands for the page."""
    found = {}
    for old, new in MOVED:
        name, _, fragment = old.partition(".md")
        if name == page:
            found[fragment] = posixpath.relpath(new.replace(".md", ".html"), posixpath.dirname(page) or ".")
    return found


def redirect_moved_sections(app, page, template, context, doctree):
    """Send a visitor on to the right page if the section in the URL has left this page."""
    if moved := redirects(page):
        app.add_js_file(None, body=f"{{ const to = {json.dumps(moved)}[location.hash]; to && location.replace(to); }}")


def redirect_moved_pages(app, error):
    """Write a page that redirects under each former name of a page."""
    for page in () if error else (old.removesuffix(".md") for old, _ in MOVED if "#" not in old):
        moved = redirects(page)
        path = Path(app.outdir, f"{page}.html")
        path.parent.mkdir(exist_ok=True)
        path.write_text(
            '<!doctype html><meta charset="utf-8"><title>This page has moved</title>\n'
            f'<script>const to = {json.dumps(moved)}; location.replace(to[location.hash] ?? to[""] + location.hash)'
            f'</script>\n<a href="{moved[""]}">This page has moved.</a>\n',
            encoding="utf-8",
        )


def setup(app):
    app.connect("doctree-read", add_file_names)
    app.connect("html-page-context", redirect_moved_sections)
    app.connect("build-finished", redirect_moved_pages)
    app.connect("source-read", add_navigation)
    app.connect("doctree-read", add_search_words)
