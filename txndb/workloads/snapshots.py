"""The snapshots workload: the append workload under snapshot isolation (rule I1), beside serializable transactions.

Most appends are computed by the client from what it has read, so a lost update shows in the history. Meanwhile the
tables are rewritten and their indexes rebuilt, after which a table must not look empty. Elle checks the history for
strong snapshot isolation, which allows write skew but neither stale snapshots nor long forks.
"""

from __future__ import annotations

from random import Random

from txndb.checkers.elle import levels
from txndb.checkers.history import History
from txndb.workloads.api import REPEATABLE_READ, SqlClient, meet, wander
from txndb.workloads.append import Append
from txndb.workloads.cells import Overwritten, Replaced, Text
from txndb.workloads.late_reads import LateReads
from txndb.workloads.micro import present
from txndb.workloads.verdicts import findings

_SETTINGS = (
    "default_transaction_isolation = serializable",
    "txndb.compatibility = postgres18",
)
"""The other clients of the run keep their defaults."""
_REBUILDS = ("ALTER TABLE {} ALTER v TYPE text USING v || ''", "REINDEX TABLE {}")


async def use_postgres18(client: SqlClient) -> None:
    """Make REPEATABLE READ snapshot isolation in all later sessions of the client's role."""
    for setting in _SETTINGS:
        await client.single(f"ALTER ROLE CURRENT_USER SET {setting}")
    await client.leave()


class Snapshots(Append):
    """The snapshots workload."""

    kinds = (Text, Overwritten, Replaced)

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self._rebuild_share = rng.choice((0.0, 0.05, 0.15))
        self._serializable_share = rng.choice((0.0, 0.3))
        self._late_share = rng.choice((0.05, 0.2))
        self._late_reads = LateReads()

    async def set_up(self, client: SqlClient) -> None:
        await super().set_up(client)
        await self._late_reads.set_up(client)
        await use_postgres18(client)

    async def operate(self, client: SqlClient) -> None:
        if self._late_reads.needs_migration:
            await self._late_reads.migrate(client)
            return
        await wander(client, 0.1)
        await meet(client, 0.2)
        rng = client.rng
        if rng.random() < self._late_share:
            await self._late_reads.read(client)
            return
        if rng.random() < self._rebuild_share:
            sql = rng.choice(_REBUILDS).format(rng.choice(self.performer.tables).name)

            async def rebuild() -> None:
                await client.single(sql, writes=True)

            await client.operation("rebuild", None, None, rebuild)
            return
        micros = self._draw(rng)
        begin = "BEGIN" if rng.random() < self._serializable_share else REPEATABLE_READ
        await client.operation("txn", None, micros, lambda: self.performer.together(client, micros, begin))

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        # If a clock may exceed its bound, the clients run all transactions as serializable ones.
        level = levels.STRONG_SNAPSHOT if real_time else levels.SERIALIZABLE
        anomalies = findings(self.judge(present(history, "txn"), level))
        return self.performer.found(history) + anomalies + self._late_reads.problems
