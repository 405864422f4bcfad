"""Simulated machines that update themselves, with the real transactions of the fleet's database."""

from __future__ import annotations

import sqlite3
from contextlib import closing, contextmanager
from functools import partial

from msgspec.structs import replace

from pico.config.fleet import DatabaseAddress
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.history.presence import track_membership
from pico.node.fleet.history.sightings import TunnelDetails
from pico.node.fleet.membership.records import AgentRecord, insert, select_agents, to_column, update_agent
from pico.node.fleet.membership.removals import record_restore
from pico.node.fleet.releases import rollouts
from pico.node.fleet.releases.progress import ANSWER_TIMEOUT, SECOND_LOOK, WINDOW_TIMEOUT
from pico.node.fleet.remote.check_in import check_in
from pico.node.fleet.remote.instructions import read_report
from pico.wire.check_in import OUTSIDE_WINDOW, Report, UpdateReport

HOUR, DAY = 3600, 86_400
OFFLINE_AFTER, SETTLE = 60, 600

INSTALLED = "1.0.0"
GOOD = ("1.1.0", "1.3.0", "1.6.0")
FAILS_TRIAL, CRASHES, BREAKS_TRAFFIC = BAD = ("1.2.0", "1.4.0", "1.5.0")

IN_PROGRESS = ("requested", "waiting", "downloading", "on trial")


class Machine:
    """An agent with its launcher.

    :ivar obstacle: what keeps it from downloading: ``filter``, ``window``, ``disk``, or ``deaf`` if it never answers.
    :ivar sent: its recent check-ins, each with the version that served at that time.
    """

    def __init__(self, world, name):
        self.world, self.name = world, name
        self.current, self.previous, self.floor = INSTALLED, "", INSTALLED
        self.attempt, self.request, self.revision = UpdateReport(), None, 0
        self.has_key, self.obstacle, self.service_works = True, "", True
        self.offline_since, self.sent = None, []

    @property
    def is_online(self):
        return self.offline_since is None

    @property
    def version(self):
        return self.current if self.has_key else INSTALLED

    @property
    def can_go_back(self):
        return self.has_key and self.previous == self.floor

    @property
    def report(self):
        update = replace(self.attempt, installed=INSTALLED, previous=self.previous * self.can_go_back)
        return Report(revision=self.revision, update=update)

    def check_in(self, version=None, *, follows=True):
        """:param version: that of the process, if it is not the serving one."""
        if not self.is_online:
            return
        if self.has_key and follows:
            report, serving = self.report, self.version
        else:
            report = Report(update=UpdateReport(unable="has no update key", installed=INSTALLED))
            version = serving = INSTALLED
        self.sent = [*self.sent[-3:], (version or serving, report, serving)]
        instructions = self.world.receive(self, *self.sent[-1])
        if instructions is not None and version is None and instructions.revision >= self.revision:
            self.revision, self.request = instructions.revision, instructions.update

    def say(self, state, problem="", request=None):
        request = request or self.request
        self.attempt = UpdateReport(version=request.version, attempt=request.attempt, state=state, problem=problem)
        self.check_in()

    def work(self):
        """Take one step, as the updater would."""
        if self.has_key and self.is_online and self.world.revision_of(self) not in (None, self.revision):
            self.check_in()
        request, attempt = self.request, self.attempt
        if not self.has_key or self.obstacle == "deaf":
            return
        if attempt.state == "on trial":
            self.end_trial()
        elif request is None and attempt.state in ("waiting", "downloading"):
            self.attempt = UpdateReport()
            self.check_in()
        elif request is not None and request.version == self.current:
            if (attempt.attempt, attempt.state) != (request.attempt, "applied"):
                self.say("applied")
        elif request is not None and not (
            request.attempt == attempt.attempt and attempt.state in ("failed", "refused")
        ):
            self.carry_out(request.version, attempt.state * (request.attempt == attempt.attempt))

    def carry_out(self, version, state):
        if (version < self.current and version != self.previous) or version < self.floor:
            self.say("refused", "does not go back")
        elif version != self.previous and self.obstacle == "disk":
            self.say("refused", "no space")
        elif version != self.previous and self.obstacle == "window":
            self.say("waiting", f"{OUTSIDE_WINDOW} 02:00-04:00")
        elif version != self.previous and state != "downloading":
            self.say("downloading")
        elif not self.is_online or (version != self.previous and self.obstacle == "filter"):
            self.say("waiting", "blocked")
        else:
            self.say("on trial")
            self.check_in(version)

    def end_trial(self):
        attempt = self.attempt
        if not self.is_online:
            self.say("waiting", "no network", attempt)
        elif attempt.version == FAILS_TRIAL:
            self.say("failed", "exited", attempt)
        else:
            self.previous = self.current if self.current < attempt.version else ""
            self.current, self.floor = attempt.version, max(self.floor, self.previous)
            self.world.observe(self)
            self.say("applied", "", attempt)

    def crash(self):
        if self.version == CRASHES and self.attempt.state != "on trial":
            self.current, self.previous = self.previous or INSTALLED, ""
            self.world.observe(self)
            if self.attempt.version == CRASHES:
                self.attempt = replace(self.attempt, state="failed", problem="crashed")
            elif self.attempt.version == self.current:
                self.attempt = replace(self.attempt, state="applied", problem="")
            self.check_in()

    def restart(self):
        if self.attempt.state == "on trial":
            self.attempt = replace(self.attempt, state="waiting", problem="restarted")
        self.request = None
        self.world.observe(self)
        self.check_in()


class World:
    """The nodes' work, reduced to their transactions, and the rules that always hold.

    :ivar claims: by agent, the version that served when the agent sent the report that has arrived last.
    :ivar unsure: the rollouts from which a later one may have taken a lost agent. They wait for the operator.
    """

    def __init__(self, test, path, rng, versions):
        self.test, self.path, self.rng, self.versions = test, path, rng, versions
        self.now, self.claims, self.backup, self.asked_at, self.states = 1e9, {}, None, {}, {}
        self.unsure = set()
        self.connection = test.enterContext(closing(make_connection(DatabaseAddress(path=path), lambda: self.now)))
        self.machines = [Machine(self, f"m{number}") for number in range(rng.randint(1, 6))]
        with self.connection.transaction(Mode.CHANGE, create=True) as transaction:
            for each in self.machines:
                agent = AgentRecord(each.name, "", each.name, each.name, "", ["*"], {}, False, False, "", "", "", 0, 0)
                insert(transaction, "agents", agent)
                track_membership(transaction, agent)
        self.connection.execute("PRAGMA synchronous = OFF")
        for each in self.machines:
            each.restart()

    @contextmanager
    def transaction(self):
        with self.connection.transaction(Mode.CHANGE) as transaction:
            yield transaction
        self.test.assertEqual(transaction.problems, [])
        self.check_records()

    def rows(self):
        query = "SELECT agent, rollout, version, state, attempt FROM agent_updates"
        return {row[0]: row[1:] for row in self.connection.execute(query)}

    def rollouts(self):
        with self.transaction() as transaction:
            return rollouts.select_rollouts(transaction, "1 = 1 ORDER BY id")

    def revision_of(self, machine):
        rows = self.connection.execute("SELECT revision FROM agent_instructions WHERE agent = ?", [machine.name])
        return rows[0][0] if rows else None

    def observe(self, machine):
        """Record the presence of an agent."""
        execute, since = self.connection.execute, machine.offline_since
        is_online = since is None or self.now < since + OFFLINE_AFTER
        execute("UPDATE presence SET online = ?, since = ? WHERE agent = ?", [int(is_online), since, machine.name])
        execute("DELETE FROM visits WHERE agent = ?", [machine.name])
        if machine.is_online:
            works = machine.service_works and machine.version != BREAKS_TRAFFIC
            seen = {"problem": "", "seen": "success"} if works else {"problem": "refused", "seen": "failure"}
            tunnels = to_column([TunnelDetails("web", "a", "", version=machine.version, **seen)])
            execute("INSERT INTO visits VALUES (?, 0, ?, 0, NULL, ?)", [machine.name, machine.name, tunnels])

    def receive(self, machine, version, report, serving):
        self.claims[machine.name] = serving
        with self.transaction() as transaction:
            agent = update_agent(transaction, *select_agents(transaction, "id = ?", machine.name), version=version)
            instructions = check_in(None, rollouts.note_report, transaction, agent, report, False)
        self.test.assertNotIn("lost", self.rows().get(machine.name, ()), "an agent that has returned is lost")
        return instructions

    def is_known(self, machine):
        """Return whether the database has the latest report of an agent's serving process."""
        with self.transaction() as transaction:
            return (read_report(transaction, machine.name).update, self.claims[machine.name]) == (
                machine.report.update,
                machine.version,
            )

    def check_records(self):
        machines = {each.name: each for each in self.machines}
        for agent, (_, version, state, attempt) in self.rows().items():
            if state == "updated":
                self.test.assertEqual(self.claims[agent], version, "an agent is updated, but has said otherwise")
                if self.states.get(agent) == "lost":
                    self.test.assertTrue(machines[agent].is_online, "a lost agent is updated")
            self.states[agent] = state
            if state in IN_PROGRESS:
                self.asked_at.setdefault((agent, attempt), self.now)

    # Time

    def wait(self, seconds):
        self.now += seconds
        for each in self.machines:
            self.observe(each)
        with self.transaction() as transaction:
            rollouts.advance_all(transaction)
        for agent, (_, _, state, attempt) in self.rows().items():
            if state in IN_PROGRESS:
                age = self.now - self.asked_at[agent, attempt]
                self.test.assertLess(age, ANSWER_TIMEOUT + WINDOW_TIMEOUT + HOUR, "a request holds its place forever")

    def work(self, rounds, seconds=5):
        for _ in range(rounds):
            self.wait(seconds)
            for each in self.machines:
                each.work()

    def calm_down(self, rounds):
        """Let all agents return, and wait until each has had its turn."""
        for each in self.machines:
            each.offline_since = None
            self.observe(each)
        for _ in range(rounds):
            for each in self.machines:
                each.check_in()  # The daily renewal.
            self.work(6)
            self.work(2, SETTLE + SECOND_LOOK)
            self.wait(WINDOW_TIMEOUT + ANSWER_TIMEOUT)

    # The operator

    def start(self, version, machines, target, back=0):
        self.unsure |= {rollout for rollout, _, state, _ in self.rows().values() if state == "lost"}
        with self.transaction() as transaction:
            size, number = self.rng.choice([1, 2, 50]), transaction.count_change()
            rollout = rollouts.RolloutRecord(
                number, "", version, back, '["*"]', "", self.now, size, SETTLE * (not back)
            )
            insert(transaction, "rollouts", rollout)
            agents = [agent for each in machines for agent in select_agents(transaction, "id = ?", each.name)]
            rollouts.enrol(transaction, rollout, agents, target(transaction))
            return rollouts.begin(number, transaction)

    def roll_out(self, version=None):
        version, some = version or self.rng.choice(self.versions), self.rng.choices(self.machines, k=4)
        chosen = self.rng.choice([self.machines, list(dict.fromkeys(some))])
        self.start(version, chosen, lambda _: lambda update, said: version)

    def go_back(self, version=None):
        version = version or self.rng.choice(self.versions)
        self.steer("undone", lambda rollout: rollout.version == version and not rollout.back)
        return self.start(version, self.machines, partial(rollouts.back_from, version=version), rollouts.ALL_GO_BACK)

    def steer(self, state, applies):
        for rollout in filter(applies, self.rollouts()):
            with self.transaction() as transaction:
                rollouts.set_state(transaction, rollout.id, state)

    def pause_or_resume(self):
        self.steer(self.rng.choice(["paused", "running"]), lambda rollout: rollout.state != "undone")

    def back_up_or_restore(self):
        with closing(sqlite3.connect(self.path)) as database:
            if self.backup is None:
                self.backup = self.test.enterContext(closing(sqlite3.connect(":memory:"))), dict(self.claims)
                database.backup(self.backup[0])
                return
            [(changes,)] = database.execute("SELECT changes FROM fleet").fetchall()
            self.backup[0].backup(database)
        self.claims, self.backup, self.asked_at, self.states = self.backup[1], None, {}, {}
        with self.transaction() as transaction:
            record_restore(transaction, changes, {})
        for each in self.machines:
            each.check_in()  # Accepting a restore outdates all tokens.

    def command(self):
        actions = [self.roll_out, self.go_back, self.pause_or_resume, self.back_up_or_restore, self.change_machine]
        self.rng.choices(actions, [5, 1, 2, 2, 4])[0]()

    def change_machine(self):
        machine = self.rng.choice(self.machines)
        if self.rng.random() < 0.3:
            machine.has_key = not machine.has_key
            machine.restart()
        elif self.rng.random() < 0.2:
            machine.crash()
        else:
            machine.obstacle = self.rng.choice(["", "filter", "filter", "window", "disk", "deaf"])

    # Everything else

    def disturb(self):
        rng, machine = self.rng, self.rng.choice(self.machines)
        match rng.choices(["work", "wait", "outage", "restart", "late", "other process"], [8, 4, 3, 1, 2, 0.5])[0]:
            case "work":
                self.work(rng.randint(1, 3))
            case "wait":
                self.wait(rng.choice([30, 200, 700, 2000, 7 * HOUR, DAY]))
                if rng.random() < 0.1 and not any(each.is_online for each in self.machines):
                    self.wait(400 * DAY)
            case "outage":
                machine.offline_since = self.now if machine.is_online else None
                self.observe(machine)
            case "restart":
                machine.restart()
            case "late":
                self.receive(machine, *rng.choice(machine.sent))
            case "other process":
                machine.check_in(follows=False)
