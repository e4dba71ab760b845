"""Backups under traffic and faults: restored to a moment, the tables are what a read of that moment gave."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any, Final

from txndb.errors import TxndbError
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sim.machine.host import SimHost
from txndb.sim.trace import Trace

_TABLES: Final = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
_TIMEOUT_US: Final = 30_000_000
_COPIES_MAX: Final = 2


class BackupActor:
    """One chain and one copy of the database an act; each statement at whatever gateway."""

    def __init__(self, hosts: list[SimHost], trace: Trace, problem: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._trace = trace
        self._problem = problem
        self._acts = 0

    async def act(self, rng: Random) -> None:
        self._acts += 1
        try:
            if self._trace.counts["restored"] < _COPIES_MAX:
                await self._there_and_back(rng, f"copy_{self._acts}")
        except TxndbError as error:
            self._trace.counts[f"backup_{error.code}"] += 1
            if error.code.startswith(("XX", "58")):
                self._problem(f"backup: {error.code} {error.message} {error.detail}")
        except ConnectionLostError:
            self._trace.counts["backup_lost"] += 1

    async def _there_and_back(self, rng: Random, name: str) -> None:
        increment = f"BACKUP DATABASE defaultdb INTO LATEST IN '{name}'"
        for statement in (increment.replace("LATEST IN ", ""), *[increment] * rng.randrange(3)):
            await self._run(rng, statement)
            await asyncio.sleep(rng.random() * 0.5)
        then = f"AS OF SYSTEM TIME {EPOCH_US + self._hosts[0].shared.loop.now_us}"
        await asyncio.sleep(rng.random() * 0.3)
        expected = await self._run(rng, f"BEGIN {then}")
        await self._run(rng, increment)
        await self._run(rng, f"RESTORE DATABASE defaultdb FROM '{name}' {then} WITH new_db_name = '{name}'")
        found = await self._run(rng, "BEGIN READ ONLY", name)
        self._trace.counts["restored"] += 1
        for table in sorted(expected | found):
            if expected.get(table) != found.get(table):
                self._problem(f"{table} {then} was {expected.get(table)}, restored {found.get(table)}"[:1000])

    async def _run(self, rng: Random, sql: str, database: str = "defaultdb") -> dict[str, list[Any]]:
        """A statement; if it begins a transaction, all tables as that sees them."""
        ready = [host for host in self._hosts if host.ready]
        if not ready:
            raise ConnectionLostError("no node is ready")
        connection = SimConnection(rng.choice(ready), _TIMEOUT_US)
        try:
            await connection.open(database)
            await connection.execute(sql)
            tables = (await connection.execute(_TABLES)).rows if connection.in_transaction else ()
            return {t: sorted((await connection.execute(f"TABLE {t}")).rows, key=repr) for (t,) in tables}
        finally:
            connection.close()
