"""The paths workload: tests that every access path and join method prevents write skew on a row that does not exist.

Two transactions work on each key. Each looks for the key in the other's table, and if it is absent inserts it into its
own. At most one may insert, so every query plan must lock the key span where the row would have been. The `enable_*`
planner settings force a different plan for each search.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers.history import History
from txndb.workloads.api import RefusedError, SqlClient, meet
from txndb.workloads.skew import check_skew

_INDEXED: Final = ("seqscan",)
_LOOKUP: Final = ("seqscan", "hashjoin", "mergejoin")
_KEYS: Final = "(VALUES ($1::int), (-100), (9000)) v (key)"
_OR_JOIN: Final = f"SELECT 1 FROM {_KEYS} LEFT JOIN {{}} ON a = key OR b = key HAVING count(name) > 0"
WAYS: Final = {
    "keys": (_INDEXED, "SELECT id FROM {} WHERE id IN ($1, -100, 9000)"),
    "ctid": (
        _INDEXED,
        "SELECT id FROM {0} WHERE ctid = ('(0,' || $1::int || ')')::tid "
        # Once the table has a child, a ctid no longer follows from the key, so the key may be present.
        "UNION ALL SELECT 0 FROM pg_inherits WHERE inhparent = '{0}'::regclass",
    ),
    "spans": (_INDEXED, "SELECT id FROM {} WHERE a = ANY (ARRAY[$1::int, -100, 9000])"),
    "locked spans": (_INDEXED, "SELECT id FROM {} WHERE a IN ($1, -100, 9000) FOR UPDATE"),
    "union": (_INDEXED, "SELECT id FROM {} WHERE a = $1 OR b = -100"),
    "intersection": (("seqscan", "indexscan"), "SELECT id FROM {} WHERE b = $1 AND name = $1::int || ':'"),
    "skip": (_INDEXED, "SELECT id FROM {} WHERE c = $1"),
    "null": (_INDEXED, "SELECT id FROM {} WHERE absent IS NULL AND d = $1"),
    "prefix": (_INDEXED, "SELECT id FROM {} WHERE name LIKE $1::int || ':%'"),
    "row": (_INDEXED, "SELECT id FROM {} WHERE (a, b) >= ($1, $1) AND (a, b) <= ($1, 9000)"),
    "max": (_INDEXED, "SELECT 1 FROM {} WHERE b <= $1 HAVING max(b) = $1"),
    "incremental sort": (
        ("seqscan", "sort"),
        "SELECT id FROM (SELECT id FROM {} WHERE b >= $1 ORDER BY b, name LIMIT 1) s WHERE id = $1",
    ),
    "lookup": (_LOOKUP, f"SELECT name FROM {_KEYS} JOIN {{}} ON a = key"),
    "semi": (_LOOKUP, f"SELECT key FROM {_KEYS} WHERE EXISTS (SELECT FROM {{}} WHERE b = key)"),
    "batched": (
        _LOOKUP,
        f"SELECT n FROM {_KEYS} JOIN (SELECT b, count(*) AS n FROM {{}} GROUP BY b) s ON b = key",
    ),
    "lateral": (
        _LOOKUP,
        f"SELECT b FROM {_KEYS}, LATERAL (SELECT b FROM {{}} WHERE a = key ORDER BY b DESC LIMIT 1) s",
    ),
    "hashed or": (("nestloop",), _OR_JOIN),
    "batched or": (_LOOKUP, _OR_JOIN),
    "merge": (("hashjoin", "nestloop"), f"SELECT id FROM {_KEYS} JOIN {{}} ON id = key"),
}
"""For each access path, the planner methods to disable, and a query that returns a row if the key is present."""
_ROWS: Final = "SELECT g, g, g, g, g, abs(g) % {}, NULL, g || ':' FROM generate_series({}) g"


def set_up_statements(table: str) -> list[str]:
    """Return the statements that create a table, with the statistics that a skip scan needs."""
    columns = "id INT PRIMARY KEY, a INT, b INT, c INT, d INT, few INT, absent INT, name TEXT"
    return [
        f"CREATE TABLE {table} ({columns})",
        *(f"CREATE INDEX ON {table} ({key})" for key in ("a, b", "b", "few, c", "absent, d", "name")),
        f"INSERT INTO {table} {_ROWS.format(2, '-8, -1')}",
        f"ANALYZE {table}",
    ]


class Paths:
    """The access paths workload. Its histories have the same format as those of `g2`."""

    model = "g2"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(3)
        self._keys = 1
        self._halves: list[tuple[int, int]] = []

    async def set_up(self, client: SqlClient) -> None:
        for half in range(2):
            for sql in set_up_statements(f"paths{half}"):
                await client.single(sql, writes=sql.startswith("INSERT"))
            for part in range(self.splits):
                await client.single(f"ALTER TABLE paths{half} SPLIT AT VALUES ({10 * part})")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.8)
        if not self._halves:
            self._halves += [(self._keys, 0), (self._keys, 1)]
            self._keys += 1
        key, half = self._halves.pop()
        disabled, query = client.rng.choice(list(WAYS.values()))
        value = [key, [None, key] if half else [key, None]]

        async def insert_if_absent() -> bool:
            for method in disabled:
                await client.statement(f"SET LOCAL enable_{method} = off")
            if (await client.statement(query.format(f"paths{1 - half}"), (key,))).rows:
                return False
            # The row may have a value of `few` that a skip scan has not seen.
            await client.statement(f"INSERT INTO paths{half} {_ROWS.format(20, '$1::int, $1')}", (key,))
            return True

        async def perform() -> object:
            if not await client.transaction(insert_if_absent):
                raise RefusedError(f"insert skipped: a row with key {key} already exists")
            return value

        await client.operation("insert", None, value, perform)

    async def read_all(self, client: SqlClient) -> None:
        """Read the keys that both tables have. There must be none."""

        async def perform() -> list[int]:
            found = await client.single("SELECT id FROM paths0 JOIN paths1 USING (id) WHERE id >= 0")
            return [int(row[0]) for row in found.rows]

        await client.operation("read", None, None, perform)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE paths{rng.randrange(2)} SPLIT AT VALUES ({rng.randrange(self._keys + 2)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return check_skew(history)
