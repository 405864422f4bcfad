"""Records ``make demo`` for the README: ``python -m dev.demo_pictures``.

The demo runs in a terminal emulator, while a client sends one request after the other. A node that holds a tunnel is
killed between two requests, and started again. Each different screen becomes a frame of an animated SVG. Afterwards,
an agent is frozen for a picture of the console.
"""

from __future__ import annotations

import os
import pty
import re
import select
import signal
import time
from collections.abc import Callable
from html import escape

import pyte

from tests.system.http_client import fetch
from tests.system.processes import ROOT, clean_environment
from tests.unit.testing.browser import Visitor

PICTURES = ROOT / "docs" / "_static"

COLUMNS = 100
ROWS = 60
LINE_HEIGHT = 17

_COLORS = {"active": "#57ab5a", "unreachable": "#f47067", "killed": "#f47067"}


class Recorder:
    """:ivar frames: the second at which each screen has appeared, and its lines."""

    def __init__(self) -> None:
        self.process, self._terminal = pty.fork()
        if not self.process:
            os.chdir(ROOT)
            os.execvpe("make", ["make", "demo"], clean_environment({"TERM": "xterm", "COLUMNS": str(COLUMNS)}))
        self._screen = pyte.Screen(COLUMNS, ROWS)
        self._stream = pyte.ByteStream(self._screen)
        self.frames: list[tuple[float, list[str]]] = []
        self.statuses: list[int] = []

    @property
    def text(self) -> str:
        return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    def press(self, key: str) -> None:
        os.write(self._terminal, key.encode())

    def wait_for(self, pattern: str, step: Callable[[], object] = lambda: None) -> re.Match[str]:
        deadline = time.monotonic() + 90
        while (found := re.search(pattern, self.text)) is None:
            if time.monotonic() > deadline:
                raise AssertionError(f"the demo does not show {pattern}:\n{self.text}")
            self._read()
            step()
        return found

    def record(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self._read()
            self.step()

    def step(self) -> None:
        """Send a request, and keep a frame at most twice a second."""
        self.statuses.append(fetch(8000, endpoint="my-endpoint").status)
        if not self.frames or time.monotonic() - self.frames[-1][0] >= 0.5:
            table = self.text.splitlines()[-9:]
            failed = len(self.statuses) - self.statuses.count(200)
            counts = f"Requests of a client meanwhile: {len(self.statuses)} sent, {failed} failed"
            self.frames.append((time.monotonic(), ["$ make demo", "...", *table, "", counts]))

    def _read(self) -> None:
        while select.select([self._terminal], [], [], 0.05)[0]:
            self._stream.feed(os.read(self._terminal, 65_536))


def as_svg(frames: list[tuple[float, list[str]]]) -> str:
    """Stack the frames, and move the stack past a window."""
    height = (len(frames[0][1]) + 1) * LINE_HEIGHT + 8
    start = frames[0][0]
    length = frames[-1][0] - start + 3
    steps = []
    texts = []
    for number, (second, lines) in enumerate(frames):
        steps.append(f"{100 * (second - start) / length:.1f}% {{ transform: translateY({-number * height}px) }}")
        for row, line in enumerate(lines, 1):
            text = re.sub(
                "|".join(_COLORS), lambda word: f'<tspan fill="{_COLORS[word[0]]}">{word[0]}</tspan>', escape(line)
            )
            texts += [f'<text x="16" y="{number * height + row * LINE_HEIGHT + 8}">{text}</text>'] if line else []
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 800 {height}" font-size="12.5" fill="#cdd9e5"',
            """  font-family="ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace">""",
            "<title>make demo: a node is killed and started again, and no request fails</title>",
            f"<style>text {{ white-space: pre }} g {{ animation: play {length:.1f}s step-end infinite }}",
            "@keyframes play {",
            *steps,
            "}</style>",
            f'<rect width="800" height="{height}" rx="8" fill="#1c2128"/><svg height="{height}"><g>',
            *texts,
            "</g></svg></svg>\n",
        ]
    )


def take_picture(link: str) -> None:
    visitor = Visitor([link], size=(1200, 400), dark=False, scripts=True)
    visitor.page.goto(link)
    visitor.page.wait_for_selector("text=plant-2")
    visitor.page.screenshot(path=PICTURES / "agents.png")


def main() -> None:
    demo = Recorder()
    try:
        number = demo.wait_for(r"pico-(\d)-\w+ +active +\d+ +[1-9]")[1]
        member = int(demo.wait_for(r"kill -STOP (\d+)")[1])
        link = "".join(demo.wait_for(r"(http://\S+#token=\S+(\n\S+)*)\n\n")[1].split())
        demo.wait_for(r"(?s)(has joined.*){3}Press")
        demo.record(2)
        demo.press(number)
        demo.wait_for(f"node {number} was killed")
        demo.wait_for("unreachable", demo.step)
        demo.record(3)
        demo.press(number)
        demo.wait_for(rf"pico-{number}-\w+ +active", demo.step)
        demo.record(1)
        if set(demo.statuses) != {200}:
            raise AssertionError(f"a request has failed: {demo.statuses}")
        (PICTURES / "demo.svg").write_text(as_svg(demo.frames))
        os.kill(member, signal.SIGSTOP)
        demo.wait_for("has been offline")
        take_picture(link)
    finally:
        demo.press("\x03")
        os.waitpid(demo.process, 0)


if __name__ == "__main__":
    main()
