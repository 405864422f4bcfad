from __future__ import annotations

import io
import re
from collections.abc import Callable

import attrs
from rich.console import Console
from rich.live import Live
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.admin_client import Reply
from pico.cli.nodes.status_forms import NODES, TUNNELS, UPSTREAM_ENDPOINTS, Form, Table
from pico.cli.nodes.status_watch import Documents, LiveTable, Sample, fitting, table_text, watch
from pico.errors import PicoError


class Enough(Exception):
    pass


@attrs.define
class Recorded:
    samples: list[Sample] = attrs.field(factory=list)

    def show(self, sample: Sample) -> None:
        self.samples.append(sample)


def _tunnels(*requests: int) -> dict[str, object]:
    return {
        "total": len(requests),
        "tunnels": [{"id": n, "since": "x", "requests": count} for n, count in enumerate(requests)],
    }


class WatchTests(SynchronousTestCase):
    def run_watch(self, answers: list[Callable[[], Reply]], form: Form = TUNNELS) -> tuple[Recorded, list[float]]:
        screen, slept, now = Recorded(), [], [100.0]
        waiting = list(answers)

        def ask() -> Reply:
            if not waiting:
                raise Enough
            now[0] += 0.25
            return waiting.pop(0)()

        def sleep(seconds: float) -> None:
            slept.append(seconds)
            now[0] += seconds

        self.assertRaises(Enough, watch, ask, form, screen, interval=2.0, clock=lambda: now[0], sleep=sleep)
        return screen, slept

    def test_rates_cover_the_time_since_the_last_response(self) -> None:
        screen, slept = self.run_watch(
            [lambda: Reply(_tunnels(10)), lambda: Reply(_tunnels(20, 5)), lambda: Reply(_tunnels(20, 9))]
        )
        first, second, third = (sample.rates for sample in screen.samples)
        self.assertEqual(first, {})
        self.assertEqual(second, {((0, "x"), "requests"): 5.0})
        self.assertEqual(third, {((0, "x"), "requests"): 0.0, ((1, "x"), "requests"): 2.0})
        self.assertEqual(slept, [1.75, 1.75, 1.75])

    def test_watching_continues_after_errors(self) -> None:
        def gone() -> Reply:
            raise PicoError("connection refused")

        screen, slept = self.run_watch(
            [lambda: Reply(_tunnels(10)), gone, lambda: Reply({"strange": 1}), lambda: Reply(_tunnels(16))]
        )
        errors = [sample.error for sample in screen.samples]
        self.assertEqual(errors[:2], ["", "connection refused"])
        self.assertIn("unexpected response", errors[2])
        self.assertEqual(screen.samples[3].rates, {((0, "x"), "requests"): 1.0})
        self.assertEqual(len(slept), 4)

    def test_next_request_follows_a_slow_response_at_once(self) -> None:
        slept: list[float] = []
        times = iter([0.0, 9.0, 9.0, 20.0])

        def sleep(seconds: float) -> None:
            slept.append(seconds)
            raise Enough

        self.assertRaises(
            Enough,
            watch,
            lambda: Reply([]),
            NODES,
            Recorded(),
            interval=1.0,
            clock=lambda: next(times),
            sleep=sleep,
        )
        self.assertEqual(slept, [0.0])


class DocumentsTests(SynchronousTestCase):
    def show(self, output: str, *samples: Sample) -> tuple[str, str]:
        """Show samples.

        :return: standard output and standard error.
        """
        out, errors = io.StringIO(), io.StringIO()
        documents = Documents(UPSTREAM_ENDPOINTS, output, out, errors)
        for sample in samples:
            documents.show(sample)
        return out.getvalue(), errors.getvalue()

    def test_documents_can_be_told_apart_in_each_format(self) -> None:
        samples = [Sample(Reply({"e": count}), "", {}) for count in (1, 2)]
        self.assertEqual(self.show("yaml", *samples), ("e: 1\n---\ne: 2\n", ""))
        self.assertEqual(self.show("json", *samples), ('{"e": 1}\n{"e": 2}\n', ""))
        self.assertEqual(
            self.show("table", *samples),
            ("ENDPOINT  UPSTREAMS\ne                 1\n\nENDPOINT  UPSTREAMS\ne                 2\n", ""),
        )

    def test_repeated_error_is_printed_once(self) -> None:
        failed, worked = Sample(None, "gone", {}), Sample(Reply({"e": 1}), "", {})
        out, errors = self.show("yaml", failed, failed, worked, failed, Sample(None, "other", {}))
        self.assertEqual((out, errors), ("e: 1\n", "pico: gone\npico: gone\npico: other\n"))


class LiveTableTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stream = io.StringIO()
        self.console = Console(
            file=self.stream, force_terminal=True, width=100, height=12, color_system=None, legacy_windows=False
        )

    def draw(self, form: Form, *samples: Sample) -> list[str]:
        """Draw samples one over the other.

        :return: the lines of the last picture.
        """
        with Live(console=self.console, screen=True, auto_refresh=False) as live:
            screen = LiveTable(form, live, "title", lambda: "12:00:00")
            for sample in samples:
                screen.show(sample)
        picture = re.split(r"\x1b\[H", self.stream.getvalue())[-1]
        return [line.rstrip() for line in re.sub(r"\x1b\[[0-9;?]*[a-z]", "", picture).splitlines()]

    def test_live_table_has_a_heading_and_rates(self) -> None:
        key = ((0, "x"), "requests")
        lines = self.draw(TUNNELS, Sample(Reply(_tunnels(7)), "", {key: 2.5}))
        self.assertEqual(lines[0], "12:00:00  title")
        self.assertIn("REQ/S", lines[2])
        self.assertIn("2.5", lines[3])

    def test_live_table_is_redrawn_in_place_and_the_terminal_restored(self) -> None:
        self.draw(UPSTREAM_ENDPOINTS, *[Sample(Reply({"e": count}), "", {}) for count in range(3)])
        written = self.stream.getvalue()
        self.assertNotRegex(written, r"\x1b\[[0-9]*[JK]")
        for begin, end in (("\x1b[?1049h", "\x1b[?1049l"), ("\x1b[?25l", "\x1b[?25h")):
            self.assertLess(written.index(begin), written.index(end))
            self.assertEqual((written.count(begin), written.count(end)), (1, 1))

    def test_last_table_remains_below_an_error(self) -> None:
        lines = self.draw(UPSTREAM_ENDPOINTS, Sample(Reply({"e": 1}), "", {}), Sample(None, "connection refused", {}))
        self.assertEqual(lines[1:3], ["connection refused", "last response at 12:00:00:"])
        self.assertEqual(lines[4].split(), ["e", "1"])
        lines = self.draw(UPSTREAM_ENDPOINTS, Sample(None, "connection refused", {}))
        self.assertEqual(lines[1], "connection refused")

    def test_rows_that_do_not_fit_are_counted(self) -> None:
        value = {f"e{number:03}": number for number in range(100)}
        lines = self.draw(UPSTREAM_ENDPOINTS, Sample(Reply(value), "", {}))
        self.assertLessEqual(len(lines), 12)
        shown = len([line for line in lines if line.startswith("e0")])
        self.assertIn(f"and {100 - shown} more", lines)
        self.assertGreater(shown, 4)


class FittingTests(SynchronousTestCase):
    def test_spare_columns_are_omitted_in_order(self) -> None:
        table = Table(("A", "BB", "CCC"), [["1234", "12345", "\u4e16\u754c"]], spare=["BB", "A"])
        for width, columns in [(17, 3), (16, 2), (10, 2), (9, 1), (1, 1)]:
            self.assertEqual(len(fitting(table, width).columns), columns, width)
        self.assertEqual(list(fitting(table, 9).columns), ["CCC"])

    def test_tunnels_fit_80_columns(self) -> None:
        tunnel = {
            "id": 12345,
            "endpoint": "my-endpoint",
            "agent_addr": "172.18.100.100:39084",
            "requests": 123_456_789,
            "bytes_received": 10**12,
        }
        table = fitting(TUNNELS.table(Reply({"total": 1, "tunnels": [tunnel]}), {}), 80)
        self.assertTrue({"ENDPOINT", "AGENT", "REQ/S", "IN/S", "OUT/S"} <= set(table.columns))
        console = Console(file=io.StringIO(), width=80, color_system=None)
        self.assertNotIn("\u2026", table_text(table, console=console))


class TableTextTests(SynchronousTestCase):
    def test_text_is_neither_truncated_nor_coloured(self) -> None:
        text = table_text(Table(("A", "STATUS"), [["x" * 300, "active"]], caption="above"))
        self.assertEqual(text.splitlines()[0], "above")
        self.assertIn("x" * 300 + "  active\n", text)
        self.assertNotIn("\x1b", text)

    def test_markup_is_not_interpreted(self) -> None:
        self.assertIn("[red]:smile:[/red]", table_text(Table(("A",), [["[red]:smile:[/red]"]])))
