"""Runs every command of ``pico`` with valid and invalid arguments, and checks its output and exit status.

The list of commands comes from the program, so a new command without a case fails the test.
"""

from __future__ import annotations

import json
import os
import pty
import re
import select
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from typing import ClassVar

import attrs

from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed, pico, run
from tests.system.processes import DEADLINE, PICO, ROOT, clean_environment, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.cli.invoking import Outcome, commands, invoke

JSON = r"(?s)^[\[{].*[\]}]\n$"


@attrs.frozen
class Use:
    """An invocation of a command.

    :ivar line: arguments. ``{proxy}``, ``{upstream}``, ``{admin}`` and ``{service}`` stand for the ports of a node and
        its service, ``{free}`` for another free port, ``{folder}`` for a directory.
    :ivar status: the exit status.
    :ivar out: a pattern for standard output; empty if there must be none.
    :ivar err: a pattern for standard error; empty if there must be none.
    :ivar until: for commands that run until they are stopped: a pattern to wait for in the combined output.
    :ivar begins: whether the command begins to work. Otherwise it needs no process of its own.
    """

    line: str
    status: int = 0
    out: str = ""
    err: str = ""
    until: str = ""
    begins: bool = True


def wrong(line: str, err: str) -> Use:
    """An invocation with invalid arguments."""
    return Use(line, 2, "", rf"^pico[ a-z]*: {err}.*\nTry 'pico[ a-z]* --help'\.\n$", begins=False)


_BIND = " ".join(f"--{name}.bind-addr=127.0.0.1:{{free}}" for name in ("proxy", "upstream", "admin", "cluster.gossip"))
_FREE_PORTS = " ".join(f"--{name}-port={{free}}" for name in ("proxy", "upstream", "admin", "gossip"))
_TO = "--connect.url=http://127.0.0.1:{upstream}"
_ADMIN = "--server.url=http://127.0.0.1:{admin}"
_BENCH = "--connect.upstream-url=http://127.0.0.1:{upstream}"

CASES: Mapping[str, Sequence[Use]] = {
    "": (
        Use("", out="(?s)^Usage: pico.*Commands:.*server"),
        Use("--version", out=r"^pico \d\S+\n$"),
        wrong("serve", "No such command 'serve'. Did you mean 'server'"),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "agent": (
        Use("--endpoints=x/127.0.0.1:{service} " + _TO, until="x: connected to"),
        Use(
            "--endpoints=x/4000 --connect.url=http://127.0.0.1:{free}",
            # The signal handlers are installed before this message.
            until=r"x: cannot connect to .*reconnecting",
        ),
        Use("{service} " + _TO, until="-[a-z0-9]{4}: connected to"),
        wrong("", "no endpoints given"),
        wrong("--endpoints=x", "Invalid value for '--endpoints': 'x' is not ENDPOINT/ADDR"),
        wrong("htp x 4000", "No such command 'htp'. Did you mean 'http'"),
        Use("--endpoints=x/1 --connect.url=ftp://nonsense", 2, "", "^pico: .*nonsense.*\n$"),
    ),
    "agent http": (
        Use("x 127.0.0.1:{service} " + _TO, until="x: connected to"),
        Use("{service} " + _TO, until="-[a-z0-9]{4}: connected to"),
        wrong("", "Missing argument 'ADDR'"),
        wrong("x", "ADDR: 'x' has no port"),
        wrong("X 4000", "ENDPOINT: 'X' does not fit into a web address; use 'x'"),
        wrong("x nonsense", "ADDR: 'nonsense' has no port"),
        wrong("x 4000 --conect.url=x", "No such option '--conect.url'. Did you mean '--connect.url'"),
        wrong("x 4000 --timeout=soon", "--timeout: 'soon' is not a duration"),
        wrong("x 4000 --rewrite-host=perhaps", "--rewrite-host: 'perhaps' is not a boolean"),
    ),
    "join": (
        Use("pico1_AAAA", 1, "", "^pico: the invitation is incomplete or was changed; .*\n$"),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "login": (
        Use("127.0.0.1:{free}", 1, "", "^pico: cannot connect to .*connection refused; .*\n$"),
        wrong("", "Missing argument 'NODE'"),
    ),
    "agent mcp": (
        Use("tools {service} " + _TO, until="(?s)→.*tools: connected to"),
        Use("tools " + _TO + " -- python3 server.py", until="(?s)→ python3.*tools: connected to"),
        wrong("tools", "write either the address of the server"),
        wrong("tools -- no-such-program", "COMMAND: 'no-such-program' is not a program"),
    ),
    **{
        f"agent {protocol}": (
            Use("x 127.0.0.1:{service} " + _TO, until="x: connected to"),
            wrong("", "Missing argument 'ENDPOINT'"),
            wrong("x nonsense", "ADDR: 'nonsense' has no port"),
        )
        for protocol in ("tcp", "tls", "udp")
    },
    "forward": (wrong("", "Missing command"), wrong("tpc", "No such command 'tpc'")),
    **{
        f"forward {protocol}": (
            Use("{free} x --connect.url=http://127.0.0.1:{proxy}", until="→ x"),
            wrong("", "Missing argument 'ADDR'"),
            wrong("{free}", "Missing argument 'ENDPOINT'"),
        )
        for protocol in ("tcp", "udp", "http")
    },
    "forward gateway": (
        Use("--gateway.port={free} --connect.url=http://127.0.0.1:{proxy}", until="http://localhost:"),
        wrong("7000", "Got unexpected extra"),
    ),
    "forward start": (
        Use("--ports={free}/x --connect.url=http://127.0.0.1:{proxy}", until="→ x"),
        Use("", 1, "", "^pico: .*no ports configured"),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "run": (wrong("", "Missing argument 'APP'"), wrong("--nonsense", "No such option '--nonsense'")),
    "agent docker": (
        Use("--docker.host=unix://{folder}/none.sock", until="cannot list the containers of unix://"),
        wrong("--nonsense", "No such option '--nonsense'"),
        Use("--docker.host=ssh://box", 1, "", "^pico: docker.host: 'ssh://box' is not the address of a container.*\n$"),
    ),
    "agent managed": (
        wrong("", "name what the operator may reach"),
        Use("--target=localhost", 1, "", "^pico: targets: only an agent that has joined a fleet can be managed; .*\n$"),
        wrong("--target=db:5432 --target=22", "Invalid value for '--target'.*: '22' has no host"),
    ),
    "agent start": (
        Use("--config.path={folder}/agent.yaml", until="from-file: connected to"),
        Use("", 1, "", "^pico: no listeners configured.*\n$"),
        Use("--config.path={folder}/none.yaml", 1, "", "^pico: cannot read .*none.yaml: .*\n$"),
        Use("from-file --config.path={folder}/agent.yaml", until="from-file: connected to"),
        wrong("extra --config.path={folder}/agent.yaml", "ENDPOINT: 'extra' is not in the file; must be from-file"),
    ),
    "server": (
        Use(_BIND, until="ready: proxy"),
        Use(_BIND + " --proxy.bind-addr=127.0.0.1:{proxy}", 1, "", "pico: cannot listen on .*proxy.bind_addr"),
        Use("--log.level=loud", 2, "", "^pico: --log.level: 'loud' is not valid; .*\n$"),
        wrong("--proxy.bind-adr=:1", "No such option '--proxy.bind-adr'. Did you mean '--proxy.bind-addr'"),
        wrong("--log.level", "Option '--log.level' requires an argument"),
    ),
    "status": (
        Use(_ADMIN, out="(?s)^node .* is ready: .*\n\nID "),
        Use(_ADMIN + " -o json", out=JSON),
        Use("--url=127.0.0.1:{free}", 1, "", "^pico: .*connection refused.*\n$"),
        wrong("clutser", "No such command 'clutser'. Did you mean 'cluster'"),
    ),
    "status cluster": (wrong("", "Missing command"), wrong("noods", "No such command 'noods'")),
    "status cluster nodes": (
        Use(_ADMIN, out="^nodes:\n- id: "),
        Use(_ADMIN + " -o json", out=JSON),
        Use("--server.url=http://127.0.0.1:{free}", 1, "", "^pico: .*connection refused.*\n$"),
        Use(_ADMIN + " --status=left", out="^nodes: \\[\\]\n$"),
        Use(_ADMIN + " --forward=missing", 1, "", "^pico: .*no node missing is known here.*\n$"),
        wrong("-o xml", "Invalid value for '-o'"),
        wrong("--status=dead", "Invalid value for '--status'"),
    ),
    "status cluster node": (
        Use(_ADMIN, out="(?s)^id: .*\nendpoints:"),
        Use(_ADMIN + " local -o json", out=JSON),
        Use(_ADMIN + " missing", 1, "", "^pico: .*no node missing is known here.*\n$"),
        wrong("a b", "Got unexpected extra argument"),
    ),
    "status gossip": (wrong("", "Missing command"), wrong("noods", "No such command 'noods'")),
    "status gossip nodes": (
        Use(_ADMIN, out="(?s)^nodes:\n- id: .*\n  expiry: 0001-01-01T00:00:00Z\n\n$"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "status gossip node": (
        Use(_ADMIN, out="(?s)^nodemetadata:\n  id: .*\nentries:\n- key: .*\n\n$"),
        Use(_ADMIN + " local -o json", out=JSON),
        Use(_ADMIN + " missing", 1, "", "^pico: .*no node missing is known here.*\n$"),
        wrong("--limit=0", "Invalid value for '--limit'"),
    ),
    "status proxy": (wrong("", "Missing command"), wrong("endpoint", "No such command 'endpoint'")),
    "status proxy endpoints": (
        Use(_ADMIN, out="^endpoints:"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "status proxy errors": (
        Use(_ADMIN, out="^(\\[\\]|- time: )"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("extra", "Got unexpected extra argument"),
    ),
    "status proxy certificates": (
        Use(_ADMIN, out="^\\[\\]\n"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "status proxy ports": (
        Use(_ADMIN, out="^\\[\\]\n"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "status upstream": (wrong("", "Missing command"), wrong("endpoint", "No such command 'endpoint'")),
    "status upstream endpoints": (
        Use(_ADMIN, out="^(\\{\\}|\\S+: \\d+)\n"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("--nonsense", "No such option '--nonsense'"),
    ),
    "status upstream tunnels": (
        Use(_ADMIN, out="(?m)^tunnels:"),
        Use(_ADMIN + " --endpoint=missing -o json", out=JSON),
        wrong("--limit=0", "Invalid value for '--limit'"),
        wrong("--watch=often", "Invalid value for '-w' / '--watch'"),
    ),
    "fleet": (wrong("", "Missing command"), wrong("invte", "No such command 'invte'. Did you mean 'invite'")),
    "fleet invite": (
        Use(_ADMIN + " hq --endpoint=*", 1, "", "^pico: no tokens required: .*set domain or upstream.auth\n$"),
        wrong("hq", "name an --endpoint"),
        wrong("a/hq --tenant=b --endpoint=e", "'a/hq' and --tenant name different tenants"),
        wrong("--endpoint=e --label=plan", "Invalid value for '--label'"),
    ),
    "fleet console": (
        Use(_ADMIN, out=r"^http://\S+/dashboard/sign-in#token=\S+\n$"),
        wrong("--expires=8d", "--expires: must be from 1s to 7d"),
    ),
    "fleet invitations": (
        Use(_ADMIN, out="^no open invitations"),
        Use(_ADMIN + " -o json", out=JSON),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "fleet withdraw": (
        Use(_ADMIN + " abc", 1, "", "^pico: no such invitation: .*\n$"),
        wrong("pico1_abc", "give the invitation's ID"),
    ),
    "fleet change": (
        Use(_ADMIN + " hq --label=a=b", 1, "", "^pico: no such agent: .*\n$"),
        wrong("hq", "name what to change"),
    ),
    "fleet remove": (
        Use(_ADMIN + " hq", 1, "", "^pico: no such agent: .*\n$"),
        wrong("acme/", "'acme/' is not the name"),
    ),
    "database": (wrong("", "Missing command"), wrong("cpy", "No such command 'cpy'")),
    "database copy": (
        Use("--from={folder}/none.db --to={folder}/copy.db", 1, "", "^pico: .*none.db: its file does not exist\n$"),
        wrong("", "give --to for a backup"),
        wrong("--from=mysql://host/db", "--from: not a database address"),
    ),
    "database status": (Use(_ADMIN, out="^the node has no fleet yet\n$"), wrong("-o xml", "Invalid value for '-o'")),
    "database accept": (
        Use(_ADMIN, 1, "", "^pico: nothing to accept: .*\n$"),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "backup": (
        Use("{folder}/b --state-dir={folder}/none", 1, "", "^pico: no node has its state in .*\n$"),
        wrong("", "name either a FILE"),
    ),
    "restore": (
        Use("{folder}/agent.yaml --config-dir={folder}/c", 1, "", "^pico: this is not an archive .*\n$"),
        wrong("x --replace --keep-database", "use either"),
    ),
    "cluster": (wrong("", "Missing command"), wrong("int", "No such command 'int'. Did you mean 'in")),
    "cluster init": (
        Use("--state-dir={folder}", 1, "", "^pico: the node has no state in .*\n$"),
        wrong("--state-dir=x --database=postgresql://a:otter@db/pico", "--database: other users can see"),
    ),
    "cluster invite": (
        Use("x --state-dir={folder}", 1, "", "^pico: the node has no state in .*\n$"),
        wrong("", "Missing argument 'FILE'"),
    ),
    "keys": (wrong("", "Missing command"), wrong("rotat", "No such command 'rotat'. Did you mean 'rotate'")),
    "keys rotate": (
        Use("--state-dir={folder}", 1, "", "^pico: the node has no state in .*\n$"),
        wrong("a b", "Got unexpected extra argument"),
    ),
    "keys retire": (
        Use("--state-dir={folder}", 1, "", "^pico: the node has no state in .*\n$"),
        wrong("--since=soon", "Invalid value for '--since'"),
    ),
    "fleet unknown": (Use(_ADMIN, out="^no unknown agent has connected\n$"), wrong("x", "Got unexpected extra")),
    "fleet replicas": (Use(f"x {_ADMIN}", 1, "", "^pico: no such service: .*\n$"), wrong("", "Missing argument")),
    "fleet adopt": (Use(f"x {_ADMIN}", 1, "", "^pico: no such agent: .*\n$"), wrong("", "Missing argument")),
    "drain": (
        Use(_ADMIN, out=r"^node \S+ is leaving( \(unchanged\))?; it has \d+ tunnels?\n$"),
        Use("--server.url=http://127.0.0.1:{free}", 1, "", "^pico: .*connection refused.*\n$"),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "undrain": (
        Use(_ADMIN, out=r"^node \S+ is active; it has \d+ tunnels?\n$"),
        Use(_ADMIN + " -o json", out=JSON),
        Use(_ADMIN + " --forward=missing", 1, "", "^pico: .*no node missing is known here.*\n$"),
        wrong("all", "Got unexpected extra argument"),
    ),
    "access": (wrong("", "Missing command"), wrong("tset", "No such command 'tset'. Did you mean 'test'")),
    "access test": (
        Use(
            f"{ROOT}/etc/agent.yaml https://my-endpoint.example.com", out="^allowed: my-endpoint has no access rules\n$"
        ),
        Use("{folder}/none.yaml x.example.com", 1, "", "^pico: cannot read .*none.yaml.*\n$"),
        wrong("etc/agent.yaml", "Missing argument 'URL'"),
    ),
    "access hash": (
        Use("", 1, "", "^pico: the password is empty.*\n$"),
        wrong("otter", "Got unexpected extra argument"),
    ),
    "access answer": (
        Use("never-served 47 yes", 1, "", "^pico: no agent of this user and machine has served 'never-served'.*\n$"),
        wrong("shop 47 maybe", "Invalid value for 'yes|always|no'"),
    ),
    "requests": (
        Use("--endpoint=never-served", 1, "", "^pico: no .*agent.*\n$"),
        wrong("17 --as=wget", "Invalid value for '--as'"),
    ),
    "replay": (
        Use("never-served", 1, "", "^pico: no .*agent.*\n$"),
        wrong("", "Missing argument 'NUMBER | ENDPOINT'"),
    ),
    "link": (
        Use("never-served", 1, "", "^pico: no agent of this user and machine has served 'never-served'.*\n$"),
        wrong("", "name one endpoint, as in: pico link shop"),
        wrong("x --expires=soon", "Invalid value for '--expires': 'soon' is not a duration"),
    ),
    "token": (wrong("", "Missing command"), wrong("isue", "No such command 'isue'. Did you mean 'issue'")),
    "token keys": (
        Use("{folder}/token", out="(?s)^.*token.key: signs .*token.pub: verifies .*\n$"),
        Use("{folder}/token", 1, "", "^pico: .*token.pub exists already.*\n$"),
        wrong("--algorithm=none", "Invalid value for '--algorithm'"),
    ),
    "token issue": (
        Use("--key={folder}/token.key --endpoint=e", out=r"^[\w-]+\.[\w-]+\.[\w-]+\n$"),
        Use("--key={folder}/none.key --endpoint=e", 1, "", "^pico: cannot read .*none.key: .*\n$"),
        wrong("", "name an --endpoint"),
        wrong("--endpoint=e --expires=1", "Invalid value for '--expires'"),
    ),
    "token list": (
        Use(_ADMIN, out="^no node has seen a token since it started\n$"),
        Use(f"{_ADMIN} -o json", out=JSON),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "token revoke": (
        Use(f"bob {_ADMIN}", 1, "", "^pico: .*nothing to revoke: no port of this node requires tokens; .*\n$"),
        wrong("", "Missing argument 'SUBJECT'"),
        wrong("bob --tenant=a/b", "the tenant must have"),
    ),
    "fleet list": (
        Use(f"--state=offline {_ADMIN}", out="^no agent matches\n$"),
        Use(f"-o json {_ADMIN}", out=JSON),
        wrong("--state=up", "Invalid value for '--state'"),
    ),
    "fleet show": (Use(f"x {_ADMIN}", 1, "", "^pico: no such agent: .*\n$"), wrong("", "Missing argument 'AGENT'")),
    "fleet expose": (Use(f"x web 80 {_ADMIN}", 1, "", "^pico: the fleet has no agent x"), wrong("x", "give an AGENT")),
    "fleet unexpose": (Use(f"--label=a web {_ADMIN}", 1, "", "^pico: no agent has these"), wrong("x", "give an AGENT")),
    "fleet check": (Use(f"x {_ADMIN}", 1, "", "^pico: no such agent: .*\n$"), wrong("", "Missing argument 'AGENT'")),
    "fleet update": (
        Use(f"9.0.0 x {_ADMIN}", 1, "", "^pico: no such (agent|release): "),
        wrong("9.0.0", "choose agents"),
        wrong("9.0.0 --percent=100 --tenant=", "Invalid value for '--tenant'"),
    ),
    "fleet publish": (Use(f"nowhere {_ADMIN}", 1, "", "^pico: cannot read nowhere/"), wrong("", "Missing argument")),
    "fleet updates": (Use(_ADMIN, out="^no rollouts; "), wrong("-o xml", "Invalid value for '-o'")),
    "fleet events": (Use(_ADMIN, out="^no events\n$"), wrong("--after=x", "Invalid value for '--after'")),
    "fleet connections": (Use(_ADMIN, out="^no connections; "), wrong("--since=soon", "Invalid value for '--since'")),
    "fleet notify": (Use(f"--test {_ADMIN}", 1, "", "^pico: the node has no receivers; .*\n$"), wrong("", "add --")),
    "fleet erase": (
        Use(_ADMIN + " initech --yes", out="(?s)^the database has no records of initech; .*Not erased: "),
        wrong("acme", "erasing cannot be undone; add --yes"),
        wrong("acme/hq --yes", "the tenant must have"),
    ),
    "fleet usage": (Use(f"-o csv {_ADMIN}", out="^day,tenant,endpoint,"), wrong("--month=12", "--month: '12' is not")),
    "token inspect": (
        Use("nonsense --key={folder}/token.pub", 1, "", "^pico: this is not a token; .*\n$"),
        wrong("", "Missing argument 'TOKEN'"),
    ),
    "config": (wrong("", "Missing command"), wrong("chek", "No such command 'chek'. Did you mean 'check'")),
    "config check": (
        Use("", out="^environment and flags: valid configuration of a node\n$"),
        Use("{folder}/agent.yaml", out="^.*/agent.yaml: valid configuration of an agent\n$"),
        Use("--admin.bind-addr=x --proxy.timeout=1", 2, "", "^--admin.bind-addr: 'x' .*\n--proxy.timeout: '1' .*\n$"),
        Use("{folder}/none.yaml", 2, "", "^pico: cannot read .*none.yaml: .*\n$"),
        wrong("--proxy.bind-adr=:1", "No such option '--proxy.bind-adr'. Did you mean '--proxy.bind-addr'"),
        wrong("server agent", "too many arguments"),
    ),
    "config show": (
        Use("server", out='(?m)^  bind_addr: "127.0.0.1:8000" +# default$'),
        Use("agent -o json", out=JSON),
        Use("--admin.bind-addr=x", 2, "", "^--admin.bind-addr: 'x' has no port.*\n$"),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
    "config docs": (Use("", out="^# Configuration\n"), wrong("extra", "Got unexpected extra argument")),
    "doctor": (
        Use("--config.path={folder}/agent.yaml", out="^agent: \\d+ ok\n$"),
        Use("--config.path={folder}/agent.yaml --all", out="(?s)^ok    configuration.*\nagent: \\d+ ok"),
        Use("--config.path={folder}/agent.yaml -o json", out=JSON),
        Use("--config.path={folder}/none.yaml", 1, "^fail  configuration .*cannot read", ""),
        wrong("--timeout=0", "Invalid value for --timeout: '0' is too small"),
        wrong("--config.expand-env=perhaps", "--config.expand-env: 'perhaps' is not a boolean"),
        wrong("node", "No such command 'node'"),
    ),
    "doctor server": (
        Use(_BIND, out="^node: \\d+ ok"),
        Use(_BIND + " --admin.bind-addr=127.0.0.1:{proxy}", 1, "fail  admin port .*in use", ""),
        wrong("-o yaml", "Invalid value for '-o'"),
    ),
    "doctor agent": (
        Use(_TO + " --endpoints=x/127.0.0.1:{service}", out="^agent: \\d+ ok"),
        Use("--connect.url=http://127.0.0.1:{free}", 1, "fail  node .*connection refused", ""),
        wrong("--endpoints=x", "Invalid value for '--endpoints': 'x' is not ENDPOINT/ADDR"),
    ),
    "health": (
        Use("--server.url=http://127.0.0.1:{admin}", out="^healthy\n$"),
        Use("--ready --server.url=127.0.0.1:{admin}", out="^ready\n$"),
        Use("--server.url=http://127.0.0.1:{free}", 1, "", "^pico: cannot reach .*connection refused"),
        wrong("--timeout=soon", "'soon' is not a duration"),
        wrong("--timeout=0s", "--timeout: '0s' is too small"),
        Use("--server.url=ftp://x", 2, "", "^pico: --server.url: 'ftp://x' is not a URL"),
    ),
    "demo": (Use("", until="curl "), wrong("clutser", "No such command 'clutser'. Did you mean 'cluster'")),
    "demo cluster": (
        Use("--nodes=2 --no-sample " + _FREE_PORTS, until="pico agent --endpoints"),
        wrong("--nodes=0", "Invalid value for '--nodes': 0 is not in the range"),
        wrong("--proxy-port=70000", "Invalid value for '--proxy-port': 70000 is not in the range"),
        wrong("extra", "Got unexpected extra argument"),
    ),
    "bench": (wrong("", "Missing command"), wrong("htp", "No such command 'htp'. Did you mean 'http'")),
    "bench http": (
        Use(
            "--requests=50 --clients=5 --upstreams=4 --endpoints=2 --connect.proxy-url=http://127.0.0.1:{proxy} "
            + _BENCH,
            out="(?s)^tunnels     4 of 4 .*requests    50 of 50 .*errors      0\n$",
        ),
        Use(
            "--requests=5 --upstreams=1 --endpoints=1 -o json --connect.proxy-url=http://127.0.0.1:{proxy} " + _BENCH,
            out=JSON,
        ),
        Use(
            "--requests=3 --clients=1 --upstreams=0 --connect.proxy-url=http://127.0.0.1:{proxy}",
            1,
            "errors      3\n +3  status 502\n$",
        ),
        Use("--upstreams=0 --connect.proxy-url=http://127.0.0.1:{free}", 1, "", "^pico: cannot connect to http.*\n$"),
        wrong("--clients=0", "Invalid value for '--clients': 0 is not in the range"),
        wrong("--size=3x", "Invalid value for '--size': '3x' is not a size"),
        wrong("--size=65MiB", "Invalid value for '--size': 65MiB is too large"),
        wrong("--endpoints=200", "--endpoints 200 is more than --upstreams 100"),
    ),
    # tests/system/test_benchmark.py runs all stages.
    "bench nginx": (wrong("--only=all", "Invalid value for '--only'"), wrong("now", "Got unexpected extra")),
    "bench upstreams": (
        Use("--upstreams=5 --endpoints=5 --duration=1ms " + _BENCH, out="^tunnels     5 of 5 (.|\n)*lost        0\n$"),
        Use("--upstreams=5 --endpoints=5 --duration=1ms -o json " + _BENCH, out=JSON),
        Use("--upstreams=5 --endpoints=5 " + _BENCH, until="failures    0"),
        wrong("--duration=soon", "Invalid value for '--duration': 'soon' is not a duration"),
        Use("--connect.token-file={folder}/none", 1, "", "^pico: cannot read .*none: .*\n$"),
        wrong("--connect.token=a --connect.token-file=b", "--connect.token and --connect.token-file cannot be used"),
        wrong("--upstreams=many", "Invalid value for '--upstreams'"),
    ),
    "reload": (
        Use("99999999", 1, "", "^pico: this user sees no process 99999999; .*\n$"),
        wrong("soon", "Invalid value for"),
    ),
    "logout": (Use("", out="^the profile 'default' has no saved token\n$"), wrong("now", "Got unexpected extra")),
    # tests/systemd uses these commands on a machine with systemd.
    "service": (wrong("", "Missing command"), wrong("instal", "No such command 'instal'. Did you mean 'install'")),
    "service install": (
        wrong("status", "write either -c FILE, or a command"),
        wrong("agent 3000 --token x", "--token: a service cannot keep this secret"),
    ),
    **{
        f"service {name}": (wrong("node", "Invalid value for"), wrong("--nonsense", "No such option"))
        for name in ("status", "logs", "restart", "uninstall")
    },
    "service allow": (
        wrong("10.0.5.1-20", "Invalid value for 'TARGET'"),
        wrong("db --for 0", "Invalid value for --for"),
    ),
    "service disallow": (wrong("", "Missing argument 'TARGET'"),),
    "service run": (wrong("--nonsense", "No such option"),),
    "completion": (
        Use("bash", out="^# Completion of pico for bash"),
        Use("zsh", out="^#compdef pico"),
        Use("fish", out="^# Completion of pico for fish"),
        wrong("", "Missing argument"),
        wrong("tcsh", "Invalid value for"),
    ),
    "help": (
        Use("", out="(?s)^Usage: pico .*Commands:"),
        Use("agent http", out="^Usage: pico agent http "),
        wrong("agnet", "No such command 'agnet'. Did you mean 'agent'"),
    ),
    "version": (
        Use("", out=r"^pico \S+ \((not )?compiled\)\npython \S+\ntwisted \S+\nplatform \S+\n$"),
        Use("-o json", out=JSON),
        wrong("-o xml", "Invalid value for '-o'"),
    ),
}

_NOT_FOR_PEOPLE = re.compile(r"Traceback|\x1b")


class EveryCommandTests(SharedTestbedTestCase):
    node: ClassVar[Node]
    service: ClassVar[HTTPService]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        """Start a node, and everything else that commands need."""
        cls.node = testbed.node()
        cls.service = testbed.run(HTTPService("s"))
        (testbed.directory / "agent.yaml").write_text(
            f"connect: {{url: 'http://127.0.0.1:{cls.node.upstream}'}}\n"
            f"listeners:\n- {{endpoint_id: from-file, addr: '127.0.0.1:{cls.service.port}', timeout: 10s}}\n"
        )

    def command(self, path: str, use: Use) -> list[str]:
        """Return the complete command line."""
        words = []
        for word in use.line.split():
            words.append(
                word.format(
                    proxy=self.node.proxy,
                    upstream=self.node.upstream,
                    admin=self.node.admin,
                    service=self.service.port,
                    free=free_port(),
                    folder=self.testbed.directory,
                )
            )
        return [*PICO, *path.split(), *words]

    def test_every_command_has_cases(self) -> None:
        self.assertEqual({" ".join(path) for path, _ in commands()}, set(CASES))
        for path, uses in CASES.items():
            self.assertIn(2, [use.status for use in uses], path)

    def test_commands_print_results_and_exit_with_the_right_status(self) -> None:
        for path, uses in CASES.items():
            imported = False
            for use in uses:
                if use.until:
                    continue
                command = self.command(path, use)
                arguments = command[len(PICO) :]
                if use.begins:
                    # A new interpreter imports everything. Once for each command is enough.
                    done = pico(*arguments) if imported else run(command)
                    imported = True
                    result = Outcome(done.returncode, done.stdout, done.stderr)
                else:
                    result = invoke(*arguments)
                shown = f"{' '.join(arguments)}\n--- out\n{result.stdout}\n--- err\n{result.stderr}"
                self.assertEqual(result.status, use.status, shown)
                for text, pattern in ((result.stdout, use.out), (result.stderr, use.err)):
                    self.assertTrue(re.search(pattern, text) if pattern else not text, shown)
                    self.assertIsNone(_NOT_FOR_PEOPLE.search(text), shown)
                if use.out == JSON:
                    json.loads(result.stdout)
                if use.status == 2:
                    self.assertLessEqual(len(result.stderr.splitlines()), 2, shown)

    def test_running_commands_stop_cleanly(self) -> None:
        imported: set[str] = set()
        for path, uses in CASES.items():
            for use in uses:
                if use.until:
                    # A new interpreter imports everything. Once for each group of commands is enough.
                    group = path.partition(" ")[0]
                    program = self.testbed.start("command", self.command(path, use), forked=group in imported)
                    imported.add(group)
                    program.wait_for_log(use.until)
                    program.signal(signal.SIGINT)
                    self.assertEqual(program.wait(), use.status, f"{path}: {program.log}")
                    self.assertIsNone(_NOT_FOR_PEOPLE.search(program.log), program.log)


class TerminalTests(SystemTestCase):
    def show(self, *arguments: str, stop: str = "", **environment: str) -> tuple[int, str]:
        """Run a command on a terminal until it exits.

        :param stop: output to wait for before pressing Ctrl-C.
        :return: exit status and output.
        """
        mine, theirs = pty.openpty()
        try:
            variables = {"TERM": "xterm", "COLUMNS": "80", **environment}
            program = subprocess.Popen(
                [*PICO, *arguments],
                stdin=theirs,
                stdout=theirs,
                stderr=theirs,
                env=clean_environment(variables),
                cwd=ROOT,
                start_new_session=True,
            )
            self.addCleanup(program.kill)
        finally:
            os.close(theirs)
        seen = b""
        end = time.monotonic() + DEADLINE
        while select.select([mine], [], [], max(0.0, end - time.monotonic()))[0]:
            try:
                data = os.read(mine, 65_536)
            except OSError:
                break  # the last process has closed the terminal
            seen += data
            if stop and stop.encode() in seen:
                program.send_signal(signal.SIGINT)
                stop = ""
        os.close(mine)
        return program.wait(DEADLINE), seen.decode()

    def test_ctrl_c_says_how_to_stop_at_once(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()

        def use() -> None:
            node.wait_for_tunnels("e")
            with node.client() as client:
                client.send(b"GET /gate/x HTTP/1.1\r\nHost: e.localhost\r\n\r\n")
                eventually(lambda: service.waiting["/gate/x"] == 1, "the request")
                node.fetch("/last")
                node.wait_for_tunnels("e", 0)
                service.open_gate("x")
                client.response()

        client = threading.Thread(target=use)
        client.start()
        url = f"--connect.url=localhost:{node.upstream}"
        status, text = self.show("agent", "http", "e", str(service.port), url, stop="/last")
        client.join()
        self.assertEqual(status, 0, text)
        self.assertIn(f"connecting to localhost:{node.upstream} ...", text)
        self.assertIn("finishing 1 request; press Ctrl-C again to stop now", text)

    def test_colours_appear_only_on_terminals(self) -> None:
        command = ("doctor", "agent", "--all", f"--connect.url=http://127.0.0.1:{free_port()}")
        _, text = self.show(*command)
        self.assertIn("\x1b[32mok  \x1b[0m", text)
        self.assertIn("\x1b[31mfail\x1b[0m", text)
        self.assertIn("checking node ...", text)
        _, text = self.show(*command, NO_COLOR="1")
        self.assertNotIn("\x1b[3", text)
        _, text = self.show(*command, TERM="dumb")
        self.assertNotIn("\x1b", text)
        self.assertIn("\x1b[1mOptions:", self.show("version", "--help")[1])
        self.assertNotIn("\x1b", self.show("version", "--help", NO_COLOR="1")[1])

    def test_output_fits_the_terminal(self) -> None:
        for command in (("server", "--help-all"), ("doctor", "agent", f"--connect.url=http://127.0.0.1:{free_port()}")):
            for columns in (70, 100):
                _, text = self.show(*command, COLUMNS=str(columns), TERM="dumb")
                lines = [line for line in text.splitlines() if not line.startswith("    pico ")]
                self.assertLessEqual(max(map(len, lines)), columns, text)

    def test_progress_is_shown_and_ctrl_c_prints_the_results_so_far(self) -> None:
        node = self.testbed.node()
        urls = [
            f"--connect.proxy-url=http://127.0.0.1:{node.proxy}",
            f"--connect.upstream-url=http://127.0.0.1:{node.upstream}",
        ]
        status, text = self.show("bench", "http", *urls, "--rate=50", "--clients=5", stop="of 100,000 requests, ")
        self.assertEqual(status, 130, text)
        self.assertRegex(text, r"\r\x1b\[K\[#*\.*\] +\d+%  \d+ of 100,000 requests, \d+/s, 0 failed")
        self.assertRegex(text, r"\r\x1b\[Krequests    \d+ of 100,000 \(interrupted\)")
        self.assertRegex(text, r"errors      0\r\n$")
