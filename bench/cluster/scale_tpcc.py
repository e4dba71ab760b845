"""Measures in the simulator what a TPC-C transaction costs as nodes and warehouses grow in proportion.

The tables are co-located, and each warehouse's client uses the node that leads it. Messages and processor time are
counted as in `scale.py`, and include those of the cluster's background work.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import re
from collections.abc import Callable
from functools import partial

from bench.cluster.scale import MEASURED_S, Cluster
from txndb.client.errors import OperationalError
from txndb.errors import RetryError
from txndb.sim.clients import SimConnection
from txndb.sql.bridge import bridged, wait
from txndb.tools.bench_client import Client, StatementError
from txndb.tools.tpcc.colocation import GROUP, Router
from txndb.tools.tpcc.inputs import Scale
from txndb.tools.tpcc.population import Population
from txndb.tools.tpcc.terminal import Terminal

SIZES = (3, 10, 30)
ITEMS = 100
TRANSACTIONS_PER_SECOND = 5
"""The number of transactions per simulated second that each warehouse's client starts."""
LEASEHOLDERS = f"""
    SELECT leaseholder FROM generate_series(1, {{}}) AS warehouse
        JOIN txndb_internal.buckets ON bucket = txndb_bucket('{GROUP}', warehouse)
    ORDER BY warehouse"""


async def blocking(function: Callable[[], None]) -> None:
    """Run a function that may `wait` for the simulation."""

    async def call() -> None:
        function()

    await bridged(call())


def literal(text: str) -> str:
    return "NULL" if text == r"\N" else "'" + text.replace("'", "''") + "'"


class SimulatedConnection:
    """A benchmark client's blocking connection to a simulated node. Parameters are sent as literals."""

    version = "txndb"
    broken = False

    def __init__(self, connection: SimConnection) -> None:
        self._connection = connection
        self._statements: dict[bytes, str] = {}

    @property
    def idle(self) -> bool:
        return not self._connection.in_transaction

    def _rows(self, sql: str) -> list[tuple]:
        try:
            return wait(self._connection.execute(sql)).rows
        except RetryError as error:
            raise OperationalError(error.message, sqlstate=error.code) from error

    def prepare(self, name: bytes, sql: bytes) -> None:
        self._statements[name] = sql.decode()

    def fetch_column(self, name: bytes, values: list[bytes]) -> list[bytes]:
        sql = re.sub(
            r"\$(\d+)", lambda number: literal(values[int(number[1]) - 1].decode()), self._statements[name]
        )
        return [str(row[0]).encode() for row in self._rows(sql)]

    def run(self, name: bytes, values: list[bytes]) -> int:
        return len(self.fetch_column(name, values))

    def execute(self, sql: bytes) -> None:
        self._rows(sql.decode())

    def copy(self, sql: str, data: bytes) -> None:
        rows = (", ".join(map(literal, line.split("\t"))) for line in data.decode().splitlines())
        self._rows(
            f"INSERT INTO {sql.removeprefix('COPY ').partition(' FROM')[0]} VALUES ({'), ('.join(rows)})"
        )


class SimulatedClient(Client):
    def __init__(self, connection: SimConnection, number: int) -> None:
        self._simulated = SimulatedConnection(connection)
        super().__init__("", number)

    def _connect(self, url: str) -> SimulatedConnection:
        self._simulated.execute(b"SET default_transaction_isolation = 'read committed'")
        return self._simulated


class NoRouter(Router):
    """Leaves the clients where they are, because nothing moves while they run."""

    def prepare(self, client: Client) -> bool:
        return False


class TpccCluster(Cluster):
    """A simulated cluster with one warehouse for each node."""

    async def load(self, session: SimConnection) -> None:
        self.scale = Scale(len(self.hosts), ITEMS)
        await blocking(Population(SimulatedConnection(session), self.scale).load)

    async def work(self, number: int) -> None:
        leaseholders = (await (await self.connect(0)).execute(LEASEHOLDERS.format(len(self.hosts)))).rows
        ids = [node.node for node in self.nodes()]
        await blocking(
            partial(self._run_terminal, await self.connect(ids.index(leaseholders[number][0])), number)
        )

    def _run_terminal(self, connection: SimConnection, number: int) -> None:
        client = SimulatedClient(connection, number)
        terminal = Terminal(client, self.scale, NoRouter(0))
        due_s = self.loop.time()
        while True:
            due_s += self.rng.expovariate(TRANSACTIONS_PER_SECOND)
            wait(asyncio.sleep(due_s - self.loop.time()))
            try:
                terminal.run()
                self.committed += 1
            except StatementError:
                client.reset()


def table_row(size: int) -> str:
    cluster = TpccCluster(size)
    cluster.loop.run_until_complete(cluster.set_up())
    for number in range(size):
        cluster.loop.create_task(cluster.work(number))
    cluster.wait(8)
    busy = cluster.measure()
    rate = cluster.committed / MEASURED_S
    cluster.loop.dispose()
    return f"| {size} | {sum(busy.messages) / rate:.1f} | {sum(busy.microseconds) / rate:,.0f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=SIZES, help="the sizes of the clusters")
    options = parser.parse_args()
    gc.set_threshold(50_000, 20, 50)
    print("| Nodes and warehouses | Transaction, messages | Transaction, µs |")
    print("|---" * 3 + "|")
    for size in options.nodes:
        print(table_row(size), flush=True)


if __name__ == "__main__":
    main()
