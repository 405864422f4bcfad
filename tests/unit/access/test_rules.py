from __future__ import annotations

from urllib.parse import quote

from twisted.trial.unittest import SynchronousTestCase

from pico.access.mistakes import probable_mistakes
from pico.access.rules import Rules, Verdict, make_rule
from pico.config.access import AccessRule
from pico.errors import ConfigError

ALLOW, DENY, ASK, AMBIGUOUS = Verdict.ALLOW, Verdict.DENY, Verdict.ASK, Verdict.AMBIGUOUS

#: Most endpoints have these: open parts, closed parts, the office, and a password for all others.
SHOP = (
    AccessRule(allow=("everyone",), path=("/health", "/static/*"), origin="a.yaml:1"),
    AccessRule(deny=("everyone",), path=("/admin/*",), origin="a.yaml:2"),
    AccessRule(deny=("203.0.113.66",), origin="a.yaml:3"),
    AccessRule(allow=("10.0.0.0/8", "2001:db8::/32"), origin="a.yaml:4"),
    AccessRule(password="otter", method=("GET",), origin="a.yaml:5"),
)

OFFICE, STRANGER = "10.1.2.3", "203.0.113.9"

#: Request, client, verdict, and the line that decides.
CASES = [
    ("GET /health", STRANGER, ALLOW, 1),
    ("GET /health/", STRANGER, ALLOW, 1),
    ("GET /health?x=/admin/", STRANGER, ALLOW, 1),
    ("GET /healthy", STRANGER, ASK, 5),
    ("POST /static/a/b.css", STRANGER, ALLOW, 1),
    ("GET /static", STRANGER, ALLOW, 1),
    ("GET /staticfiles", STRANGER, ASK, 5),
    ("GET /admin", OFFICE, DENY, 2),
    ("GET /admin/users", OFFICE, DENY, 2),
    ("GET /x?path=/static/", STRANGER, ASK, 5),
    ("GET /", OFFICE, ALLOW, 4),
    ("GET /", "2001:db8:1::1", ALLOW, 4),
    ("GET /", "::ffff:10.1.2.3", ALLOW, 4),
    ("GET /", "203.0.113.66", DENY, 3),
    ("GET /", STRANGER, ASK, 5),
    ("HEAD /", STRANGER, ASK, 5),
    ("get /", STRANGER, ASK, 5),
    ("POST /", STRANGER, DENY, 0),
    ("OPTIONS *", STRANGER, DENY, 0),
    # The address is unknown.
    ("GET /health", "", DENY, 0),
    ("GET /", "unknown", DENY, 0),
]

#: Paths that some services take for one below /admin.
DISGUISED = [
    "/ADMIN/users",
    "//admin/users",
    "/./admin/users",
    "/x/../admin/users",
    "/static/../admin/users",
    "/static/..;/admin/users",
    "/static/..%2fadmin/users",
    "/static/%2e%2e/admin/users",
    "/static/%2E%2E%2Fadmin/users",
    "/static/%252e%252e/admin/users",
    "/static/..\\admin\\users",
    "/static/..%5cadmin%5cusers",
    "/%61dmin/users",
    "/admin%2Fusers",
    "/admin%2fusers",
    "/admin;x=1/users",
    "/admin%3bx=1/users",
    "/admin%3fx",
    "/admin%00",
    "/admin%23x",
    "/x/%2e%2e/admin/%2e%2e/x/../admin",
    "/static/%3F/%2e%2e/%2e%2e/admin/users",
    "/static/;%2f..%2f..%2fadmin/users",
    "//host/admin/users",
    "/\\host/admin/users",
    "/(S(session))/admin/users",
    "/admin./users",
    "/admin%20/users",
    "/admin::$INDEX_ALLOCATION/users",
    "/AD1F2E~1/users",
    "/adm%C4%B1n/users",
    "/static/%c0%ae%c0%ae/admin/users",
    "/static/%u002e%u002e/admin/users",
    "/static/.%09./admin/users",
    "/static/%EF%BC%8E%EF%BC%8E/admin/users",
    "/static/%2525252e%2525252e/admin/users",
    "/static/%c1%1c/admin/users",
    "/static/%e0%80%ae%e0%80%ae/admin/users",
    "/static/.%ff./admin/users",
    "/static/..%20/admin/users",
    "/static/..%00x/admin/users",
    "/static/....//admin/users",
    "/static/..%C2%A5admin/users",
    "/static/%252%09e%252%09e/admin/users",
    "/static/%EF%BC%852e%EF%BC%852e/admin/users",
    "/static../admin/users",
    "/static/x%0d%0aGET%20/admin/users",
    "/ad%09min/users",
    "/ad%E2%80%8Cmin/users",
    "/%E2%82%ACadmin/users",
    "/%E1dmin/users",
    "/%2561dmin/users",
    "/;x/admin/users",
    "/a%3C",
    "/" + "%EF%B7%BA" * 200,
    # Where these lead depends on what a service takes for a segment.
    "/x/../admin//../users",
    "/x/../admin/..;/users",
    "/x/../admin/..\\users",
    "/x/%2e%2e/admin/..%2f../users",
]

#: Unusual paths that mean the same to all services, as far as rules go.
UNUSUAL = [
    ("/static/@scope%2Fpackage", ALLOW),  # npm
    ("/api/v4/projects/group%2Fproject", ASK),  # GitLab
    ("/static/a//b", ALLOW),
    ("/static/Logo.PNG", ALLOW),
    ("/static/a%20b.txt", ALLOW),
    ("/static/100%25", ALLOW),
    ("/@scope%2Fpackage", ASK),
    ("/static/app/(auth)/[...slug]/page.js", ALLOW),
    ("/compare/main...topic", ASK),
    ("/.well-known/security.txt", ASK),
    ("/~ada/notes;v=2", ASK),
    ("/%C3%84rger", ASK),
    ("/v1/model:predict", ASK),
    ("/Photos/%C3%84pfel", ASK),
]

#: Paths of real sites and file servers, which no service reads as /admin or as the root.
ORDINARY = [
    "/_next/static/chunks/app/feed/@modal/(..)photo/[id]/page.js",
    "/_next/static/chunks/app/(...)photo/(..)(..)feed/page.js",
    "/wiki/Talk:When_Harry_Met_Sally.../Archive_1",
    "/dav/100%cacao.jpg",
    "/dav/50%10.txt",
    "/dav/More…/a.txt",
    "/dav/wait ... what",
    "/...and more",
    "/【お知らせ】.pdf",
    "/¿Qué-es",
    "/❤️",
    "/✅ admin guide.txt",
    "/€-prices",
    "/a (1).png",
    "/admin (1).png",
    "/(1)/admin",
    "/backup-2024~1.txt",
]


def _rules(*lines: AccessRule) -> Rules:
    return Rules(list(map(make_rule, lines)))


def _verdict(rules: Rules, path: str, client: str = STRANGER) -> Verdict:
    return rules.decide(b"GET", path.encode("ascii"), client).verdict


class DecisionTests(SynchronousTestCase):
    def test_first_rule_that_fits_decides(self) -> None:
        rules = _rules(*SHOP)
        for request, client, verdict, line in CASES:
            method, _, target = request.partition(" ")
            decision = rules.decide(method.encode(), target.encode(), client)
            found = decision.rule.origin if decision.rule is not None else "a.yaml:0"
            self.assertEqual((decision.verdict, found), (verdict, f"a.yaml:{line}"), (request, client))

    def test_path_that_services_read_differently_is_ambiguous_if_that_matters(self) -> None:
        rules = _rules(*SHOP)
        for path in DISGUISED:
            self.assertIs(_verdict(rules, path), AMBIGUOUS, path)
        for path, verdict in UNUSUAL:
            self.assertIs(_verdict(rules, path), verdict, path)

    def test_disguised_path_never_passes_a_rule_that_stands_after_it(self) -> None:
        rules = _rules(AccessRule(deny=("everyone",), path=("/admin/*",)), AccessRule(allow=("everyone",)))
        self.assertEqual({_verdict(rules, path) for path in DISGUISED}, {AMBIGUOUS})

    def test_ordinary_path_is_not_affected_by_rules_for_other_paths(self) -> None:
        rules = _rules(AccessRule(deny=("everyone",), path=("/admin/*", "/")), AccessRule(allow=("everyone",)))
        self.assertEqual([path for path in ORDINARY if _verdict(rules, quote(path)) is not ALLOW], [])

    def test_rule_for_a_path_with_symbols_covers_its_other_spellings(self) -> None:
        for pattern, paths in (
            ("/€/*", ("/%25E2%2582%25AC/x", "/%E2%82%AC;a/x", "/./%E2%82%AC/x")),
            ("/a (1)/b", ("/A%20(1)/b", "/a+(1)//b", "/a%20%281%29/b.")),
            ("/büro/*", ("/b%FCro/x", "/B%C3%9CRO/(1)")),
            ("/100%25ab/*", ("/100%25AB/x", "/100%2525ab/x")),
        ):
            rules = _rules(AccessRule(deny=("everyone",), path=(pattern,)), AccessRule(allow=("everyone",)))
            self.assertEqual([path for path in paths if _verdict(rules, path) is ALLOW], [], pattern)

    def test_paths_do_not_matter_without_conditions_for_them(self) -> None:
        rules = _rules(AccessRule(allow=("everyone",)))
        self.assertEqual({_verdict(rules, path) for path in DISGUISED}, {ALLOW})

    def test_letter_case_of_a_rule_does_not_open_its_path(self) -> None:
        rules = _rules(AccessRule(deny=("everyone",), path=("/Admin/*",)), AccessRule(allow=("everyone",)))
        self.assertIs(_verdict(rules, "/Admin/x"), DENY)
        self.assertIs(_verdict(rules, "/admin/x"), AMBIGUOUS)

    def test_paths_of_rules_are_written_as_people_read_them(self) -> None:
        rules = _rules(AccessRule(allow=("everyone",), path=("/Äpfel & Birnen/*", "/a%2Fb")))
        self.assertIs(_verdict(rules, "/%C3%84pfel%20&%20Birnen/1"), ALLOW)
        self.assertIs(_verdict(rules, "/%c3%84pfel%20&%20Birnen/1"), ALLOW)
        self.assertIs(_verdict(rules, "/a%2fb"), ALLOW)

    def test_different_passwords_for_two_readings_are_ambiguous(self) -> None:
        rules = _rules(AccessRule(password="one1", path=("/a/*",)), AccessRule(password="two2"))
        self.assertIs(_verdict(rules, "/b/../a/x"), AMBIGUOUS)
        rules = _rules(AccessRule(password="one1", path=("/a/*",), method=("POST",)), AccessRule(password="two2"))
        self.assertIs(_verdict(rules, "/b/../a/x"), ASK)

    def test_path_with_a_decomposed_umlaut_matches_what_browsers_send(self) -> None:
        rules = _rules(AccessRule(deny=("everyone",), path=("/bu\u0308ro/*",)), AccessRule(allow=("everyone",)))
        self.assertEqual([_verdict(rules, path) for path in ("/b%C3%BCro/x", "/bu%CC%88ro/x")], [DENY, DENY])

    def test_ipv4_mapped_address_of_a_rule_matches_the_ipv4_client(self) -> None:
        rules = _rules(AccessRule(deny=(f"::ffff:{STRANGER}",)), AccessRule(allow=("everyone",)))
        self.assertEqual([_verdict(rules, "/", client) for client in (STRANGER, OFFICE)], [DENY, ALLOW])

    def test_method_get_covers_head_but_not_the_reverse(self) -> None:
        for method, verdict in (("GET", ALLOW), ("HEAD", DENY)):
            rules = _rules(AccessRule(allow=("everyone",), method=(method,)))
            self.assertIs(rules.decide(b"GET", b"/", STRANGER).verdict, verdict)
            self.assertIs(rules.decide(b"HEAD", b"/", STRANGER).verdict, ALLOW)

    def test_rules_say_what_they_need(self) -> None:
        cases = [
            (AccessRule(allow=("everyone",)), False, False),
            (AccessRule(deny=("10.0.0.1",)), True, False),
            (AccessRule(password="otter", address=("10.0.0.0/8",)), True, True),
            (AccessRule(allow=("everyone",), path=("/x",)), False, True),
            (AccessRule(allow=("everyone",), method=("GET",)), False, True),
        ]
        for line, address, http in cases:
            rules = _rules(line)
            self.assertEqual((rules.needs_address, bool(rules.needs_http)), (address, http), line)

    def test_streams_are_decided_by_address(self) -> None:
        rules = _rules(AccessRule(allow=("10.0.0.0/8",)))
        verdicts = [rules.decide_stream(client).verdict for client in (OFFICE, STRANGER, "")]
        self.assertEqual(verdicts, [ALLOW, DENY, DENY])


class UnusualPathTests(SynchronousTestCase):
    def test_authentication_service_is_not_asked_about_a_path_that_could_lead_anywhere(self) -> None:
        rules = _rules(AccessRule(check="http://localhost:9091/"))
        for path, verdict in (
            (b"/public/../admin", AMBIGUOUS),
            (b"/public/%2e%2e/admin", AMBIGUOUS),
            (b"/public/..%2fadmin", AMBIGUOUS),
            (b"/public/..;/admin", AMBIGUOUS),
            (b"/compare/main...next?from=../a", ASK),
            (b"/projects/group%2Fname;v=1", ASK),
        ):
            self.assertEqual(rules.decide(b"GET", path, STRANGER).verdict, verdict, path)

    def test_dollar_sign_that_a_rule_encodes_matches_what_browsers_send(self) -> None:
        rules = _rules(AccessRule(allow=("everyone",), path=("/%24DATA/*",)))
        self.assertEqual(rules.decide(b"GET", b"/$DATA/a", STRANGER).verdict, ALLOW)


class MakingTests(SynchronousTestCase):
    def test_rule_that_makes_no_sense_is_refused_with_its_line(self) -> None:
        error = self.assertRaises(ConfigError, make_rule, AccessRule(path=("/x",), origin="a.yaml:7"))
        self.assertTrue(str(error).startswith("a.yaml:7: access: must have one of"), error)

    def test_rule_that_a_program_constructs_is_checked_like_a_file(self) -> None:
        for values in ({"path": ("/users/:id",)}, {"method": ("*",)}, {"password": "${PASSWORD}"}):
            self.assertRaises(ConfigError, make_rule, AccessRule(ask=True, **values))

    def test_password_is_not_shown(self) -> None:
        self.assertNotIn("otter", repr(_rules(*SHOP).rules))

    def test_rule_is_described_as_people_write_it(self) -> None:
        cases = [
            (AccessRule(deny=("everyone",), path=("/admin/*", "/x")), "deny: everyone on /admin/*, /x"),
            (AccessRule(allow=("10.0.0.0/8", "::1"), path=("/*",)), "allow: 10.0.0.0/8, ::1/128 on /*"),
            (AccessRule(password="otter", address=("10.0.0.0/8",)), "password from 10.0.0.0/8"),
            (AccessRule(password="otter", path=("/x",), method=("get",)), "password on /x (GET, HEAD)"),
        ]
        self.assertEqual([str(make_rule(line)) for line, _ in cases], [text for _, text in cases])


class HiddenRuleTests(SynchronousTestCase):
    def test_rule_that_an_earlier_one_covers_is_found(self) -> None:
        everyone = ("everyone",)
        for earlier, later, hidden in (
            (AccessRule(allow=everyone), AccessRule(deny=everyone, path=("/admin/*",)), True),
            (AccessRule(password="otter"), AccessRule(allow=("10.0.0.0/8",)), True),
            (AccessRule(allow=everyone, path=("/a/*",)), AccessRule(deny=everyone, path=("/a/b/*", "/a")), True),
            (AccessRule(allow=everyone, path=("/*",)), AccessRule(deny=everyone), True),
            (AccessRule(allow=("10.0.0.0/8", "::/0")), AccessRule(deny=("10.1.0.0/16", "2001:db8::1")), True),
            (AccessRule(allow=everyone, method=("get",)), AccessRule(deny=everyone, method=("HEAD", "GET")), True),
            # Some requests are left.
            (AccessRule(allow=everyone, path=("/a/*",)), AccessRule(deny=everyone, path=("/a/b", "/ab")), False),
            (AccessRule(allow=everyone, path=("/a",)), AccessRule(deny=everyone, path=("/a/*",)), False),
            (AccessRule(allow=everyone, path=("/a/*",)), AccessRule(deny=everyone), False),
            (AccessRule(allow=("10.1.0.0/16",)), AccessRule(deny=("10.0.0.0/8",)), False),
            (AccessRule(allow=("0.0.0.0/0",)), AccessRule(deny=("2001:db8::1",)), False),
            (AccessRule(allow=("10.0.0.0/8",)), AccessRule(deny=everyone), False),
            (AccessRule(allow=everyone, method=("HEAD",)), AccessRule(deny=everyone, method=("GET",)), False),
            (AccessRule(allow=everyone, method=("GET",)), AccessRule(deny=everyone), False),
        ):
            warnings = probable_mistakes([make_rule(earlier), make_rule(later)])
            self.assertEqual(sum("never applies" in each for each in warnings), hidden, (earlier, later))
        self.assertEqual(list(probable_mistakes(list(map(make_rule, SHOP)))), [])


class MistakeTests(SynchronousTestCase):
    def test_spelling_that_is_probably_a_mistake_gets_a_warning(self) -> None:
        for values, warning in (
            ({"path": ("/admin/",)}, "matches nothing below it, unlike a prefix in nginx; write /admin/*"),
            ({"path": ("/admin$",)}, "is taken literally"),
            ({"path": ("/admin.php",)}, "write /admin.php/*"),
            ({"method": ("FROBNICATE",)}, "not a standard HTTP method"),
            ({"address": ("0.0.0.0/0",)}, "does not match IPv6 clients"),
            ({"path": ("/v1/model:predict", "/", "/admin/*", "/admin/"), "method": ("propfind",)}, ""),
        ):
            rules = _rules(AccessRule(deny=("everyone",), **values), AccessRule(allow=("everyone",)))
            found = list(probable_mistakes(rules.rules))
            self.assertEqual([warning in each for each in found], [True] if warning else [], (values, found))
