"""Builds the JSON-RPC messages of MCP."""

from __future__ import annotations

import json

from pico.agent.mcp.calls import Message, parse


def message(**members: object) -> Message:
    return parse(json.dumps({"jsonrpc": "2.0", **members}, separators=(",", ":")).encode())


def notification(method: str, **params: object) -> Message:
    return message(method=method, params=params)


def response(number: object) -> Message:
    return message(id=number, result={})
