"""What a real directory gives to requests."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from pico.access.rules import make_rule
from pico.agent.files.folder import FileReplacedError, Folder
from pico.agent.files.responses import MAX_ENTRIES, FileResponse, Listing, Site
from pico.config.access import AccessRule
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import HeaderCache
from tests.unit.agent.files.folders import make_link

FILES = (
    "index.html",
    "a b.js",
    "x.tar.gz",
    "docs/index.html",
    "sub/a&b c.txt",
    "sub/.env",
    ".git/config",
    "agent.yaml",
)
MODIFIED, EARLIER = "Sun, 09 Sep 2001 01:46:40 GMT", "Sat, 08 Sep 2001 01:46:40 GMT"
EVERYONE = AccessRule(allow=("everyone",))


def make_head(target: str, *lines: str, method: bytes = b"GET") -> RequestHead:
    fields = HeaderCache().fields("\r\n".join(["Host: e", *lines]).encode())
    return RequestHead(method, target.encode(), target.encode(), 11, b"e", fields)


class FolderTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name) / "site"
        self.write(*FILES, ".well-known/a", "state/key", "../site-outside/secret")
        self.serve()

    def serve(self, *rules: AccessRule, prefix: str = "", **options: bool) -> None:
        private = [str(self.root / "agent.yaml"), str(self.root / "state")]
        folder = Folder(str(self.root), prefix=prefix, rules=list(map(make_rule, rules)), private=lambda: private)
        self.site = Site(folder, **options)

    def get(self, target: str, *lines: str, method: bytes = b"GET") -> tuple[int, str]:
        response = self.site.respond(make_head(target, *lines, method=method))
        if isinstance(response, Listing):
            response = response.respond(lambda: True)
        self.headers = dict(line.decode().split(": ", 1) for line in response.lines)
        if not isinstance(response, FileResponse):
            return response.status, response.body.decode() if response.status == 200 else ""
        with open(response.descriptor, encoding="latin-1") as file:
            return response.status, file.read()[response.part.start : response.part.stop]

    def write(self, *names: str) -> None:
        for name in names:
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(name)
            os.utime(self.root / name, (10**9, 10**9))


class SiteTests(FolderTestCase):
    def test_files_and_index_pages_have_their_content_type(self) -> None:
        for target, name, kind in [
            ("/", "index.html", "text/html; charset=utf-8"),
            ("/docs/?a", "docs/index.html", "text/html; charset=utf-8"),
            ("/a%20b.js", "a b.js", "text/javascript; charset=utf-8"),
            ("/x.tar.gz", "x.tar.gz", "application/gzip"),
            ("/.well-known/a", ".well-known/a", "application/octet-stream"),
        ]:
            self.assertEqual((self.get(target), self.headers["Content-Type"]), ((200, name), kind))
            self.assertNotIn("Content-Encoding", self.headers)
        self.assertEqual(self.get("/", method=b"PUT")[0], 405)

    def test_directory_redirects_to_its_public_path_with_a_slash(self) -> None:
        self.serve(prefix="/files")
        for target, location in [("/files", "/files/"), ("/files/docs?a=b", "/files/docs/?a=b")]:
            self.assertEqual((self.get(target)[0], self.headers["Location"]), (301, location))

    def test_hidden_and_outside_files_are_not_found_by_any_name(self) -> None:
        for name, target in [("out", "../site-outside"), ("git", ".git"), ("own", "agent.yaml"), ("loop", "loop")]:
            make_link(self.root / name, target)
        os.link(self.root / "agent.yaml", self.root / "hard")
        os.mkfifo(self.root / "fifo")
        self.serve(listings=True)
        for target in (
            *("/sub/.env", "/sub/%2eenv", "/.git/config", "/git/config", "/agent.yaml", "/own", "/hard", "/state/key"),
            *("/out/secret", "/out/", "/../site-outside/secret", "/%2e%2e%2fsite-outside/secret", "//docs", "/loop"),
            *("/fifo", "/a%00", "/docs%2Findex.html", "/index.html/", "/%ff", "/" + "x" * 5000, "*"),
        ):
            self.assertEqual(self.get(target)[0], 404, target)
        self.assertEqual(self.get("/", "Range: bytes=0-0")[0], 206)
        (self.root / "index.html").unlink()
        self.assertEqual(self.get("/")[1].count("<li>"), len([".well-known", "a b.js", "docs", "sub", "x.tar.gz"]))

    def test_link_that_is_swapped_in_after_the_lookup_is_not_followed(self) -> None:
        view = self.site.folder.view()
        found = view.find(["docs", "index.html"])
        (self.root / "docs").rename(self.root.parent / "moved")
        make_link(self.root / "docs", self.root.parent / "moved")
        self.assertRaises(OSError, view.open, found)

    def test_link_inside_the_folder_works_unless_it_bypasses_a_rule(self) -> None:
        make_link(self.root / "latest", "docs")
        self.assertEqual(self.get("/latest/"), (200, "docs/index.html"))
        self.serve(AccessRule(password="otter", path=("/docs/*",)), AccessRule(allow=("everyone",)))
        self.assertEqual(self.get("/latest/")[0], 404)

    def test_listing_is_opt_in_and_escaped(self) -> None:
        self.assertEqual(self.get("/sub/")[0], 404)
        self.serve(listings=True)
        self.assertIn('<a href="./a&amp;b%20c.txt">a&amp;b c.txt</a>', self.get("/sub/")[1])

    def test_single_page_application_answers_pages_but_not_missing_assets(self) -> None:
        self.serve(spa=True)
        self.assertEqual(self.get("/users/7"), (200, "index.html"))
        self.assertEqual(self.get("/users/a.b", "Accept: text/html"), (200, "index.html"))
        self.assertEqual([self.get(each)[0] for each in ("/missing.js", "/.git/config")], [404, 404])
        self.serve(AccessRule(password="otter", path=("/",)), AccessRule(allow=("everyone",)), spa=True)
        self.assertEqual(self.get("/users/7")[0], 404)

    def test_ranges_and_conditions(self) -> None:
        self.get("/")
        etag, whole = self.headers["ETag"], (200, "index.html")
        for lines, expected in [
            (["Range: bytes=1-3"], (206, "nde")),
            (["Range: bytes=6-99"], (206, "html")),
            (["Range: bytes=-4"], (206, "html")),
            (["Range: bytes=10-"], (416, "")),
            (["Range: bytes=-0"], (416, "")),
            (["Range: bytes=3-1"], whole),
            (["Range: bytes=0-1,3-4"], whole),
            (["Range: bytes=6-", f"If-Range: {etag}"], (206, "html")),
            (["Range: bytes=6-", f"If-Range: {MODIFIED}"], (206, "html")),
            (["Range: bytes=6-", f"If-Range: W/{etag}"], whole),
            (["Range: bytes=6-", f"If-Range: {EARLIER}"], whole),
            ([f'If-None-Match: "x", W/{etag}'], (304, "")),
            (['If-None-Match: "x"', f"If-Modified-Since: {MODIFIED}"], whole),
            ([f"If-Modified-Since: {MODIFIED}"], (304, "")),
            ([f"If-Modified-Since: {EARLIER}"], whole),
            (["If-Modified-Since: yesterday"], whole),
            (['If-Match: "x"'], (412, "")),
            ([f"If-Match: {etag}"], whole),
            ([f"If-Unmodified-Since: {EARLIER}"], (412, "")),
        ]:
            self.assertEqual(self.get("/", *lines), expected, lines)

    def test_usual_media_types_are_known(self) -> None:
        for name, kind in [
            ("a.ts", "video/mp2t"),
            ("a.MPD", "application/dash+xml"),
            ("a.rss", "application/rss+xml"),
            ("a.epub", "application/epub+zip"),
            ("a.wasm", "application/wasm"),
            (".well-known/apple-app-site-association", "application/json"),
        ]:
            self.write(name)
            self.assertEqual((self.get(f"/{name}")[0], self.headers["Content-Type"]), (200, kind))

    def test_character_set_that_a_file_declares_is_not_overridden(self) -> None:
        for name, content, kind in [
            ("a.html", b'<!doctype html><META Charset="windows-1252">', "text/html"),
            ("a.html", b'<meta http-equiv=content-type content="text/html; charset=Shift_JIS">', "text/html"),
            ("a.html", b"<meta charset=UTF-8>", "text/html; charset=utf-8"),
            ("a.html", b"<p>charset=latin1", "text/html; charset=utf-8"),
            ("a.css", b'@charset "iso-8859-1";', "text/css"),
            ("a.txt", "a".encode("utf-16"), "text/plain"),
            ("a.txt", b"<meta charset=latin1>", "text/plain; charset=utf-8"),
        ]:
            (self.root / name).write_bytes(content)
            self.assertEqual(self.get(f"/{name}"), (200, content.decode("latin-1")))
            self.assertEqual(self.headers["Content-Type"], kind, content)

    def test_new_file_with_the_same_time_and_size_has_a_new_entity_tag(self) -> None:
        self.get("/")
        condition = f"If-None-Match: {self.headers['ETag']}"
        self.write("index.htmx")
        (self.root / "index.htmx").replace(self.root / "index.html")
        self.assertEqual(self.get("/", condition, f"If-Modified-Since: {MODIFIED}"), (200, "index.htmx"))

    def test_responses_are_dated_and_no_file_is_newer(self) -> None:
        self.site = Site(self.site.folder, listings=True, time_of_day=lambda: 10**9 - 86_400)
        for target in ("/docs", "/sub/", "/missing", "/"):
            self.get(target)
            self.assertEqual(self.headers["Date"], EARLIER, target)
        self.assertEqual(self.headers["Last-Modified"], EARLIER)
        vary = self.headers["Vary"]
        self.assertEqual((self.get("/", "If-None-Match: *")[0], self.headers["Vary"]), (304, vary))

    def test_file_that_is_replaced_after_the_lookup_is_served_in_its_new_version(self) -> None:
        view = self.site.folder.view()
        found = view.find(["index.html"])
        self.write("a longer file")
        (self.root / "a longer file").replace(self.root / "index.html")
        if sys.platform == "win32":  # where a new file has to be looked up again
            self.assertRaises(FileReplacedError, view.open, found)
            found = view.find(["index.html"])
        descriptor, status = view.open(found)
        os.close(descriptor)
        self.assertEqual(status.st_size, len("a longer file"))

    def test_release_that_is_removed_during_a_request_is_replaced_by_the_next_one(self) -> None:
        self.write("old/a.txt", "new/a.txt")
        current = self.root / "current"
        make_link(current, "old")

        def deploy() -> list[str]:
            if (self.root / "old").exists():
                current.unlink()
                make_link(current, "new")
                (self.root / "old").rename(self.root / "removed")
            return []

        self.site = Site(Folder(str(current), private=deploy))
        self.assertEqual(self.get("/a.txt"), (200, "new/a.txt"))

    def test_kubernetes_volume_is_served_without_its_hidden_names(self) -> None:
        version = "..2030_01_01_00_00_00.123"
        self.write(f"sub/{version}/a.txt", f"sub/{version}/b/c.txt", f"sub/{version}/.env")
        for name, target in [("..data", version), ("a.txt", "..data/a.txt"), ("b", "..data/b"), ("e", "..data/.env")]:
            make_link(self.root / "sub" / name, target)
        self.serve(AccessRule(deny=("everyone",), path=("/admin/*",)), EVERYONE, listings=True)
        self.assertEqual([self.get(each)[0] for each in ("/sub/a.txt", "/sub/b/c.txt")], [200, 200])
        self.assertIn("c.txt", self.get("/sub/b/")[1])
        for target in ("/sub/..data/a.txt", f"/sub/{version}/a.txt", "/sub/e"):
            self.assertEqual(self.get(target)[0], 404, target)

    def test_missing_folder_is_unavailable_until_it_appears(self) -> None:
        self.site = Site(Folder(str(self.root / "disk")))
        self.assertEqual(self.get("/")[0], 503)
        self.write("disk/index.html")
        self.assertEqual([self.get(each)[0] for each in ("/", "/missing")], [200, 404])


class ListingTests(FolderTestCase):
    def test_large_directory_is_listed_from_its_first_name(self) -> None:
        for number in range(MAX_ENTRIES + 50):
            os.link(self.root / "index.html", self.root / "sub" / f"{number:05}")
        self.serve(listings=True)
        page = self.get("/sub/")[1]
        self.assertEqual(re.findall(r">([0-9]+)</a>", page), [f"{number:05}" for number in range(MAX_ENTRIES)])
        self.assertIn("only the first 10000", page)

    def test_listing_ends_when_its_client_leaves(self) -> None:
        self.write("many/a", "many/b", "many/c")
        self.serve(listings=True)
        waiting = iter([True, True, False])
        page = self.site.respond(make_head("/many/")).respond(lambda: next(waiting)).body
        self.assertEqual(re.findall(rb">([a-z])</a>", page), [b"a"])

    def test_listing_says_that_it_omits_protected_entries(self) -> None:
        self.write("sub/secret.txt")
        self.serve(AccessRule(password="otter", path=("/sub/secret.txt",)), EVERYONE, listings=True)
        page = self.get("/sub/")[1]
        self.assertNotIn("secret", page)
        self.assertIn("Some entries are not listed", page)


class StaticSiteTests(FolderTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.write("about.html", "about.html.gz", "about/team.html", "404.html", "a.js", "a.js.br", "a.js.gz")

    def test_nothing_has_a_second_address_without_the_setting(self) -> None:
        self.assertEqual([self.get(each) for each in ("/about", "/missing")], [(404, "")] * 2)
        self.assertEqual(self.get("/a.js", "Accept-Encoding: br"), (200, "a.js"))

    def test_pages_need_no_extension_and_missing_files_get_the_page_of_the_site(self) -> None:
        self.serve(prefix="/p", static_site=True)
        for target, expected in [
            ("/p/about?a", (200, "about.html")),
            ("/p/about.html", (200, "about.html")),
            ("/p/about/team", (200, "about/team.html")),
            ("/p/docs/", (200, "docs/index.html")),
            ("/p/docs", (301, "")),
            ("/p/missing", (404, "404.html")),
            ("/p/agent.yaml", (404, "404.html")),
        ]:
            self.assertEqual(self.get(target), expected, target)
        self.assertEqual(self.get("/p/missing", "If-None-Match: *", "Range: bytes=1-"), (404, "404.html"))

    def test_current_compressed_copy_is_sent_to_clients_that_accept_it(self) -> None:
        self.serve(static_site=True)
        tags = set()
        for lines, expected, coding in [
            (["Accept-Encoding: gzip, br"], (200, "a.js.br"), "br"),
            (["Accept-Encoding: GZIP;q=0.5, br;q=0.0"], (200, "a.js.gz"), "gzip"),
            (["Accept-Encoding: zstd, brx"], (200, "a.js"), None),
            (["Accept-Encoding: br", "Range: bytes=1-"], (206, ".js"), None),
        ]:
            self.assertEqual((self.get("/a.js", *lines), self.headers.get("Content-Encoding")), (expected, coding))
            self.assertEqual(self.headers["Content-Type"], "text/javascript; charset=utf-8")
            tags.add(self.headers["ETag"])
        self.assertEqual(len(tags), 3)
        (self.root / "a.js").write_text("newer")
        self.assertEqual(self.get("/a.js", "Accept-Encoding: gzip, br"), (200, "newer"))

    def test_rule_for_one_address_of_a_file_cannot_be_evaded_at_another(self) -> None:
        for protected, target, expected in [
            ("/about.html", "/about", (307, "")),
            ("/about.html", "/about.html", (200, "about.html.gz")),
            ("/about.html", "/about.html.gz", (404, "404.html")),
            ("/about/*", "/about", (200, "about.html.gz")),
            ("/about/*", "/about.html", (404, "404.html")),
            ("/about", "/about.html.gz", (404, "404.html")),
            ("/a.js.gz", "/a.js", (200, "a.js")),
            ("/404.html", "/missing", (404, "")),
        ]:
            self.serve(AccessRule(password="otter", path=(protected,)), EVERYONE, static_site=True)
            self.assertEqual(self.get(target, "Accept-Encoding: gzip"), expected, (protected, target))

    def test_rule_for_a_short_url_covers_the_index_file_and_links_to_a_compressed_copy(self) -> None:
        make_link(self.root / "latest.js.gz", "a.js.gz")
        (self.root / "latest.js").write_text("own")
        os.utime(self.root / "latest.js", (1, 1))
        self.serve(AccessRule(deny=("everyone",), path=("/docs", "/a.js")), EVERYONE, static_site=True)
        for target in ("/docs/index.html", "/docs/index", "/latest.js.gz"):
            self.assertEqual(self.get(target)[0], 404, target)
        self.assertEqual(self.get("/latest.js", "Accept-Encoding: gzip"), (200, "own"))

    def test_empty_compressed_copy_is_not_sent(self) -> None:
        self.serve(static_site=True)
        (self.root / "a.js.gz").write_bytes(b"")
        self.assertEqual(self.get("/a.js", "Accept-Encoding: gzip"), (200, "a.js"))

    def test_file_that_a_rule_allows_is_served_although_its_other_address_is_denied(self) -> None:
        self.serve(AccessRule(allow=("everyone",), path=("/about.html",)), static_site=True)
        self.assertEqual(self.get("/about.html"), (200, "about.html"))
