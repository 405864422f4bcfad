"""Random messages, whole and damaged: the parser reads them as h11 and httptools do. Their headers mean nothing."""

from __future__ import annotations

import re

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.unit.wire.http1.oracles import (
    CHUNKED,
    HOST,
    REQUEST_PARSERS,
    RESPONSE_PARSERS,
    failure,
    fetch,
    head,
    read,
    serve,
)

_TOKEN = st.text("!#$%&'*+-.^_`|~0123456789abcXYZ", min_size=1, max_size=8).map(str.encode)
_VISIBLE = bytes([*range(0x21, 0x7F), *range(0x80, 0x100)])
_VALUE = st.lists(
    st.lists(st.sampled_from(_VISIBLE), min_size=1, max_size=6).map(bytes), max_size=3
).map(b" ".join)  # fmt: skip
_SPACE = st.sampled_from([b"", b" ", b"\t", b"  "])
_LINE = st.builds(lambda name, a, value, b: b"X-" + name + b":" + a + value + b, _TOKEN, _SPACE, _VALUE, _SPACE)
_LINES = st.lists(_LINE, max_size=4)
_BODY = st.lists(st.binary(min_size=1, max_size=20), max_size=4)
_TARGET = st.text("abcXYZ019/%-._~!$&'()*+,;=:@?", max_size=12).map(lambda text: b"/" + text.encode())
_METHOD = st.sampled_from([b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE", b"OPTIONS", b"PROPFIND", b"M-SEARCH"])
_EXTENSION = st.sampled_from([b"", b";a", b";a=b", b';a="b c"', b";a;b=1"])


@st.composite
def framed(draw: st.DrawFn, start: bytes, first: list[bytes]) -> bytes:
    """A message with a random body, chunked or with a length."""
    lines = draw(_LINES)
    pieces = draw(_BODY)
    if draw(st.booleans()):
        extensions = [draw(_EXTENSION) for _ in pieces]
        body = b"".join(
            b"%x%b\r\n%b\r\n" % (len(piece), extension, piece)
            for piece, extension in zip(pieces, extensions, strict=True)
        )
        body += head(b"0", *draw(_LINES))
        lines.insert(draw(st.integers(0, len(lines))), CHUNKED)
    else:
        body = b"".join(pieces)
        lines.insert(draw(st.integers(0, len(lines))), b"Content-Length: %d" % len(body))
    return head(start, *first, *lines) + body


@st.composite
def some_requests(draw: st.DrawFn) -> bytes:
    """One or several pipelined requests."""
    data = b""
    for _ in range(draw(st.integers(1, 3))):
        start = b"%b %b HTTP/1.1" % (draw(_METHOD), draw(_TARGET))
        if draw(st.booleans()):
            data += draw(framed(start, [HOST]))
        else:
            data += head(start, *draw(_LINES), HOST)
    return data


@st.composite
def some_response(draw: st.DrawFn) -> bytes:
    """Interim responses and a final one."""
    data = b""
    for _ in range(draw(st.integers(0, 2))):
        data += head(b"HTTP/1.1 %d X" % draw(st.sampled_from([100, 102, 103])), *draw(_LINES))
    status = draw(st.integers(200, 599).filter(lambda status: status not in (204, 304)))
    return data + draw(framed(b"HTTP/1.1 %d %b" % (status, draw(_VALUE)), []))


#: What is written over bytes, or between them.
_SPLINTERS = st.sampled_from(
    [b"", b"\r", b"\n", b"\r\n", b" ", b"\t", b"\0", b":", b",", b";", b"0", b"1", b"a", b"\x7f", b"\xff", b"\r\n\r\n"]
)


@st.composite
def broken(draw: st.DrawFn, whole: st.SearchStrategy[bytes]) -> bytes:
    """A message in which one to three places were changed."""
    data = draw(whole)
    for _ in range(draw(st.integers(1, 3))):
        place = draw(st.integers(0, len(data)))
        data = data[:place] + draw(_SPLINTERS) + data[place + draw(st.integers(0, 2)) :]
    return data


#: What we take and both others may refuse, as the table has it: an empty line before a request whose method httptools
#: does not know, white space before a chunk's extension; in responses, white space before a colon.
_TAKEN_ALONE = re.compile(rb"(?:\A|\r\n\r\n)\r\n|[ \t][;:]")


def pieces_of(data: bytes, step: int) -> list[bytes]:
    return [data[place : place + step] for place in range(0, len(data), step)]


class RandomTests(SynchronousTestCase):
    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(some_requests())
    def test_parsers_agree_on_random_requests(self, data: bytes) -> None:
        ours, *theirs = [parse(data) for parse in REQUEST_PARSERS]
        self.assertEqual(theirs, [ours, ours])

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(some_response())
    def test_parsers_agree_on_random_responses(self, data: bytes) -> None:
        ours, *theirs = [parse(data) for parse in RESPONSE_PARSERS]
        self.assertEqual(theirs, [ours, ours])

    @settings(derandomize=True, deadline=None, max_examples=120)
    @given(broken(some_requests()), st.integers(1, 9))
    def test_damaged_requests_are_accepted_only_if_another_parser_agrees(self, data: bytes, step: int) -> None:
        self.assertEqual(failure(serve(pieces_of(data, step))), failure(serve([data])))
        self.check_damaged(data, *REQUEST_PARSERS)

    @settings(derandomize=True, deadline=None, max_examples=120)
    @given(broken(some_response()), st.integers(1, 9))
    def test_damaged_responses_are_accepted_only_if_another_parser_agrees(self, data: bytes, step: int) -> None:
        self.assertEqual(failure(fetch(pieces_of(data, step))), failure(fetch([data])))
        self.check_damaged(data, *RESPONSE_PARSERS)

    def check_damaged(self, data, own, *oracles):
        ours = read(own, data)
        if ours is not None:
            theirs = [read(oracle, data) for oracle in oracles]
            if _TAKEN_ALONE.search(data) is None:
                self.assertNotEqual(theirs, [None, None])
            for messages in theirs:
                if messages is not None:
                    self.assertEqual(ours, messages)
