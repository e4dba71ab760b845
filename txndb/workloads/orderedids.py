"""The ordered-ids workload: the values of an ordered sequence must rise in real time, on all nodes (rule Y11).

Clients draw through batches, in transaction blocks, for many rows at once and with plain `nextval`. Some transactions
turn the setting off, so that nodes also hold and renew blocks that must not serve ordered calls.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import uniqueids
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.sets import by_key
from txndb.workloads.verdicts import findings

_TABLES: Final = 2
_DRAWS: Final = (
    "INSERT INTO journal{} (n) VALUES (1) RETURNING id",
    "INSERT INTO journal{} (n) VALUES (1), (2), (3) RETURNING id",
    "INSERT INTO journal{} (n) SELECT generate_series(1, 5) RETURNING id",
    "SELECT nextval('journal{}_id_seq')",
)


class OrderedIds:
    """The ordered-ids workload. Each key is a sequence, and an operation's result is one of the values that it drew."""

    model = "unique-ids"

    def __init__(self, rng: Random) -> None:
        self.unordered_share = rng.choice((0.0, 0.2))

    async def set_up(self, client: SqlClient) -> None:
        await client.single("ALTER ROLE CURRENT_USER SET txndb.ordered_sequences = on")
        await client.single("CREATE TABLE journal0 (id BIGSERIAL PRIMARY KEY, n INT)")
        await client.single(
            "CREATE TABLE journal1 (id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n INT)"
        )
        await client.leave()

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.2)
        rng = client.rng
        table = rng.randrange(_TABLES)
        sql = rng.choice(_DRAWS).format(table)
        is_ordered = rng.random() >= self.unordered_share

        async def in_block() -> int:
            if not is_ordered:
                await client.statement("SET LOCAL txndb.ordered_sequences = off")
            return int(rng.choice((await client.statement(sql)).rows)[0])

        async def perform() -> int:
            if not is_ordered or rng.random() < 0.3:
                return await client.transaction(in_block)
            return int(rng.choice((await client.single(sql, writes=True)).rows)[0])

        promise = uniqueids.ORDERED if is_ordered else None
        await client.operation("generate", table, promise, perform)

    async def read_all(self, client: SqlClient) -> None:
        """Read nothing, because the primary keys have already reported any duplicate in the rows."""

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE journal{rng.randrange(_TABLES)} SPLIT AT VALUES ({rng.randrange(1000)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        """Check the order even without `real_time`, because it rests on locks and monotonic clocks alone."""
        return [
            problem
            for key, ops in by_key(history).items()
            for problem in findings(uniqueids.check(ops), f"of key {key}")
        ]
