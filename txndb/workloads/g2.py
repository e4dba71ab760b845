"""The G2 workload: two transactions each check that no row exists, and then insert one that the other would have found.

For every key, two clients run the same transaction. It searches two tables for rows with that key, and inserts one if
it finds none. The first client inserts into table `ga`, and the second into `gb`. Under serializability, at most one of
them inserts. If both do, they form a cycle of anti-dependencies on a *predicate* (Adya's G2). Row locks cannot prevent
this, because neither transaction read an existing row. Only locks on key spans can.

The seed determines how the search runs: by a prefix of the primary key, through a secondary index, or by a scan of the
whole table. The workload looks for phantoms (K2), and for read spans that are not validated at the commit timestamp
(M4).
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import g2
from txndb.checkers.history import History
from txndb.workloads.api import RefusedError, SqlClient, meet
from txndb.workloads.verdicts import findings

_TABLES: Final = ("ga", "gb")


class G2:
    """The G2 workload. The value of an insert is [key, [id for a or None, id for b or None]]."""

    model = "g2"

    def __init__(self, rng: Random) -> None:
        self.access = rng.choice(("prefix", "index", "scan"))
        self.splits = rng.randrange(4)
        self.live = rng.choice((1, 3))
        self._keys = 0
        self._ids = 0
        self._halves: list[tuple[int, int]] = []

    async def set_up(self, client: SqlClient) -> None:
        for table in _TABLES:
            if self.access == "prefix":
                await client.single(f"CREATE TABLE {table} (k INT, id INT, value INT, PRIMARY KEY (k, id))")
            else:
                await client.single(f"CREATE TABLE {table} (id INT PRIMARY KEY, k INT NOT NULL, value INT)")
            if self.access == "index":
                await client.single(f"CREATE INDEX {table}_k ON {table} (k)")
            for part in range(self.splits):
                await client.single(self._split(table, 10 * part + 5))

    async def operate(self, client: SqlClient) -> None:
        """Run one of the two inserts of an active key. Few keys are active, so that a key's inserts tend to overlap."""
        await meet(client, 0.5)
        if len(self._halves) < 2 * self.live:
            self._halves += [(self._keys, 0), (self._keys, 1)]
            self._keys += 1
        await self._insert(client, *self._halves.pop(client.rng.randrange(len(self._halves))))

    async def read_all(self, client: SqlClient) -> None:
        """Read the keys of both tables, so that `check` can verify that no key was inserted twice."""
        parts = [f"SELECT k FROM {table}" for table in _TABLES]

        async def perform() -> list[int]:
            rows = (await client.single(" UNION ALL ".join(parts))).rows
            return sorted(int(row[0]) for row in rows)

        await client.operation("read", None, None, perform)

    def split_statement(self, rng: Random) -> str:
        return self._split(rng.choice(_TABLES), rng.randrange(max(self._keys, 2)))

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems: list[str] = []
        for op in history.ops:
            if op.f == "read" and op.type == "ok":
                twice = sorted({key for key in op.value if op.value.count(key) > 1})
                problems += [f"g2: key {key} has two rows at the end of the run" for key in twice]
        return problems + findings(g2.check([op for op in history.ops if op.f == "insert"]))

    def _split(self, table: str, at: int) -> str:
        values = f"({at}, 0)" if self.access == "prefix" else f"({at})"
        return f"ALTER TABLE {table} SPLIT AT VALUES {values}"

    async def _insert(self, client: SqlClient, key: int, half: int) -> None:
        self._ids += 1
        number = self._ids
        value = [key, [number, None] if half == 0 else [None, number]]
        order = client.rng.sample(_TABLES, 2)
        lock = (
            " FOR UPDATE" if key % 2 else ""
        )  # such a scan skips older writers, and is validated at the commit

        async def insert_if_none() -> bool:
            for table in order:
                sql = f"SELECT id FROM {table} WHERE k = $1 AND value % 3 = 0{lock}"
                if (await client.statement(sql, (key,))).rows:
                    return False
            sql = f"INSERT INTO {_TABLES[half]} (k, id, value) VALUES ($1, $2, 30)"
            await client.statement(sql, (key, number))
            return True

        async def perform() -> object:
            if not await client.transaction(insert_if_none):
                raise RefusedError("insert skipped: a row with this key already exists")
            return value

        await client.operation("insert", None, value, perform)
