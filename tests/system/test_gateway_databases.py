"""Database clients and their pools behind the gateway's addresses."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import sys
from collections import Counter
from collections.abc import Mapping, Sequence

import pico.aio
from tests.executables import tool
from tests.system.case import SystemTestCase, run
from tests.system.customers import CUSTOMERS, DATABASE_LOGIN, Company, recipe, token
from tests.system.processes import eventually
from tests.system.services import LoopThread

#: Follows the recipe. Before its second query, the pool has lost both its connections and their address.
_PSYCOPG = """
pool.wait()
for _ in range(2):
    pool.check()
    with pool.connection() as connection:
        print(connection.execute("SELECT name FROM customer").fetchone()[0])
    httpx.delete(url).raise_for_status()
pool.close()
"""


class RecipeTests(SystemTestCase):
    def test_psql_and_psycopg_query_each_customer(self) -> None:
        tool("jq")
        company = Company(self.testbed)
        company.serve_databases()
        gateway = company.gateway()
        for customer in CUSTOMERS:
            script = f"echo 'SELECT name FROM customer' | {{ {recipe('console', gateway, customer)} }}"
            done = run(["sh", "-c", script], environment=DATABASE_LOGIN)
            self.assertEqual((done.stderr, done.stdout.split()[2:]), ("", [customer, "(1", "row)"]))
            program = f"import httpx, psycopg_pool\n{recipe('python', gateway, customer)}{_PSYCOPG}"
            done = run([sys.executable, "-c", program], environment=DATABASE_LOGIN)
            self.assertEqual(done.stdout.split(), [customer] * 2, done.stderr)


class Pools(LoopThread):
    """Each customer's database, and a pool that keeps a connection to it and reconnects to the same address.

    Like a driver with its password, a pool sends its customer's name to whatever accepts the connection.

    :ivar logins: counts the pairs of the customer that was reached and the name that it has received.
    :ivar connected: the customers whose pools have a connection.
    :ivar refusals: the number of times that each customer's address was closed.
    """

    def __init__(self, upstream: int, customers: Sequence[str]) -> None:
        super().__init__()
        self.logins: Counter[tuple[str, str]] = Counter()
        self.connected: set[str] = set()
        self.refusals: Counter[str] = Counter()
        self._upstream = upstream
        self._customers = customers
        self._tasks: list[asyncio.Task[None]] = []

    async def listen(self, sock: socket.socket) -> None:
        """Do nothing, because the databases need no port."""

    async def serve(self) -> None:
        for customer in self._customers:
            server = f"http://127.0.0.1:{self._upstream}"
            listener = pico.aio.listen("db", server=server, token=token(customer, "serve", "agent"), grace=0)
            await listener.start()
            self._tasks.append(asyncio.create_task(self._accept(customer, listener)))

    async def connect(self, addresses: Mapping[str, tuple[str, int]]) -> None:
        self._tasks += [asyncio.create_task(self._keep_connected(*each)) for each in addresses.items()]

    async def _accept(self, customer: str, listener: pico.aio.Listener) -> None:
        async for reader, writer in listener:
            self._tasks.append(asyncio.create_task(self._log_in(customer, reader, writer)))

    async def _log_in(self, customer: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            if name := await reader.readline():
                self.logins[customer, name.decode().strip()] += 1
                writer.write(b"welcome\n")
                await reader.read()

    async def _keep_connected(self, customer: str, address: tuple[str, int]) -> None:
        while True:
            try:
                reader, writer = await asyncio.open_connection(*address)
                with contextlib.closing(writer):
                    writer.write(f"{customer}\n".encode())
                    if await reader.readline():
                        self.connected.add(customer)
                        await reader.read()
            except OSError as error:
                self.refusals[customer] += isinstance(error, ConnectionRefusedError)
            self.connected.discard(customer)
            await asyncio.sleep(0.2)  # the pool's delay between attempts


class RestartTests(SystemTestCase):
    def test_pools_recover_and_reach_no_other_customer_after_the_gateway_has_lost_its_files(self) -> None:
        customers = [f"customer-{number}" for number in range(200)]
        company = Company(self.testbed)
        gateway = company.gateway({"gateway.grace_period": "1s"})
        pools = self.testbed.run(Pools(company.node.upstream, customers))
        self.addCleanup(pools.close)  # before the node stops
        pools.call(pools.serve())
        addresses = {customer: gateway.address(f"{customer}/db") for customer in customers}
        pools.call(pools.connect(addresses))

        def wait_for_pools(expected: Sequence[str]) -> None:
            """Wait until these pools are connected, and each other pool has been refused again."""
            before, others = pools.refusals.copy(), set(customers) - set(expected)
            eventually(lambda: all(pools.refusals[each] > before[each] for each in others), "the refusals")
            eventually(lambda: pools.connected == set(expected), f"{len(expected)} pools to be connected")

        wait_for_pools(customers)
        gateway.program.terminate()
        self.assertEqual(gateway.program.wait(), 0)
        wait_for_pools([])
        gateway.start()
        wait_for_pools(customers)

        gateway.program.kill()
        shutil.rmtree(gateway.state)
        gateway.start()
        wait_for_pools([])
        order = customers[::-1]
        for end in range(50, len(order) + 1, 50):
            for customer in order[end - 50 : end]:
                self.assertEqual(gateway.address(f"{customer}/db"), addresses[customer])
            wait_for_pools(order[:end])
        self.assertEqual(pools.logins, {(customer, customer): 3 for customer in customers})
