"""Tests hash-sharded indexes: it shards some of any workload's indexes, and changes bucket counts during the run.

It also keeps a hash-sharded table of the numbers 1, 2, 3 and so on. An ordered read of that table has to merge the
buckets, and must return consecutive numbers (rule H2).
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.trace import Trace

_INDEXES: Final = """
    SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE relnamespace = 'public'::regnamespace AND relkind = 'i' AND relam = 403 AND NOT indisexclusion ORDER BY 1"""
_APPEND: Final = "INSERT INTO sharded.numbers SELECT max(n) + 1 FROM sharded.numbers"
_ROWS: Final = 150
INDEXES_MAX: Final = 4
RESHARDS_MAX: Final = 2
"""The most reshardings in a run. Each bucket is a range, and many ranges make a run slow."""


class Sharder:
    """Shards indexes, and reads a sharded table in order."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._reshards = 0

    async def set_up(self, client: Client, rng: Random) -> None:
        names = [name for (name,) in (await client.single(_INDEXES)).rows]
        for name in rng.sample(names, min(len(names), INDEXES_MAX)):
            await client.single(f"ALTER INDEX {name} SET (bucket_count = {rng.choice((2, 2, 3))})")
        await client.single("CREATE SCHEMA sharded")
        await client.single("CREATE TABLE sharded.numbers (n INT PRIMARY KEY WITH (bucket_count = 2))")
        await client.single(f"INSERT INTO sharded.numbers SELECT generate_series(1, {_ROWS})", writes=True)

    async def act(self, rng: Random) -> None:
        """Rebuild an index with a different bucket count, or read some numbers and append one."""
        self._number += 1
        client = self._client(self._number)
        try:
            if self._reshards < RESHARDS_MAX and rng.random() < 0.2:
                await self._reshard(client, rng)
            else:
                await self._read(client, rng.choice(("ASC", "DESC")), rng.choice((3, 20, _ROWS)))
                await client.single(_APPEND, writes=True)
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            if isinstance(error, TxndbError) and error.code.startswith(("XX", "23")):
                self._problem(f"sharding: {error.code} {error.message} {error.detail}")
        finally:
            client.close()

    async def _reshard(self, client: Client, rng: Random) -> None:
        if names := (await client.single(_INDEXES)).rows:
            self._reshards += 1
            change = rng.choice(("SET (bucket_count = 2)", "SET (bucket_count = 3)", "RESET (bucket_count)"))
            await client.single(f"ALTER INDEX {rng.choice(names)[0]} {change}", writes=True)
            self._trace.counts["resharded"] += 1

    async def _read(self, client: Client, direction: str, limit: int) -> None:
        await client.single("SET enable_sort = off")
        query = f"SELECT n FROM sharded.numbers ORDER BY n {direction} LIMIT {limit}"
        found = [n for (n,) in (await client.single(query)).rows]
        first, step = (1, 1) if direction == "ASC" else (max([*found, _ROWS]), -1)
        if found != list(range(first, first + step * limit, step)):
            self._problem(f"sharding: {query} returned {found}")
        self._trace.counts["sharded_reads"] += 1
