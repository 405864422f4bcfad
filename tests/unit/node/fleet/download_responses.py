"""Builds the responses of a web server from which a node downloads releases."""

from __future__ import annotations

import re


def response(status, body=b"", *lines):
    return "\r\n".join([f"HTTP/1.1 {status} x", f"Content-Length: {len(body)}", *lines, "", ""]).encode() + body


def ranged(content, first, last, *lines):
    part = content[first : last + 1]
    return response(206, part, f"Content-Range: bytes {first}-{first + len(part) - 1}/{len(content)}", *lines)


def chunked(content, first, last):
    head, _, body = ranged(content, first, last).partition(b"\r\n\r\n")
    head = re.sub(rb"Content-Length: \d+", b"Transfer-Encoding: chunked", head)
    return b"%b\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (head, len(body), body)
