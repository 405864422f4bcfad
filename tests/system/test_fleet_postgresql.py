"""The tests of the fleet in memory, with a real PostgreSQL server whose clock follows the simulated clock."""

from __future__ import annotations

import atexit
import functools
from itertools import count

import psycopg

from pico.config.fleet import DatabaseAddress
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.tiers import import_modules_with
from tests.unit.node.fleet.databases import ON_BOTH_DATABASES

_numbers = count()


@functools.cache
def _server():
    server = PostgreSQL()
    atexit.register(server.close)
    server.start()
    administrator = psycopg.connect(server.url, autocommit=True)
    atexit.register(administrator.close)
    return server, administrator


class PostgreSQLDatabase:
    """A new database, which each node reaches as a user of its own. See :class:`.SQLiteFile`."""

    def __init__(self, case):
        self._server, self._administrator = _server()
        self._name = f"fleet{next(_numbers)}"
        self._clock = self._server.directory / f"{self._name}.clock"
        self._time = None
        self.time_of_day = lambda: 0
        self._administrator.execute(f"CREATE DATABASE {self._name}")
        self._administrator.execute(f"ALTER DATABASE {self._name} SET search_path = public, pg_catalog")
        case.addCleanup(self._administrator.execute, f"DROP DATABASE {self._name} WITH (FORCE)")
        self.address = DatabaseAddress(url=self._url("pico"))
        self.execute(
            f"""CREATE FUNCTION public.clock_timestamp() RETURNS timestamptz LANGUAGE SQL
            AS $$ SELECT to_timestamp(pg_read_file('{self._clock}')::float8) $$"""
        )

    def _url(self, user):
        return f"postgresql://{user}:{PASSWORD}@127.0.0.1:{self._server.port}/{self._name}"

    def url_for(self, node):
        self._administrator.execute(f"CREATE ROLE {self._name}_{node} LOGIN SUPERUSER PASSWORD '{PASSWORD}'")
        return self._url(f"{self._name}_{node}")

    def set_link(self, node, *, works):
        user = f"{self._name}_{node}"
        self._administrator.execute(f"ALTER ROLE {user} {'LOGIN' if works else 'NOLOGIN'}")
        if not works:
            end = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = %s"
            self._administrator.execute(end, [user])

    def set_clock(self):
        seconds = self.time_of_day()
        if seconds != self._time:
            self._time = seconds
            self._clock.with_suffix(".new").write_text(repr(seconds))
            self._clock.with_suffix(".new").chmod(0o644)
            self._clock.with_suffix(".new").replace(self._clock)

    def is_waiting(self, connection):
        if not isinstance(connection, psycopg.Connection) or connection.closed:
            return False
        return self._administrator.execute("SELECT pg_blocking_pids(%s)", [connection.pid]).fetchone()[0] != []

    def execute(self, *statements):
        with psycopg.connect(self.address.url) as connection:
            cursor = [connection.execute(statement) for statement in statements][-1]
            return cursor.fetchall() if cursor.description else []


class OnPostgreSQL:
    def make_store(self, directory, interleaving):
        store = PostgreSQLDatabase(self)

        class Connection(psycopg.Connection):
            def execute(self, *arguments):
                self.pid = self.info.backend_pid
                if interleaving is not None:
                    interleaving.before_statement(self)
                store.set_clock()
                try:
                    return super().execute(*arguments)
                finally:
                    if interleaving is not None:
                        interleaving.after_statement()

        self.patch(psycopg, "connect", Connection.connect)
        return store


def _add_cases():
    """Derive a class from each marked test case, such as ``JoiningGuardTests`` from ``test_joining.GuardTests``."""
    import_modules_with("\n@on_both_databases\n")
    for case in ON_BOTH_DATABASES:
        subject = case.__module__.rpartition(".test_")[2]
        name = subject.title().replace("_", "") + case.__name__
        assert name not in globals(), name
        globals()[name] = type(name, (OnPostgreSQL, case), {})


_add_cases()
