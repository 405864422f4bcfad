"""The HTML pages that visitors of a protected endpoint see, such as the password form.

The pages load no other resources, and their Content-Security-Policy allows the inline style by its hash.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Sequence
from hashlib import sha256
from html import escape
from typing import Final

import attrs

from pico.base.style import STYLE

#: The positions after a dot or ``@`` at which a long host or email address may wrap.
_BREAK: Final = re.compile(r"(?<=[.@])(?=.)")

_PAGE: Final = """<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="robots" content="noindex"><title>{title}</title><link rel="icon" href="data:,">
<style>{style}</style>{head}</head>
<body><header translate="no"><span>{host}</span></header>
<main>{content}</main><footer>Connected by <b>pico</b></footer></body></html>
"""

#: The response headers of every page. They forbid caching, and showing the page in a frame.
PAGE_LINES: Final = (
    b"Content-Type: text/html; charset=utf-8",
    b"X-Content-Type-Options: nosniff",
    b"Cache-Control: no-store",
    b"Referrer-Policy: no-referrer",
    b"Content-Security-Policy: default-src 'none'; img-src data:; form-action 'self'; frame-ancestors 'none'; "
    b"base-uri 'none'; style-src 'sha256-" + b64encode(sha256(STYLE.encode()).digest()) + b"'",
)

# It opens the page as soon as the owner has answered.
_SCRIPT: Final = """setInterval(async () => {
  if ((await fetch("", {method: "HEAD"})).status != 202) location.reload()
}, 3000)"""

#: Header lines of the page on which visitors wait for the owner.
WAITING_LINES: Final = (
    *PAGE_LINES[:-1],
    PAGE_LINES[-1] + b"; connect-src 'self'; script-src 'sha256-" + b64encode(sha256(_SCRIPT.encode()).digest()) + b"'",
)

#: The name of the hidden field that distinguishes Pico's forms from the forms of the service.
MARK: Final = "pico-access"

#: Tells a visitor that an upload or a form has not reached the service.
NOT_RECEIVED: Final = '<p class="warn">What you have just sent was not received. Continue, and then send it again.</p>'

# The hidden user name keeps password managers from offering the visitor's other accounts.
_FORM: Final = """<form method="post"><{level}>{heading}</{level}>
<p id="whose">Its owner gave it to you. This is not the password of your email or any other account.</p>{problem}
<input name="username" autocomplete="username" value="{host}" hidden><input name="{mark}" value="1" hidden>
<label for="p">Password</label><div class="row"><input id="p" name="password" type="password"
 autocomplete="current-password" aria-describedby="{described}" required{focus}{invalid}>
<button>Continue</button></div></form>"""


def password_form(host: str, problem: str = "", *, wrong: bool = False, first: bool = True) -> str:
    """Return the HTML of the password form, which is submitted to the URL of the page that shows it.

    :param problem: an error message about the previous attempt.
    :param wrong: whether the previous password was wrong.
    :param first: whether the form is the first part of the page.
    """
    kind = "bad" if wrong else "warn"
    return _FORM.format(
        level="h1" if first else "h2",
        heading=f"{'Password' if first else 'Or enter the password'} for {escape(host)}",
        host=escape(host),
        mark=MARK,
        problem=f'\n<p class="{kind}" id="result">{escape(problem)}</p>' if problem else "",
        described="result whose" if problem else "whose",
        focus=" autofocus" if first else "",
        invalid=' aria-invalid="true"' if wrong else "",
    )


def entry_page(host: str, title: str, parts: Sequence[str]) -> bytes:
    """Return the page that shows a visitor all authentication methods of a rule.

    :param parts: the HTML of each method.
    """
    return _page(host, title, "\n".join(parts))


_ACCESS_REQUEST_FORM: Final = """<form method="post"><{level}>{heading}</{level}>
<p id="sees">The owner sees your name, your browser and your network address.</p>{problem}
<label for="name">Your name</label><input name="{mark}" value="1" hidden>
<div class="row"><input id="name" name="name" autocomplete="name" maxlength="40" aria-describedby="sees" required>
<button>Request</button></div></form>"""


def access_request_form(problem: str = "", *, first: bool = True) -> str:
    """Return the HTML of the form with which a visitor requests access. See :func:`password_form` for the
    parameters.
    """
    return _ACCESS_REQUEST_FORM.format(
        level="h1" if first else "h2",
        heading="Request access" if first else "Or request access",
        mark=MARK,
        problem=f'\n<p class="warn">{escape(problem)}</p>' if problem else "",
    )


def again_part(name: str) -> str:
    """Return the HTML that lets a visitor repeat an access request that the owner has not answered."""
    return (
        "<h1>No answer</h1><p>The owner may be away.</p>"
        f'<form method="post"><input name="{MARK}" value="1" hidden>'
        f'<input name="name" value="{escape(name)}" hidden><p><button>Request again</button></p></form>'
    )


def waiting_page(host: str, number: int, name: str) -> bytes:
    """Return the page on which a visitor waits for the owner's approval. Send it with :data:`WAITING_LINES`."""
    content = (
        f"<h1>{number}: waiting to be let in</h1>"
        f"<p>You have requested access as <bdi>{escape(name)}</bdi>. If you can talk to the owner, say your "
        f"number. The page opens here by itself.</p><script>{_SCRIPT}</script>"
    )
    refresh = '<noscript><meta http-equiv="refresh" content="5"></noscript>'
    return _page(host, f"{number}: waiting to be let in", content, refresh)


def notice_page(host: str, heading: str, text: str, code: str = "") -> bytes:
    """Return a page with only a heading and a message.

    :param code: the request ID, by which the owner can find the reason in the log.
    """
    number = f" <code>{escape(code)}</code>" if code else ""
    return _page(host, f"{heading}: {host}", f"<h1>{escape(heading)}</h1><p>{escape(text)}{number}</p>")


@attrs.frozen
class PageLink:
    """A hyperlink that is shown as a button.

    :ivar main: whether it is the highlighted, primary button.
    """

    text: str
    url: str
    main: bool = True

    def __str__(self) -> str:
        kind = " class=main" if self.main else ""
        return f'<a{kind} href="{escape(self.url)}">{escape(self.text)}</a>'


def link_part(heading: str, text: str, links: Sequence[PageLink]) -> str:
    """Return the HTML of a heading, a message and a row of links.

    Links can lead to other hosts. A form could not, because browsers apply ``form-action`` to redirects, too.
    """
    row = f'<p class="row">{" ".join(map(str, links))}</p>' if links else ""
    return f"<h1>{_breaking(heading)}</h1>{f'<p>{escape(text)}</p>' if text else ''}{row}"


def link_page(host: str, heading: str, text: str, links: Sequence[PageLink] = ()) -> bytes:
    """Return a page with only a heading, a message and a row of links."""
    return _page(host, heading, link_part(heading, text, links))


def account_page(host: str, email: str, url: str) -> bytes:
    """Return the page for a logged-in person whose account no rule allows.

    :param url: the URL that begins a login with another account.
    """
    text = "Use another account, or ask the owner to add this one."
    return link_page(host, f"{email} has no access", text, [PageLink("Use another account", url)])


def _breaking(text: str) -> str:
    return "<wbr>".join(map(escape, _BREAK.split(text)))


def _page(host: str, title: str, content: str, head: str = "") -> bytes:
    # The whole name, because its end says whose it is.
    return _PAGE.format(title=escape(title), style=STYLE, host=_breaking(host), content=content, head=head).encode()
