"""The unique-ids workload: a sequence must never return the same number twice, to any client on any node.

Numbers come from `nextval`, and from SERIAL and IDENTITY columns. These columns have no unique constraint, so only the
sequence keeps their values distinct. Each node reserves a block of numbers at a time. A node that crashes loses its
block, and must not use another node's. The workload looks for an advance of the sequence that is lost or applied twice
(C1, C2, K1), and for a block that is reused after a restart.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import uniqueids
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet
from txndb.workloads.sets import by_key
from txndb.workloads.verdicts import findings

_TABLES: Final = 2
_ROWS: Final = 40


class UniqueIds:
    """The unique-ids workload. Each key is a sequence, and an operation's value is the generated number."""

    model = "unique-ids"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(3)
        self._notes = 0
        self._problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE ids0 (note INT PRIMARY KEY, id BIGSERIAL)")
        await client.single(
            "CREATE TABLE ids1 (note INT PRIMARY KEY, id BIGINT GENERATED ALWAYS AS IDENTITY)"
        )
        for i in range(_TABLES):
            for part in range(self.splits):
                await client.single(f"ALTER TABLE ids{i} SPLIT AT VALUES ({30 * _ROWS * part + 10})")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.6)
        rng = client.rng
        table = rng.randrange(_TABLES)
        style = rng.random()
        self._notes += 1
        note = self._notes
        insert = f"INSERT INTO ids{table} (note) VALUES ($1) RETURNING id"

        async def inserted_many() -> int:
            """Insert enough rows to use up the node's block of numbers quickly."""
            values = ", ".join(f"(${i + 1})" for i in range(_ROWS))
            notes = tuple(range(note * _ROWS, (note + 1) * _ROWS))
            sql = f"INSERT INTO ids{table} (note) VALUES {values} RETURNING id"
            return int((await client.single(sql, notes, writes=True)).rows[-1][0])

        async def inserted_in_block() -> int:
            return int((await client.statement(insert, (note * _ROWS,))).rows[0][0])

        async def perform() -> int:
            if style < 0.2:
                return int(
                    (await client.single(f"SELECT nextval('ids{table}_id_seq')", writes=True)).rows[0][0]
                )
            if style < 0.6:
                return await inserted_many()
            if style < 0.8:
                return int((await client.single(insert, (note * _ROWS,), writes=True)).rows[0][0])
            return await client.transaction(inserted_in_block)

        await client.operation("generate", table, None, perform)

    async def read_all(self, client: SqlClient) -> None:
        """Check that the numbers stored in the rows are distinct too."""
        for table in range(_TABLES):
            sql = f"SELECT count(*), count(DISTINCT id) FROM ids{table}"
            count, distinct = (await client.single(sql)).rows[0]
            if count != distinct:
                self._problems.append(f"ids{table}: {count} rows have only {distinct} distinct ids")

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE ids{rng.randrange(_TABLES)} SPLIT AT VALUES ({rng.randrange(100 * _ROWS)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems = list(self._problems)
        for key, ops in by_key(history).items():
            problems += findings(uniqueids.check(ops), f"of key {key}")
        return problems
