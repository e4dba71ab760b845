"""Tests that neither of two concurrent ALTER TABLE statements is lost when one's gateway is paused or isolated.

While all nodes are connected, a committing DDL statement aborts younger transactions that use the old catalog, and
waits for older ones (rule D2). It stops waiting only for a node that is unreachable past the end of its catalog lease.
When that node returns, its own DDL is still based on the old catalog, and must notice the change (rule D2). Nor may the
node extend its old lease, since the catalog version has changed (rule D3).

Each race adds two columns named `raced_…`, which are never dropped. At the end of the run, `check` requires each
acknowledged column to exist, and no refused one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final

from txndb.exceptions import OutcomeUnknownError, RetryError, TxndbError
from txndb.sim.clients import Client, ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.nemesis import both
from txndb.sim.trace import Trace

_TABLES: Final = (
    "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public' ORDER BY table_name"
)
_COLUMNS: Final = (
    "SELECT table_name, column_name FROM information_schema.columns "
    "WHERE column_name LIKE 'raced%' ORDER BY table_name, column_name"
)
HOSTS_MIN: Final = 3
"""The fewest hosts for a race. With fewer, isolating one would lose the quorum."""
_TIMEOUT_US: Final = 30_000_000
_RETRY_S: Final = 0.02
LEASES: Final = 2.0
"""The longest time for which a gateway is paused or isolated, in catalog lease durations.

It returns earlier if the competing DDL commits.
"""


@contextmanager
def away(host: SimHost, hosts: list[SimHost], trace: Trace, *, cut_off: bool) -> Iterator[None]:
    """Pause a gateway, or with `cut_off` isolate it from the other nodes, for the duration of the block."""
    loop = host.shared.loop
    network = host.shared.network
    incarnation = host.incarnation
    links = [link for o in hosts if o is not host for link in both(host.machine, o.machine)]
    trace.note(loop.now_us, f"n{host.machine} is {'cut off' if cut_off else 'paused'} during DDL")
    if cut_off:
        network.block(links)
    elif incarnation is not None:
        incarnation.pause()
    try:
        yield
    finally:
        if cut_off:
            network.unblock(links)
        elif incarnation is not None:
            incarnation.resume()
        trace.note(loop.now_us, f"n{host.machine} is back during DDL")


class SchemaRace:
    """Races two ADD COLUMN statements on one table from two gateways, and checks that neither change is lost."""

    def __init__(self, hosts: list[SimHost], trace: Trace, problem: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._trace = trace
        self._problem = problem
        self._acts = 0
        self._added: dict[tuple[str, str], bool | None] = {}
        """Whether each (table, column) was added, or None if the outcome is unknown."""

    async def act(self, rng: Random) -> None:
        """Begin adding a column on one gateway, and pause or isolate it while another adds one. Then commit
        the first.
        """
        ready = [host for host in self._hosts if host.ready and not host.lost]
        if len(ready) < HOSTS_MIN:
            return
        self._acts += 1
        absent, other = rng.sample(ready, 2)
        cut_off = rng.random() < 0.5
        away_s = LEASES * absent.shared.catalog_lease_us / 1e6
        if rng.random() < 0.2:
            away_s *= rng.random()
        late = SimConnection(absent, _TIMEOUT_US)
        early = SimConnection(other, _TIMEOUT_US)
        try:
            await late.open()
            await early.open()
            tables = (await early.execute(_TABLES)).rows
            if tables:
                table = tables[rng.randrange(len(tables))][0]
                await late.execute("BEGIN")
                await late.execute(self._add(table, "late"))
                with away(absent, self._hosts, self._trace, cut_off=cut_off):
                    await self._first(table, early, away_s)
                await self._commit((table, self._column("late")), late, "COMMIT")
        except (TxndbError, ConnectionLostError) as error:
            self._trace.counts["race_refused"] += 1
            if isinstance(error, TxndbError) and error.code.startswith("XX"):
                self._problem(f"race: {error.code} {error.message} {error.detail}")
        finally:
            late.close()
            early.close()

    def _column(self, who: str) -> str:
        return f"raced_{self._acts}_{who}"

    def _add(self, table: str, who: str) -> str:
        return f"ALTER TABLE {table} ADD COLUMN {self._column(who)} BIGINT DEFAULT {self._acts}"

    async def _first(self, table: str, early: SimConnection, away_s: float) -> None:
        """Add a column through the gateway that stays reachable, giving up after `away_s` seconds."""
        try:
            async with asyncio.timeout(away_s):
                await self._commit((table, self._column("early")), early, self._add(table, "early"))
        except TimeoutError:
            self._trace.counts["race_undecided"] += 1

    async def _commit(self, column: tuple[str, str], connection: SimConnection, sql: str) -> None:
        """Send the statement that commits a column, and record the outcome. An autocommit statement is retried."""
        self._added[column] = None
        while True:
            try:
                tag = (await connection.execute(sql)).tag
            except (OutcomeUnknownError, ConnectionLostError):
                raise
            except TxndbError as error:
                if isinstance(error, RetryError) and sql != "COMMIT":
                    await asyncio.sleep(_RETRY_S)
                    continue
                self._added[column] = False
                raise
            self._added[column] = tag != "ROLLBACK"
            self._trace.counts["raced"] += 1
            return

    async def check(self, client: Client) -> list[str]:
        """Return a problem for each acknowledged column that is missing, and each refused column that exists."""
        if not self._added:
            return []
        there = {tuple(row) for row in (await client.single(_COLUMNS)).rows}
        problems = []
        for column, added in self._added.items():
            if added is not None and added is not (column in there):
                told = "acknowledged, but is missing" if added else "refused, but exists"
                problems.append(f"race: column {'.'.join(column)} was {told}")
        return problems
