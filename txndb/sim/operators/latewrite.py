"""Tests that a delayed write cannot violate a constraint that was added while its gateway was cut off.

The isolated gateway plans an INSERT under a valid catalog lease, and keeps resending its commit. Meanwhile another node
adds a CHECK constraint that forbids the inserted value, after waiting for that lease to expire. When the commit finally
arrives, no lock conflicts with it, so only the lease's expiry can stop it. That check is in the one-phase commit (rule
D1), or in the prepares if the INSERT writes to two ranges (rule M8). Whichever of the two statements commits first must
make the other fail.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.sim.clients import Client, ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.operators.schemarace import HOSTS_MIN, away
from txndb.sim.trace import Trace

_INSERT_ONE: Final = "INSERT INTO late.rows VALUES ($1, $2)"
_INSERT_TWO: Final = "INSERT INTO late.rows VALUES ($1, $2), (-$1::int, $2)"
_TIMEOUT_US: Final = 30_000_000
_AWAY_MAX_S: Final = 8.0
"""The longest time for which the writer's gateway is cut off.

Normally it is reconnected when the DDL ends, which takes an election and the expiry of a catalog lease.
"""


class LateWrite:
    """Races an INSERT on an isolated gateway against a new CHECK constraint that forbids it. At most one may commit."""

    def __init__(self, hosts: list[SimHost], trace: Trace, problem: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._trace = trace
        self._problem = problem
        self._acts = 0

    async def set_up(self, client: Client) -> None:
        """Create the table, in two ranges."""
        await client.single("CREATE SCHEMA late")
        await client.single("CREATE TABLE late.rows (k INT PRIMARY KEY, v INT)")
        await client.single("ALTER TABLE late.rows SPLIT AT VALUES (0)")

    async def act(self, rng: Random) -> None:
        """Isolate a gateway while it inserts a value and another node forbids that value. Report it if both succeed."""
        ready = [host for host in self._hosts if host.ready and not host.lost]
        if len(ready) < HOSTS_MIN:
            return
        self._acts += 1
        number = self._acts
        absent, other = rng.sample(ready, 2)
        insert = _INSERT_TWO if rng.random() < 0.7 else _INSERT_ONE
        late = SimConnection(absent, _TIMEOUT_US)
        early = SimConnection(other, _TIMEOUT_US)
        try:
            await late.open()
            await early.open()
            # Only a statement whose plan is cached leaves the locking to its commit.
            await late.execute(insert, (2 * number, 0))
            # Wait until that write is resolved. Recovering it would take longer than versions are kept, and a range
            # rejects a prepare of that age.
            await late.execute("SELECT k FROM late.rows")
            async with asyncio.TaskGroup() as group:
                with away(absent, self._hosts, self._trace, cut_off=True):
                    written = group.create_task(self._succeeds(late, insert, (2 * number + 1, number)))
                    forbidden = group.create_task(
                        self._succeeds(early, f"ALTER TABLE late.rows ADD CHECK (v <> {number})")
                    )
                    await asyncio.wait([forbidden], timeout=_AWAY_MAX_S)
            if written.result() and forbidden.result():
                self._problem(
                    f"late write: the value {number} and a constraint that forbids it are both committed"
                )
        except (TxndbError, ConnectionLostError) as error:
            self._on_error(error)
        finally:
            late.close()
            early.close()

    async def _succeeds(self, connection: SimConnection, sql: str, params: tuple[int, ...] = ()) -> bool:
        try:
            await connection.execute(sql, params)
        except (TxndbError, ConnectionLostError) as error:
            self._on_error(error)
            return False
        return True

    def _on_error(self, error: Exception) -> None:
        code = error.code if isinstance(error, TxndbError) else "lost"
        self._trace.counts[f"late_write_{code}"] += 1
        if code.startswith("XX"):
            self._problem(f"late write: {code} {error}")
