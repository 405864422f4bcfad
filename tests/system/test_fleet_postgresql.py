"""The tests of the fleet in memory, with a real PostgreSQL server whose clock follows the simulated clock."""

from __future__ import annotations

import atexit
import functools
from itertools import count

import psycopg

from pico.config.fleet import DatabaseAddress
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.unit.node.fleet import (
    test_api,
    test_connections,
    test_delivery,
    test_erasure,
    test_failures,
    test_interleaving,
    test_joining,
    test_listing,
    test_presence,
    test_removal,
    test_replicas,
    test_rollouts,
    test_services,
    test_usage,
)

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


class CallerTests(OnPostgreSQL, test_api.CallerTests):
    pass


class InputTests(OnPostgreSQL, test_api.InputTests):
    pass


class ConnectionTests(OnPostgreSQL, test_connections.ConnectionTests):
    pass


class DeliveryTests(OnPostgreSQL, test_delivery.DeliveryTests):
    pass


class AuthorTests(OnPostgreSQL, test_erasure.AuthorTests):
    pass


class ErasureTests(OnPostgreSQL, test_erasure.ErasureTests):
    pass


class FailureTests(OnPostgreSQL, test_failures.FailureTests):
    pass


class InvitationTests(OnPostgreSQL, test_joining.InvitationTests):
    pass


class GuardTests(OnPostgreSQL, test_joining.GuardTests):
    pass


class ListingTests(OnPostgreSQL, test_listing.ListingTests):
    pass


class PresenceTests(OnPostgreSQL, test_presence.PresenceTests):
    pass


class RemovalTests(OnPostgreSQL, test_removal.RemovalTests):
    pass


class RestoreTests(OnPostgreSQL, test_removal.RestoreTests):
    pass


class SharedServiceTests(OnPostgreSQL, test_replicas.ServiceTests):
    pass


class SharedInvitationTests(OnPostgreSQL, test_replicas.InvitationTests):
    pass


class RolloutTests(OnPostgreSQL, test_rollouts.RolloutTests):
    pass


class ServiceChangeTests(OnPostgreSQL, test_services.ChangeTests):
    pass


class ServiceDiagnosisTests(OnPostgreSQL, test_services.DiagnosisTests):
    pass


class ServiceRestoreTests(OnPostgreSQL, test_services.RestoreTests):
    pass


class UsageTests(OnPostgreSQL, test_usage.UsageTests):
    pass


class StoryTests(OnPostgreSQL, test_interleaving.StoryTests):
    pass
