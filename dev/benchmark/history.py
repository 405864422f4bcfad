"""What the fleet's history costs: the writes for idle agents, long lists, joins, and a request's instructions.

These figures hardly vary, so each is measured only in the first round. A quick run counts no instructions.
"""

from __future__ import annotations

import asyncio
import json
import re
import sqlite3
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from secrets import token_hex, token_urlsafe
from statistics import median
from urllib.parse import quote

import jwt
import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import astuple

from dev.benchmark.programs import Bench
from pico.config.fleet import parse_database
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.history.absences import AgentState
from pico.node.fleet.membership.records import AgentRecord, to_column
from pico.tools.bench.comparison import QUICK
from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH, InvitationText, Proof, encode, signed_text
from tests.executables import tool
from tests.system.case import Node, flags, run
from tests.system.http_client import AsyncClient, fetch, request_bytes
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually

#: The number of batches of requests whose instructions are counted.
_BATCHES = 5

#: What is timed with many agents on record.
_READS = {
    "first page of the list": "/fleet/agents",
    "last page of the list": "/fleet/agents?after=1/customer-999//",
    "search without a match": "/fleet/agents?search=nothing",
    "search that matches all": "/fleet/agents?search=e",
    "counts by state": "/fleet/summary",
}

#: The lists that are read to their end. Each has all agents.
_FILTERS = {"of a label": "label=plan=gold", "of a search": "search=device"}

_KEY = {"upstream.auth.hmac_secret_key": "0123456789abcdef" * 4}


def measure_history(bench: Bench) -> None:
    """Measure the first build with 10,000 idle agents, and with 100,000 agents on record."""
    if bench.round:
        return
    name, program = next(iter(bench.builds.items()))
    idle, seconds, recorded = (100, 5, 1000) if bench.seconds == QUICK[0] else (10_000, 60, 100_000)
    writes = asyncio.run(_count_writes(bench, program, idle, seconds))
    figure = f"{idle:,} idle agents: rows written in {seconds} s"
    bench.add(f"{figure}, heartbeats of the node", name, writes.pop("reporters"))
    bench.add(f"{figure}, all others", name, sum(writes.values()))
    postgres = bench.testbed.run(PostgreSQL())
    for kind, url in (("SQLite", f"sqlite://{bench.testbed.directory}/recorded.db"), ("PostgreSQL", postgres.url)):
        _fill(url, recorded)
        node = _start(bench, program, kind, {"database.url": url})
        for read, target in _READS.items():
            bench.add(f"{recorded:,} agents in {kind}: {read}, ms", name, median(_time(node, target)))
        for name_of_filter, query in _FILTERS.items():
            seconds_for_all = _time_pages(node, query)
            bench.add(f"{recorded:,} agents in {kind}: all pages {name_of_filter}, ms", name, seconds_for_all * 1000)
        node.program.kill()
    for count in (recorded // 100, recorded):
        servers = {
            "SQLite": f"sqlite://{bench.testbed.directory}/{count}.db",
            "PostgreSQL": bench.testbed.run(PostgreSQL()).url,
        }
        for kind, url in servers.items():
            _fill(url, count, tenants=1)
            node = _start(bench, program, f"{kind}-{count}", {"database.url": url, **_KEY})
            figure = f"{count:,} agents of one tenant in {kind}"
            bench.add(f"{figure}: a join, ms", name, median(asyncio.run(_time_joins(node, program))) * 1000)
            seconds_for_all = _time_pages(node, f"tenant=customer-0&{_FILTERS['of a label']}")
            bench.add(f"{figure}: all pages of a label, ms", name, seconds_for_all * 1000)
            node.program.kill()


def _time_pages(node: Node, query: str) -> float:
    began = time.perf_counter()
    after: str | None = ""
    while after is not None:
        response = fetch(node.admin, f"/fleet/agents?{query}&limit=1000&after={quote(after)}", endpoint=None)
        after = json.loads(response.body)["next"]
    return time.perf_counter() - began


async def _time_joins(node: Node, program: str) -> list[float]:
    """Let agents join one after the other, with pauses in which the node becomes idle."""
    invitation = _invite(node, program, 50, "--tenant=customer-0")
    times = []
    for _ in range(50):
        await asyncio.sleep(0.05)
        began = time.perf_counter()
        await _join(node.upstream, invitation)
        times.append(time.perf_counter() - began)
    return times


def _invite(node: Node, program: str, uses: int, *options: str) -> InvitationText:
    invite = ["fleet", "invite", "device", f"--uses={uses}", "--endpoint={name}", "--output=json", *options]
    invited = run([program, *invite, f"--server.url=127.0.0.1:{node.admin}"])
    return InvitationText.parse(json.loads(invited.stdout)["invitation"])


def _start(bench: Bench, program: str, name: str, settings: Mapping[str, object]) -> Node:
    settings = {"state_dir": bench.testbed.directory / name, **settings}
    return Node(bench.testbed, settings, command=[program, "server"])


def _fill(url: str, count: int, tenants: int = 1000) -> None:
    """Record agents of some tenants, of which a tenth are offline."""
    address = parse_database(url)
    assert address is not None
    connection = make_connection(address, time.time)
    with connection.transaction(Mode.CHANGE, create=True) as transaction:
        rows = [list(map(to_column, astuple(make_record(number, tenants, transaction.now)))) for number in range(count)]
        transaction.insert("agents", ", ".join(TABLES["agents"]), rows)
        transaction.execute(
            """INSERT INTO presence (agent, joined, tenant, name, online, since, address, serves,
            host, system, version, state)
            SELECT id, 1, tenant, name, CASE WHEN name LIKE '%0' THEN 0 ELSE 1 END, joined, '203.0.113.9', endpoints,
            host, system, version, ? FROM agents""",
            msgspec.json.encode(AgentState(True, transaction.now, transaction.now)).decode(),
        )
        if url.startswith("postgresql"):
            connection.execute("ANALYZE")  # as its autovacuum would within a minute
    connection.close()


def make_record(number: int, tenants: int, now: float) -> AgentRecord:
    name = f"device-{number}"
    labels = {"plan": "gold", "site": f"site-{number % 97}"}
    identity = (token_hex(10), f"customer-{number % tenants}", name, token_urlsafe(32), "")
    return AgentRecord(*identity, [name], labels, False, False, name, "linux-arm64", "0.2.0", now, now)


def _time(node: Node, target: str) -> Iterator[float]:
    for _ in range(5):
        began = time.perf_counter()
        response = fetch(node.admin, target, endpoint=None)
        assert response.status == 200, response.body
        yield (time.perf_counter() - began) * 1000


async def _count_writes(bench: Bench, program: str, count: int, seconds: int) -> dict[str, int]:
    """Let agents join and connect, and then count the changed rows of each table with triggers."""
    path = bench.testbed.directory / "idle.db"
    node = _start(bench, program, "idle", {"database.url": f"sqlite://{path}", **_KEY})
    invitation = _invite(node, program, count)
    slots = asyncio.Semaphore(50)
    agents = [asyncio.create_task(_idle_agent(node.upstream, invitation, slots)) for _ in range(count)]
    with closing(sqlite3.connect(path, timeout=30, isolation_level=None)) as database:
        # A visit is complete once it has its service's health and its round-trip time.
        settled = 'SELECT count(*) FROM visits WHERE tunnels LIKE \'%"problem"%"rtt_ms"%\''
        while database.execute(settled).fetchone()[0] < count:
            ended, _ = await asyncio.wait(agents, timeout=1)
            for agent in ended:
                agent.result()
        database.execute("CREATE TABLE writes (name TEXT PRIMARY KEY, count INTEGER)")
        for table in TABLES:
            database.execute("INSERT INTO writes VALUES (?, 0)", [table])
            for change in ("INSERT", "UPDATE", "DELETE"):
                note = f"UPDATE writes SET count = count + 1 WHERE name = '{table}'"
                database.execute(f"CREATE TRIGGER {table}_{change} AFTER {change} ON {table} BEGIN {note}; END")
        ended, _ = await asyncio.wait(agents, timeout=seconds)
        assert not ended, f"{len(ended)} agents have lost their tunnels"
        assert database.execute("SELECT sum(online) FROM presence").fetchone()[0] == count
        writes = dict(database.execute("SELECT name, count FROM writes"))
    node.program.kill()
    for agent in agents:
        agent.cancel()
    await asyncio.gather(*agents, return_exceptions=True)
    return writes


async def _idle_agent(port: int, invitation: InvitationText, slots: asyncio.Semaphore) -> None:
    """Join, open a tunnel, and answer the node's pings."""
    async with slots:
        grant = await _join(port, invitation)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        headers = {
            "Authorization": f"Bearer {grant['token']}",
            "Connection": "Upgrade",
            "Upgrade": "websocket",
            "Sec-WebSocket-Version": "13",
            "Sec-WebSocket-Key": "MDEyMzQ1Njc4OWFiY2RlZg==",
        }
        writer.write(request_bytes("GET", f"/pico/v1/upstream/{grant['name']}", endpoint=None, headers=headers.items()))
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 101"), head
    with closing(writer):
        while True:
            kind, size = await reader.readexactly(2)
            frame = await reader.readexactly(size)
            # The pings of WebSocket and of yamux. The answers have a mask of 0.
            if kind == 0x89:
                writer.write(bytes([0x8A, 0x80 | size, 0, 0, 0, 0]) + frame)
            for start in range(0, size * (kind == 0x82), 12):
                if frame.startswith(b"\0\2\0\1", start):
                    writer.write(b"\x82\x8c\0\0\0\0\0\2\0\2" + frame[start + 4 : start + 12])


async def _join(port: int, invitation: InvitationText) -> dict[str, str]:
    key = Ed25519PrivateKey.generate()
    with closing(await AsyncClient.connect(port)) as client:
        challenge = json.loads((await client.exchange("POST", CHALLENGE_PATH, endpoint=None, body=b"")).body)[
            "challenge"
        ]
        proof = Proof(
            database=invitation.database,
            key=encode(key.public_key().public_bytes_raw()),
            challenge=challenge,
            signature=encode(key.sign(signed_text(invitation.database, challenge))),
            secret=invitation.secret,
        )
        response = await client.exchange("POST", JOIN_PATH, endpoint=None, body=msgspec.json.encode(proof))
    assert response.status == 200, response.body
    return dict(json.loads(response.body))


def measure_instructions(bench: Bench) -> None:
    """Count the instructions of the node and the agent for small requests on one connection, with callgrind.

    Except for the variants with a joined agent, the node has no database. It counts usage all the same, and callgrind
    would magnify what it writes at intervals.
    """
    for name, program in bench.builds.items():
        if not bench.round and name != "Piko" and bench.seconds != QUICK[0]:
            counts = _count_instructions(bench, program, 500)
            for part, count in {**counts, "node and agent": sum(counts.values())}.items():
                bench.add(f"instructions per request, {part}", name, count)
            knows_private = "--private" in run([program, "fleet", "invite", "--help"]).stdout
            for variant in ("public, joined", "proxy.auth", *["private"] * knows_private):
                count = sum(_count_instructions(bench, program, 500, variant).values())
                bench.add(f"instructions per request, node and agent, {variant}", name, count)


def _count_instructions(bench: Bench, program: str, requests: int, variant: str = "") -> dict[str, float]:
    directory = bench.testbed.directory
    callgrind = [tool("valgrind"), "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={directory}/%p.out"]
    command = ["env", "PYTHONHASHSEED=0", *callgrind, program]
    quiet = {"proxy.access_log.disable": True, "cluster.gossip.interval": "10s"}
    home = directory / token_hex(4)
    secret = token_hex(32)
    keys = {"state_dir": home, "upstream.auth.hmac_secret_key": secret} if variant else {}
    keys |= {"proxy.auth.hmac_secret_key": secret} if variant == "proxy.auth" else {}
    node = Node(bench.testbed, {**quiet, **keys}, command=[*command, "server"])
    config = directory / "counted.yaml"
    listener = {"endpoint_id": "e", "addr": f"127.0.0.1:{bench.origin}", "access_log": {"disable": True}}
    config.write_text(json.dumps({"listeners": [listener]}))
    settings = {"config.path": config, "connect.url": f"http://127.0.0.1:{node.upstream}"}
    headers = []
    if variant:
        invite = ["fleet", "invite", "e", "--endpoint=e", "--output=json", *["--private"] * (variant == "private")]
        invitation = json.loads(run([program, *invite, f"--server.url=127.0.0.1:{node.admin}"]).stdout)["invitation"]
        settings |= {"connect.invitation": invitation, "connect.identity": home / "identity.json"}
    if variant in ("proxy.auth", "private"):
        headers = [("Authorization", "Bearer " + jwt.encode({"sub": "backend", "pico": {"endpoints": ["e"]}}, secret))]
    agent = bench.testbed.start("agent", [*command, "agent", "start", *flags(settings)])
    node.wait_for_tunnels("e")
    programs = {"node": node.program, "agent": agent}

    def control(flag: str) -> None:
        for each in programs.values():
            subprocess.run(
                [tool("callgrind_control", "valgrind"), flag, str(each.pid)], capture_output=True, check=True
            )

    with node.client() as client:
        for step in ("--instr=on", *["--dump"] * (1 + _BATCHES)):
            assert {client.get("/", headers=headers).status for _ in range(requests)} == {200}
            control(step)
    # The first dump is for warming up. Timers add most to the batches that other programs have slowed down.
    counts = {
        name: min(_total(directory / f"{each.pid}.out.{2 + batch}") for batch in range(_BATCHES)) / requests
        for name, each in programs.items()
    }
    for each in programs.values():
        each.kill()
    return counts


def _total(dump: Path) -> int:
    return int(eventually(lambda: re.findall(r"^totals: (\d+)$", dump.read_text(), re.MULTILINE), "the dump")[0])
