"""Historical reads that race garbage collection: the data at a timestamp never changes.

A table is read AS OF a timestamp, and later again through any gateway. The results must be equal, or the later read
must fail because the versions were collected (rule S1). The simulated database retains versions for only seconds, so
garbage collection, splits, leader changes and schema changes all happen in between.

Some timestamps come from `txndb_partitions`. The later reads then take the table partition by partition (rule U7).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from txndb.exceptions import TxndbError
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.trace import Trace

_TABLES: Final = (
    "SELECT table_name FROM information_schema.tables WHERE table_schema = 'public' ORDER BY table_name"
)
_AGE_MAX_US: Final = 2_000_000
_REPEATS: Final = 6
_PARTITIONED_EVERY: Final = 3
"""One table in this many is read in partitions."""


class PastReader:
    """Reads a table repeatedly AS OF one past timestamp, and checks that the result never changes."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._acts = 0

    async def act(self, rng: Random) -> None:
        """Read a table repeatedly at one timestamp, until that is too old or a limit is reached. Report any change."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        age_us = rng.randrange(1, _AGE_MAX_US)
        at_us = EPOCH_US + loop.now_us - age_us
        table = ""
        conditions: list[str] = []
        first = None
        for turn in range(_REPEATS):
            self._acts += 1
            client = self._client(self._number + self._acts)
            try:
                if not table:
                    tables = (await client.single(_TABLES)).rows
                    if not tables:
                        return
                    table = tables[rng.randrange(len(tables))][0]
                    if age_us % _PARTITIONED_EVERY == 0:
                        at_us, conditions = await self._partitions(client, table)
                rows = await _read(client, table, at_us, () if first is None else conditions)
                self._compare(table, at_us, turn, first, rows)
                first = rows
            except TxndbError as error:
                self._trace.counts[f"old_read_{error.code}"] += 1
                if error.code.startswith("XX"):
                    self._problem(f"{table} as of {at_us}: {error.code} {error.message} {error.detail}")
            except (ConnectionLostError, GaveUpError):
                self._trace.counts["old_read_lost"] += 1
            finally:
                client.close()
            await asyncio.sleep(rng.random() * 1.5)

    async def _partitions(self, client: Client, table: str) -> tuple[int, list[str]]:
        """Return a new timestamp, and the conditions of the table's partitions."""
        rows = (await client.single(f"SELECT as_of, condition FROM txndb_partitions('{table}')")).rows
        self._trace.counts["old_read_partitions"] += len(rows)
        return rows[0][0], [condition for _, condition in rows]

    def _compare(
        self,
        table: str,
        at_us: int,
        turn: int,
        before: list[tuple[Any, ...]] | None,
        rows: list[tuple[Any, ...]],
    ) -> None:
        self._trace.counts["old_read"] += 1
        if before is not None and before != rows:
            differ = [row for row in (*before, *rows) if (row in before) != (row in rows)]
            self._problem(f"{table} as of {at_us} has changed at read {turn + 1}: {differ[:4]}")


async def _read(client: Client, table: str, at_us: int, conditions: Sequence[str]) -> list[tuple[Any, ...]]:
    """Return the sorted rows of a table, which is read with each condition in turn, or at once if there are none."""
    rows = []
    for clause in [f" WHERE {condition}" for condition in conditions] or [""]:
        rows += (await client.single(f"SELECT * FROM {table} AS OF SYSTEM TIME {at_us}{clause}")).rows
    return sorted(rows, key=repr)
