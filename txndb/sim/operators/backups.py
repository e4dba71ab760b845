"""Backups under traffic and faults: tables restored to a timestamp must equal a read at that timestamp."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

from txndb.exceptions import SqlError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sim.machine.host import SimHost
from txndb.sim.trace import Trace

_TABLES: Final = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
_TIMEOUT_US: Final = 30_000_000
_COPIES_MAX: Final = 2
_GATEWAYS_TRIED: Final = 10


class BackupActor:
    """Tests backup and restore: each `act` backs up the database, restores it under a new name, and compares.

    It takes a full backup and some incremental ones, and sends each statement through a random gateway.
    """

    def __init__(self, hosts: list[SimHost], trace: Trace, problem: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._trace = trace
        self._problem = problem
        self._acts = 0
        self._taken: tuple[str, str, dict[str, list[Any]]] | None = None
        """The latest backup whose restore has not been checked yet, if any.

        It holds the backup's location, an AS OF SYSTEM TIME clause that the backup covers, and each table's rows at
        that time.
        """

    async def act(self, rng: Random) -> None:
        self._acts += 1
        try:
            if self._trace.counts["restored"] < _COPIES_MAX:
                await self._backup_and_restore(rng, f"copy_{self._acts}")
        except TxndbError as error:
            self._trace.counts[f"backup_{error.code}"] += 1
            if error.code.startswith(("XX", "58")):
                self._problem(f"backup: {error.code} {error.message} {error.detail}")
        except ConnectionLostError:
            self._trace.counts["backup_lost"] += 1

    async def _backup_and_restore(self, rng: Random, name: str) -> None:
        increment = f"BACKUP DATABASE defaultdb INTO LATEST IN '{name}'"
        for statement in (increment.replace("LATEST IN ", ""), *[increment] * rng.randrange(3)):
            await self._run(rng, statement)
            await asyncio.sleep(rng.random() * 0.5)
        then = f"AS OF SYSTEM TIME {EPOCH_US + self._hosts[0].shared.loop.now_us}"
        await asyncio.sleep(rng.random() * 0.3)
        expected = await self._run(rng, f"BEGIN {then}")
        await self._run(rng, increment)
        self._taken = name, then, expected
        await self._compare(rng, name, *self._taken)
        self._taken = None

    async def check(self) -> None:
        """Restore and verify the last backup once the cluster is healed, if faults prevented that during the run."""
        try:
            if self._taken is not None:
                await self._compare(Random(0), "copy_at_rest", *self._taken)
        except SqlError as error:
            if (
                error.code != SqlState.INVALID_PARAMETER_VALUE
            ):  # a gateway's clock was ahead, so the backup chain starts after the timestamp
                raise

    async def _compare(
        self, rng: Random, name: str, place: str, then: str, expected: dict[str, list[Any]]
    ) -> None:
        await self._run(rng, f"RESTORE DATABASE defaultdb FROM '{place}' {then} WITH new_db_name = '{name}'")
        found = await self._run(rng, "BEGIN READ ONLY", name)
        self._trace.counts["restored"] += 1
        for table in sorted(expected | found):
            if expected.get(table) != found.get(table):
                self._problem(
                    f"backup of {table} {then} should hold {expected.get(table)}, but the restored table holds "
                    f"{found.get(table)}"[:1000]
                )

    async def _run(self, rng: Random, sql: str, database: str = "defaultdb") -> dict[str, list[Any]]:
        """Run a statement. If it begins a transaction, return all tables as that transaction sees them."""
        for _ in range(_GATEWAYS_TRIED):
            with suppress(ConnectionLostError):
                return await self._run_on_any_node(rng, sql, database)
            await asyncio.sleep(0.2)
        raise ConnectionLostError(f"no gateway node answered the statement in {_GATEWAYS_TRIED} attempts")

    async def _run_on_any_node(self, rng: Random, sql: str, database: str) -> dict[str, list[Any]]:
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
