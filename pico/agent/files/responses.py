"""Creates the response to a request for a folder. The functions here block, so the server calls them in threads."""

from __future__ import annotations

import html
import os
import time
from collections.abc import Callable, Iterator
from email.utils import formatdate
from hashlib import blake2s
from typing import Final
from urllib.parse import unquote

import attrs

from pico.agent.files.conditions import accepts_coding, evaluate
from pico.agent.files.folder import FileReplacedError, Folder, Found, Names, View, quote_name
from pico.agent.files.media_types import DECLARATION_BYTES, media_type, text_type
from pico.agent.http.route_table import INDEX
from pico.net.http.responses import Response, error_response, wants_page
from pico.wire.http1.events import RequestHead

#: The maximum number of entries in the listing of a directory.
MAX_ENTRIES: Final = 10_000

#: How often a request is looked up if its file is replaced each time.
_ATTEMPTS: Final = 5

#: The page with which a generated site answers requests for missing files.
_NOT_FOUND_PAGE: Final = "404.html"

#: The suffixes of pre-compressed files and their content codings, the preferred one first.
_CODINGS: Final = {".br": b"br", ".zst": b"zstd", ".gz": b"gzip"}

#: Caches must revalidate each time, so that visitors see a changed file at once. The agent may compress a response
#: later, and cannot tell that from a 304 response, which needs the same Vary (RFC 9110 section 15.4.5).
_COMMON_LINES: Final = (b"Cache-Control: no-cache", b"X-Content-Type-Options: nosniff", b"Vary: Accept-Encoding")


@attrs.frozen
class FileResponse:
    """A response whose body is a part of an open file. Its receiver must close the descriptor."""

    status: int
    lines: list[bytes]
    descriptor: int
    part: range


@attrs.frozen
class Listing:
    """The listing of a directory. It takes long to create, so the server decides when to call :meth:`respond`."""

    _lookup: _Lookup
    _names: Names
    _directory: Found

    def respond(self, is_wanted: Callable[[], bool]) -> Response:
        """:param is_wanted: returns whether the client is still waiting. Otherwise the response is incomplete."""
        try:
            page = "".join(self._parts(is_wanted)).encode(errors="replace")
        except OSError as error:
            return self._lookup.failed(error)
        return Response(200, page, (b"Content-Type: text/html; charset=utf-8", *self._lookup.common_lines))

    def _parts(self, is_wanted: Callable[[], bool]) -> Iterator[str]:
        view = self._lookup.view
        names = self._names
        title = html.escape(unquote(self._lookup.path))
        first = view.first_names(self._directory, MAX_ENTRIES + 1) if is_wanted() else ()
        yield '<!doctype html>\n<meta charset="utf-8"><meta name="viewport" content="width=device-width">\n'
        yield f"<title>{title}</title>\n<h1>{title}</h1>\n<ul>\n"
        if names:
            yield '<li><a href="./../">../</a></li>\n'
        is_partial = False
        for name in first[:MAX_ENTRIES]:
            if not is_wanted():
                return
            found = view.find_in(names, self._directory, name)
            if found is not None and view.folder.bypasses_rules(names, [*names, name]):
                is_partial = True
            elif found is not None:
                slash = "/" if found.is_directory else ""
                yield f'<li><a href="./{html.escape(quote_name(name))}{slash}">{html.escape(name)}{slash}</a></li>\n'
        yield "</ul>\n"
        if is_partial:
            yield "<p>Some entries are not listed, because other access rules may apply to them.</p>\n"
        if len(first) > MAX_ENTRIES:
            yield f"<p>This directory has more entries, but only the first {MAX_ENTRIES} are listed.</p>\n"


@attrs.frozen
class Site:
    """Answers the requests for a folder.

    :ivar spa: whether missing pages are answered with the folder's index page.
    :ivar listings: whether directories without an index page are listed.
    :ivar static_site: whether pages are also served without ``.html``, and ``404.html`` and pre-compressed files are
        used.
    """

    folder: Folder
    spa: bool = False
    listings: bool = False
    static_site: bool = False
    time_of_day: Callable[[], float] = time.time

    def respond(self, head: RequestHead) -> Response | FileResponse | Listing:
        for _ in range(_ATTEMPTS):
            lookup = _Lookup(self, self.folder.view(), head, int(self.time_of_day()))
            try:
                return lookup.respond()
            except FileReplacedError:
                continue
            except OSError as error:
                return lookup.failed(error)
        return lookup.refusal(503, "file not readable", "the file keeps changing; try again")


@attrs.frozen
class _Lookup:
    """One attempt to answer a request.

    :ivar now: the time of the response, in seconds since the epoch.
    """

    site: Site
    view: View
    head: RequestHead
    now: int

    @property
    def path(self) -> bytes:
        return self.head.path.partition(b"?")[0]

    @property
    def common_lines(self) -> list[bytes]:
        return [_date_line(b"Date", self.now), *_COMMON_LINES]

    def respond(self) -> Response | FileResponse | Listing:
        if self.head.method not in (b"GET", b"HEAD"):
            return self.refusal(405, "method not allowed", "this folder is read-only", b"Allow: GET, HEAD")
        names = self.site.folder.names_in(self.path)
        response = self._existing(names) if names is not None else None
        return response or self._fallback(names) or self.failed(FileNotFoundError())

    def failed(self, error: OSError) -> Response:
        if isinstance(error, PermissionError):
            return self.refusal(403, "file not readable", "the agent has no permission to read this file")
        if not isinstance(error, FileNotFoundError):
            return self.refusal(500, "file not readable", error.strerror or "")
        if not os.path.isdir(self.site.folder.path):
            return self.refusal(503, "folder not available", "the folder does not exist at the moment; try again later")
        return self.refusal(404, "file not found", "there is no file at this address")

    def refusal(self, status: int, error: str, detail: str, *lines: bytes) -> Response:
        date = _date_line(b"Date", self.now)
        return error_response(status, error, detail, headers=self.head.headers, lines=(date, *lines))

    def _existing(self, names: Names) -> Response | FileResponse | Listing | None:
        """Return the response for a path that names a file, a page or a directory."""
        has_slash = self.path.endswith(b"/")
        found = self.view.find(names)
        if found is not None and not found.is_directory:
            if has_slash or self._evades_rule(names, found):
                return None
            return self._file(names, found)
        if self.site.static_site and names and not has_slash and (page := self._page(names)):
            return page
        if found is None:
            return None
        index = self.view.find_file([*names, INDEX])
        if index is None and not self.site.listings:
            return None
        if not has_slash:
            return self._redirect(301, b"/")
        if index is not None:
            return self._file([*names, INDEX], index)
        return Listing(self, names, found)

    def _page(self, names: Names) -> Response | FileResponse | None:
        """Return the response for a path such as ``/about`` if there is a file ``about.html``."""
        own = _with_suffix(names, ".html")
        found = self.view.find_file(own)
        if found is None or self._evades_rule(names, found):
            return None
        # At the file's own URL, the file's access rules apply.
        if self.site.folder.bypasses_rules(names, own):
            return self._redirect(307, b".html")
        return self._file(own, found)

    def _evades_rule(self, names: Names, found: Found) -> bool:
        """Return whether serving a file at the URL of ``names`` would evade a rule for one of its shorter URLs."""
        paths = {tuple(names), tuple(found.shown_names)}
        return any(self.site.folder.evades_rule(names, alias) for path in paths for alias in self._shorter_names(path))

    def _shorter_names(self, names: Names) -> Iterator[Names]:
        """Yield the other paths that serve a file, such as ``a`` for ``a.html``, ``a.gz`` or ``a/index.html``."""
        name = names[-1]
        while True:
            if name.lower() == INDEX:
                yield names[:-1]
            name, suffix = os.path.splitext(name)
            if not self.site.static_site or suffix.lower() not in (".html", *_CODINGS):
                return
            yield [*names[:-1], name]

    def _fallback(self, names: Names | None) -> Response | FileResponse | None:
        """Return the page that the site has for a missing path.

        :param names: ``None`` if the path is hidden or invalid.
        """
        folder = self.site.folder
        if names is None:
            return None
        # A missing script or image must not be answered with the application.
        is_page = not names or "." not in names[-1] or wants_page(self.head.headers)
        if self.site.spa and is_page and folder.may_fall_back(names, ()) and (found := self.view.find_file([INDEX])):
            return self._file([INDEX], found)
        page = [_NOT_FOUND_PAGE]
        if self.site.static_site and folder.may_fall_back(names, page) and (found := self.view.find_file(page)):
            lines = [self._content_type(_NOT_FOUND_PAGE, found), *self.common_lines]
            descriptor, status = self.view.open(found)
            return FileResponse(404, lines, descriptor, range(status.st_size))
        return None

    def _redirect(self, status: int, suffix: bytes) -> Response:
        # Browsers remember a permanent redirect, but the endpoint may serve something else tomorrow.
        path, mark, query = self.head.path.partition(b"?")
        return Response(status, lines=(b"Location: " + path + suffix + mark + query, *self.common_lines))

    def _file(self, names: Names, found: Found) -> Response | FileResponse:
        content_type = self._content_type(names[-1], found)
        sent, coding = self._compressed(names, found) or (found, b"")
        descriptor, status = self.view.open(sent)
        size = status.st_size
        modified = max(0, min(int(status.st_mtime), self.now))
        etag = _entity_tag(sent.path, status)
        code, part = evaluate(self.head.fields.value, etag, modified, size)
        if code in (412, 416):
            os.close(descriptor)
            if code == 412:
                return self.refusal(412, "precondition failed", "the file has changed")
            return self.refusal(
                416, "range not satisfiable", "the file is shorter", b"Content-Range: bytes */%d" % size
            )
        lines = [b"ETag: " + etag, _date_line(b"Last-Modified", modified), *self.common_lines]
        if code != 304:
            lines += [content_type, b"Content-Encoding: " + coding if coding else b"Accept-Ranges: bytes"]
        if code == 206:
            lines.append(b"Content-Range: bytes %d-%d/%d" % (part[0], part[-1], size))
        return FileResponse(code, lines, descriptor, part)

    def _compressed(self, names: Names, original: Found) -> tuple[Found, bytes] | None:
        """Return a pre-compressed copy of a file that the client accepts, and its content coding.

        Ranges always count the original bytes. A copy that is older than the original is left over from an old build,
        and an empty copy from a failed build.
        """
        if not self.site.static_site or self.head.fields.value(b"range"):
            return None
        for suffix, coding in _CODINGS.items():
            own = _with_suffix(names, suffix)
            found = self.view.find_file(own) if accepts_coding(self.head.fields.value, coding) else None
            if found is None or not found.status.st_size or int(found.status.st_mtime) < int(original.status.st_mtime):
                continue
            is_linked = list(found.shown_names) != list(own)
            if not self.site.folder.bypasses_rules(names, own) and not (is_linked and self._evades_rule(names, found)):
                return found, coding
        return None

    def _content_type(self, name: str, found: Found) -> bytes:
        kind = media_type(name)
        if kind.startswith("text/"):
            with open(self.view.open(found)[0], "rb", buffering=0) as file:
                kind = text_type(kind, file.read(DECLARATION_BYTES))
        return b"Content-Type: " + kind.encode("ascii")


def _with_suffix(names: Names, suffix: str) -> Names:
    return [*names[:-1], names[-1] + suffix]


def _entity_tag(path: str, status: os.stat_result) -> bytes:
    """Return an ETag that changes with a file, even if a reproducible build gives it the same time and size."""
    identity = (path, status.st_ino, status.st_ctime_ns, status.st_mtime_ns, status.st_size)
    return b'"%b"' % blake2s(ascii(identity).encode(), digest_size=12).hexdigest().encode()


def _date_line(name: bytes, seconds: int) -> bytes:
    return name + b": " + formatdate(seconds, usegmt=True).encode()
