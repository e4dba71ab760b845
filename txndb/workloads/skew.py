"""The skew workload: tests that write skew is prevented however a transaction learns that a row is absent (rule K8).

Two transactions work on each key. Each checks whether the other's table has the key, and if not inserts it into its
own. At most one may insert. The check uses one of these methods: FOR SHARE or FOR UPDATE, with or without NOWAIT; a
subquery or join in a SKIP LOCKED statement; a subquery or a function that runs for several keys at once; catching a
foreign key violation; or a READ COMMITTED query under LOCK TABLE.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import g2
from txndb.checkers.history import History
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, RefusedError, SqlClient, meet
from txndb.workloads.verdicts import findings

_PRESENT: Final = (
    "SELECT k FROM skew{other} WHERE k = $1 FOR SHARE",
    "SELECT k FROM skew{other} WHERE k = $1 FOR SHARE NOWAIT",
    "SELECT k FROM skew{other} WHERE k = $1 FOR UPDATE NOWAIT",
    "SELECT k FROM skew{other} WHERE k + 0 = $1 FOR UPDATE NOWAIT",
    "SELECT s FROM generate_series($1::int, $1 + 3) s WHERE skew_has{other}(s) AND s + 0 = $1",
    "SELECT s FROM generate_series($1::int, $1 + 3) s WHERE ARRAY(SELECT k FROM skew{other} WHERE k = s) @> ARRAY[$1]",
)
"""Queries that return a row if the key is present."""
_ABSENT: Final = (
    "SELECT k FROM skew_slots WHERE NOT EXISTS (SELECT FROM skew{other} WHERE k = $1) LIMIT 1 FOR UPDATE SKIP LOCKED",
    "SELECT s.k FROM skew_slots s LEFT JOIN skew{other} o ON o.k = $1 WHERE o.k IS NULL "
    "LIMIT 1 FOR SHARE OF s SKIP LOCKED",
)
"""Queries that return a row only if the key is absent."""
_FOREIGN_KEY: Final = "INSERT INTO skew_child{other} (k) VALUES ($1)"
_LOCK_TABLE: Final = "LOCK skew{other} IN SHARE MODE"
_WAYS: Final = (*_PRESENT, *_ABSENT, _FOREIGN_KEY, _FOREIGN_KEY, _LOCK_TABLE)


class Skew:
    """The write skew workload. Its histories have the same format as those of `g2`."""

    model = "g2"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(3)
        self._keys = 0
        self._halves: list[tuple[int, int]] = []

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE skew_slots (k INT PRIMARY KEY)")
        await client.single("INSERT INTO skew_slots SELECT generate_series(1, 12)", writes=True)
        for half in range(2):
            await client.single(f"CREATE TABLE skew{half} (k INT PRIMARY KEY)")
            await client.single(f"CREATE TABLE skew_child{half} (k INT REFERENCES skew{half})")
            await client.single(
                f"CREATE FUNCTION skew_has{half}(int) RETURNS bool LANGUAGE sql STABLE "
                f"AS 'SELECT EXISTS (SELECT FROM skew{half} WHERE k = $1)'"
            )
            for part in range(self.splits):
                await client.single(f"ALTER TABLE skew{half} SPLIT AT VALUES ({20 * part})")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.8)
        if not self._halves:
            self._halves += [(self._keys, 0), (self._keys, 1)]
            self._keys += 1
        key, half = self._halves.pop()
        way = client.rng.choice(_WAYS)
        value = [key, [None, key] if half else [key, None]]

        async def insert_if_absent() -> bool:
            if not await _is_absent(client, way, key, 1 - half):
                return False
            await client.statement(f"INSERT INTO skew{half} (k) VALUES ($1)", (key,))
            return True

        async def perform() -> object:
            if not await client.transaction(
                insert_if_absent, READ_COMMITTED if way == _LOCK_TABLE else "BEGIN"
            ):
                raise RefusedError(f"insert skipped: a row with key {key} may already exist")
            return value

        await client.operation("insert", None, value, perform)

    async def read_all(self, client: SqlClient) -> None:
        """Read the keys that both tables have. There must be none."""

        async def perform() -> list[int]:
            return [
                int(row[0]) for row in (await client.single("SELECT k FROM skew0 JOIN skew1 USING (k)")).rows
            ]

        await client.operation("read", None, None, perform)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE skew{rng.randrange(2)} SPLIT AT VALUES ({rng.randrange(self._keys + 2)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return check_skew(history)


def check_skew(history: History) -> list[str]:
    """Return a problem for each key that was inserted into both tables, according to the inserts or the final read."""
    reads = [op.value for op in history.ops if op.f == "read" and op.type == "ok"]
    problems = [f"skew: key {key} is in both tables" for keys in reads for key in keys]
    return problems + findings(g2.check([op for op in history.ops if op.f == "insert"]))


async def _is_absent(client: SqlClient, way: str, key: int, other: int) -> bool:
    sql = way.format(other=other)
    if way == _LOCK_TABLE:
        await client.statement(sql)
        return not (await client.statement(f"SELECT k FROM skew{other} WHERE k = $1", (key,))).rows
    await client.statement("SAVEPOINT look")
    try:
        rows = (await client.statement(sql, (key,))).rows
    except TxndbError as error:
        if error.code not in (SqlState.FOREIGN_KEY_VIOLATION, SqlState.LOCK_NOT_AVAILABLE):
            raise
        await client.statement("ROLLBACK TO SAVEPOINT look")
        return error.code == SqlState.FOREIGN_KEY_VIOLATION
    return way != _FOREIGN_KEY and bool(rows) == (way in _ABSENT)
