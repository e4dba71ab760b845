"""The bank workload with reads through columnar copies, which are built while transfers run."""

from __future__ import annotations

from typing import Final

from txndb.workloads.api import READ_COMMITTED, SqlClient
from txndb.workloads.bank import Bank, Row

_REPORTS: Final = (
    "SELECT id, balance, version FROM accounts ORDER BY id",
    "SELECT id, sum(balance)::bigint, max(version) FROM accounts GROUP BY id ORDER BY id",
    "SELECT a.id, a.balance, b.version FROM accounts a JOIN accounts b ON a.id = b.id ORDER BY a.id",
    "SELECT id, balance, version FROM accounts WHERE id % 2 = 0 "
    "UNION ALL SELECT id, balance, version FROM accounts WHERE id % 2 = 1 ORDER BY 1",
    "SELECT a.id, a.balance, coalesce(b.version, a.version) FROM accounts a "
    "LEFT JOIN accounts b ON b.id + 0 = a.id AND b.id % 2 = 0 ORDER BY a.id",
    # DuckDB holds a sum in 128 bits, and hashes negative numbers differently in that type.
    "SELECT a.id, a.balance, s.version FROM accounts a JOIN (SELECT sum(-1 - id) AS negated, max(version) AS version "
    "FROM accounts GROUP BY id) s ON s.negated = -1 - a.id ORDER BY a.id",
    "SELECT DISTINCT id, balance, version FROM accounts WHERE id NOT IN (SELECT -1 - id FROM accounts) "
    "ORDER BY id LIMIT 100",
)
"""Queries that each list all accounts. A row that is missing or counted twice changes the list."""
_DISTRIBUTIONS: Final = ("auto", "auto", "on", "broadcast", "shuffle", "shuffle")


class Analytics(Bank):
    """The bank workload, with balances read by analytical queries on the table's columnar copy."""

    async def _read(self, client: SqlClient, style: int) -> None:
        report = client.rng.choice(_REPORTS)
        distribution = client.rng.choice(_DISTRIBUTIONS)

        async def on_columns() -> list[Row]:
            await client.statement("SET LOCAL txndb.columnar = on")
            await client.statement(f"SET LOCAL txndb.distribution = {distribution}")
            return (await client.statement(report)).rows

        begin = READ_COMMITTED if style == 2 else "BEGIN READ ONLY"
        await client.operation("read", None, None, lambda: client.transaction(on_columns, begin))
