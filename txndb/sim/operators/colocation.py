"""Tests groups: it puts every eligible table of any workload into one, and moves some out and back during the run.

It also keeps accounts of several tenants with their payments, to check that look-ups, scans and moves find every row
(rules N2 and N3).
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, TxndbError
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.trace import Trace

_TABLES: Final = """
    SELECT oid::regclass::text FROM pg_class
    WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384 ORDER BY 1"""
TENANTS: Final = 12
MOVES_MAX: Final = 3
"""The most moves in a run, because each rewrites a table."""
_SCHEMA: Final = (
    "CREATE SCHEMA colocated",
    "CREATE TABLE colocated.accounts (tenant text PRIMARY KEY, paid int NOT NULL)",
    """CREATE TABLE colocated.payments (tenant text, n int, PRIMARY KEY (tenant, n))""",
    "CREATE INDEX ON colocated.payments (tenant DESC, (-n))",
    f"INSERT INTO colocated.accounts SELECT i::text, 0 FROM generate_series(1, {TENANTS}) i",
    "ALTER TABLE colocated.payments ADD FOREIGN KEY (tenant) REFERENCES colocated.accounts",
)
_PAY: Final = """
    WITH account AS (UPDATE colocated.accounts SET paid = paid + 1 WHERE tenant = '{}' RETURNING *)
    INSERT INTO colocated.payments TABLE account"""
_AUDIT: Final = """
    SELECT tenant, paid, (SELECT count(*) FROM colocated.payments p WHERE p.tenant = a.tenant)
    FROM colocated.accounts a WHERE {} ORDER BY tenant"""


class Colocator:
    """Moves tables into a group and out of it, and audits co-located tables."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._move_count = 0

    async def set_up(self, client: Client, rng: Random) -> None:
        await client.single(f"CREATE TABLESPACE tenants WITH (bucket_count = {rng.choice((2, 3, 4))})")
        for statement in _SCHEMA:
            await client.single(statement, writes=True)
        for (table,) in (await client.single(_TABLES)).rows:
            await self._move(client, table, "tenants")

    async def _move(self, client: Client, table: str, tablespace: str) -> None:
        try:
            await client.single(f"ALTER TABLE {table} SET TABLESPACE {tablespace}", writes=True)
        except FeatureNotSupportedError:
            return  # Its primary key cannot choose a bucket.
        self._trace.counts["moved_tables"] += 1

    async def act(self, rng: Random) -> None:
        """Move a table, or make a payment. Then audit some accounts or all."""
        self._number += 1
        client = self._client(self._number)
        try:
            if self._move_count < MOVES_MAX and rng.random() < 0.25:
                self._move_count += 1
                tables = [table for (table,) in (await client.single(_TABLES)).rows]
                table = rng.choice([rng.choice(tables), "colocated.accounts", "colocated.payments"])
                await self._move(client, table, "pg_default")
                await self._move(client, table, "tenants")
            else:
                await client.single(_PAY.format(rng.randint(1, TENANTS)), writes=True)
            await self._audit(client, rng.sample(range(1, TENANTS + 1), rng.choice((1, 4, TENANTS))))
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            if isinstance(error, TxndbError) and error.code.startswith(("XX", "23")):
                self._problem(f"colocation: {error.code} {error.message} {error.detail}")
        finally:
            client.close()

    async def _audit(self, client: Client, numbers: list[int]) -> None:
        tenants = sorted(map(str, numbers))
        listed = ", ".join(f"'{tenant}'" for tenant in tenants)
        await client.single("SET enable_sort = off")
        await client.single("SET enable_seqscan = off")
        query = _AUDIT.format("true" if len(tenants) == TENANTS else f"tenant IN ({listed})")
        found = (await client.single(query)).rows
        if [row[0] for row in found] != tenants or any(paid != count for _, paid, count in found):
            self._problem(f"colocation: the audit of the tenants {tenants} returned {found}")
        self._trace.counts["colocated_audits"] += 1
