"""Serves the console's page and its files. They contain nothing about the fleet, which the scripts get from the API."""

from __future__ import annotations

from html import escape
from typing import Final

import attrs

from pico.net.http.responses import Response
from pico.net.pages.site import file_response
from pico.node.admin.page import html_document, html_page

_SCRIPTS: Final = ("activity", "agent", "api", "invite", "list", "main", "parts", "services", "sign-in", "words")

#: The package of each file.
FILES: Final = {
    **dict.fromkeys(["console.css", *(f"{name}.js" for name in _SCRIPTS)], "pico.node.admin.console"),
    **dict.fromkeys(("style.css", "preact.js", "icons.js"), "pico.net.pages"),
}


@attrs.frozen(kw_only=True)
class ConsoleMount:
    """The paths at which one port serves the console.

    :ivar title: the name of the cluster; may be empty.
    :ivar path: the path of the page. The query string chooses what the page shows.
    :ivar files: the path to which the name of a file is appended, with the final slash.
    :ivar api: what stands for ``/fleet`` in the paths of the API.
    :ivar sign_out: the URL to which a form posts ``sign-out=1``; empty if the viewer has no session.
    :ivar sign_in: the URL of the form for signing in; empty if reloading the page signs in.
    :ivar overview: the URL of the dashboard; empty if the viewer cannot open it.
    :ivar read_only: whether the port refuses all changes, whatever the viewer's rights are.
    :ivar connects_separately: whether the viewer reaches services with another token, whose rights are unknown.
    """

    title: str
    path: str
    files: str
    api: str
    sign_out: str = ""
    sign_in: str = ""
    overview: str = ""
    read_only: bool = False
    connects_separately: bool = False

    def page(self) -> Response:
        """Return the page, with the headers that keep other sites from reading or framing it."""
        values = {name.replace("_", "-"): str(value or "") for name, value in attrs.asdict(self).items()}
        data = "".join(f' data-{name}="{escape(value)}"' for name, value in values.items())
        body = f'<div id="console"{data}></div><noscript><p class="none">This page needs JavaScript.</p></noscript>'
        return html_page(html_document("Agents", body, self.files, "console.css", "main.js"))

    @staticmethod
    def file(name: str) -> Response | None:
        """Return a script or a style sheet; ``None`` if there is no such file."""
        return file_response(FILES[name], name) if name in FILES else None
