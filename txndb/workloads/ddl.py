"""The DDL workload: tables are altered while clients read and write them, and no partial change may ever be visible.

One client runs DDL all the time. The others read and write through whichever indexes exist, and sometimes run DDL too.

The main table, `items`, has the columns (k, v, g) and a fourth column that DDL keeps replacing. That column is named
`x<n>` and holds n in every row. The row with k = -1 always exists and stores the *epoch*, a number that identifies the
latest TRUNCATE. Each TRUNCATE inserts a new row -1 in the same transaction, and every other row repeats the epoch in
`g`. A second table, `side`, is repeatedly dropped and recreated with two rows that hold the same number.

The checker is `txndb.checkers.schema`. Errors that only a wrong catalog can explain also count as failures: an unknown
table or column, or a unique violation although all values are unique. So does a unique index that is created despite
duplicates.

The workload also runs these modules of `txndb.workloads`, each on its own tables: `forms` (indexes on equal values such
as 1.0 and 1.00), `foreign_keys`, `rivals` (competing unique indexes), `periods` (temporal keys), `tags` (concurrent
index builds), `shelves` (partitions), and `books` (functions, triggers, types and views).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Final

from txndb.checkers.history import History
from txndb.checkers.schema import check_schema
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import GaveUpError, SqlClient
from txndb.workloads.books import Books
from txndb.workloads.foreign_keys import ForeignKeyTables
from txndb.workloads.forms import Forms
from txndb.workloads.periods import TemporalTables
from txndb.workloads.rivals import RivalIndexes
from txndb.workloads.shelves import Shelves
from txndb.workloads.tags import Tags

KEYS: Final = 6
DAWDLE_S: Final = 6.0
_FORMS_SHARE: Final = 0.1
_BESIDE_SHARE: Final = 0.15
_EVERYTHING: Final = "SELECT * FROM items ORDER BY k"
_X_COLUMN: Final = (
    "SELECT column_name FROM information_schema.columns WHERE table_name = 'items' AND column_name LIKE 'x%'"
)
_PUT: Final = (
    "INSERT INTO items (k, v, g) VALUES ($1, $2, $3) "
    "ON CONFLICT (k) DO UPDATE SET v = excluded.v, g = excluded.g"
)
_PUT_ALONE: Final = (
    "INSERT INTO items (k, v, g) SELECT $1::int, $2::bigint, v FROM items WHERE k = -1 "
    "ON CONFLICT (k) DO UPDATE SET v = excluded.v, g = excluded.g"
)
_INDEX_STATEMENTS: Final = (
    "CREATE INDEX IF NOT EXISTS items_v ON items (v)",
    "CREATE UNIQUE INDEX IF NOT EXISTS items_u ON items (v)",
    "CREATE INDEX IF NOT EXISTS items_g ON items (g, v)",
    "CREATE INDEX IF NOT EXISTS items_e ON items ((v + 0))",
    "CREATE UNIQUE INDEX IF NOT EXISTS items_w ON items (v) WHERE k >= 0",
    "ALTER TABLE items ALTER g TYPE BIGINT USING g + 0",
    "DROP INDEX IF EXISTS items_e",
    "DROP INDEX IF EXISTS items_w",
    "DROP INDEX IF EXISTS items_v",
    "DROP INDEX IF EXISTS items_u",
    "DROP INDEX IF EXISTS items_g",
)


class Ddl:
    """The DDL workload."""

    model = "schema"

    def __init__(self, rng: Random) -> None:
        self.others_alter = rng.choice((0.0, 0.02, 0.15))
        self.splits = rng.randrange(3)
        self._changer: SqlClient | None = None
        self._values = 0
        self._problems: list[str] = []
        self._forms = Forms(Random(rng.random()))
        self._kin = ForeignKeyTables(Random(rng.random()))
        self._tags = Tags(Random(rng.random()))
        self._books = Books(Random(rng.random()))
        self._shelves = Shelves(Random(rng.random()))
        self._periods = TemporalTables(Random(rng.random()))
        self._rivals = RivalIndexes(Random(rng.random()))

    async def set_up(self, client: SqlClient) -> None:
        await client.single(
            "CREATE TABLE items (k INT PRIMARY KEY, v BIGINT NOT NULL, g BIGINT NOT NULL, x0 BIGINT NOT NULL DEFAULT 0)"
        )
        await client.single("INSERT INTO items (k, v, g) VALUES (-1, 0, 0)", writes=True)
        await client.single("CREATE TABLE side (k INT PRIMARY KEY, n BIGINT)")
        await client.single("INSERT INTO side VALUES (1, 0), (2, 0)", writes=True)
        await client.single("CREATE TABLE pairs (k INT PRIMARY KEY, d INT)")
        await client.single("INSERT INTO pairs VALUES (1, 7), (2, 7)", writes=True)
        for i in range(self.splits):
            await client.single(f"ALTER TABLE items SPLIT AT VALUES ({2 * i + 1})")
        await self._forms.set_up(client)
        await self._kin.set_up(client)
        await self._periods.set_up(client)
        await self._tags.set_up(client)
        await self._books.set_up(client)
        await self._shelves.set_up(client)
        await self._rivals.set_up(client)

    async def operate(self, client: SqlClient) -> None:
        rng = client.rng
        if self._changer is None:
            self._changer = client
        if client is self._changer or rng.random() < self.others_alter:
            await self._change(client)
        elif rng.random() < 0.5:
            await self._look(client, rng.randrange(3))
        else:
            await self._write(client)
        if self._forms.rng.random() < _FORMS_SHARE:
            await self._forms.change(client)
        for beside in (self._kin, self._tags, self._books, self._shelves, self._periods, self._rivals):
            draw = beside.rng.random()
            if draw < _BESIDE_SHARE:
                await beside.change(client)
            elif draw > 1 - _BESIDE_SHARE / 4:
                await beside.compare(client)

    async def read_all(self, client: SqlClient) -> None:
        await self._look(client, 2)
        await self._forms.compare(client)
        await self._kin.compare(client)
        await self._periods.compare(client)
        await self._tags.compare(client)
        await self._books.compare(client)
        await self._shelves.compare(client)
        await self._rivals.compare(client)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE items SPLIT AT VALUES ({rng.randrange(-1, KEYS + 1)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems = check_schema(history.calls(), KEYS)
        return (
            self._problems
            + self._forms.problems
            + self._kin.problems
            + self._periods.problems
            + self._tags.problems
            + self._books.problems
            + self._shelves.problems
            + self._rivals.problems
            + (problems if real_time else [p for p in problems if not p.startswith("4:")])
        )

    def _value(self) -> int:
        self._values += 1
        return self._values

    def _dawdling(self, client: SqlClient) -> Callable[[], Awaitable[None]]:
        """Return an async function that, in a tenth of transactions, runs a query and then sleeps so that the
        transaction's catalog lease may expire. It does nothing when the transaction is retried.
        """
        idle = [client.rng.random() * DAWDLE_S] if client.rng.random() < 0.1 else []

        async def dawdle() -> None:
            if idle:
                await client.statement("SELECT 1")
                await asyncio.sleep(idle.pop())

        return dawdle

    # --- reading and writing

    async def _look(self, client: SqlClient, style: int) -> None:
        """Read the tables in one transaction, and record the result as a `look` operation.

        `style` 0 reads `items` with a single statement. Styles 1 (a read-only transaction) and 2 (a read-write one)
        also look its rows up by value, and read `side`.
        """

        dawdle = self._dawdling(client)

        async def both_ways() -> Any:
            await dawdle()
            listed = (await client.statement(_X_COLUMN)).rows if style == 1 else None
            rows = (await client.statement(_EVERYTHING)).rows
            is_snapshot = (
                style == 1 and not client.locking
            )  # a read-write transaction may see a newer catalog (D10)
            if is_snapshot and rows and [name for (name,) in listed or ()] != [f"x{rows[0][-1]}"]:
                self._problems.append(
                    f"a snapshot's catalog lists the columns {listed}, which do not match its row {rows[0]}"
                )
            by_value = (await client.statement("SELECT k, v FROM items WHERE v >= $1 ORDER BY v", (0,))).rows
            probes = []
            for row in rows[-2:]:
                how = "v = $1" if row[0] % 2 else "v + 0 = $1"
                found = (await client.statement(f"SELECT k FROM items WHERE {how}", (row[1],))).rows
                probes.append((row[0], [k for (k,) in found]))
            side = (await client.statement("SELECT k, n FROM side ORDER BY k")).rows
            return rows, by_value, probes, side

        async def perform() -> Any:
            if style == 0:
                return (await client.single(_EVERYTHING)).rows, None, [], None
            return await client.transaction(both_ways, "BEGIN READ ONLY" if style == 1 else "BEGIN")

        await client.operation("look", None, None, perform)

    async def _write(self, client: SqlClient) -> None:
        rng = client.rng
        key = rng.randrange(KEYS)
        value = self._value()
        draw = rng.random()
        dawdle = self._dawdling(client)

        async def put() -> int:
            await dawdle()
            if draw > 0.95:  # a rollback to a savepoint must leave no trace
                await client.statement("SAVEPOINT before")
                await client.statement("TRUNCATE items")
                await client.statement("CREATE INDEX IF NOT EXISTS items_g ON items (g, v)")
                await client.statement("ROLLBACK TO SAVEPOINT before")
            rows = (await client.statement("SELECT v FROM items WHERE k = -1")).rows
            if len(rows) != 1:
                self._problems.append(
                    f"put {key} {value}: expected exactly one row with key -1, found {rows}"
                )
                raise GaveUpError(
                    f"expected exactly one marker row (k = -1) in table items, found {len(rows)}"
                )
            await client.statement(_PUT, (key, value, rows[0][0]))
            return value

        async def perform() -> Any:
            if draw < 0.2:
                await client.single("DELETE FROM items WHERE k = $1", (key,), writes=True)
                return None
            if draw < 0.5:
                await client.single(_PUT_ALONE, (key, value), writes=True)
                return value
            return await client.transaction(put)

        await client.operation("put", key, None if draw < 0.2 else value, perform)

    # --- changing the schema

    async def _change(self, client: SqlClient) -> None:
        change = client.rng.choice(
            (
                self._index,
                self._index,
                self._index,
                self._column,
                self._column,
                self._truncate,
                self._remake,
                self._undo,
            )
        )
        await change(client)

    async def _index(self, client: SqlClient) -> None:
        rng = client.rng
        draw = rng.random()
        statement = rng.choice(_INDEX_STATEMENTS)

        async def perform() -> None:
            if draw < 0.1:
                await client.single("VACUUM", writes=True)
            elif draw < 0.2:
                await self._refused_index(client)
            else:
                await client.single(statement, writes=True)

        await client.operation("index", None, statement, perform)

    async def _refused_index(self, client: SqlClient) -> None:
        try:
            await client.single("CREATE UNIQUE INDEX never ON pairs (d)", writes=True)
        except TxndbError as error:
            if error.code != SqlState.UNIQUE_VIOLATION:
                raise
        else:
            self._problems.append("a unique index was created although the column has duplicates")

    async def _column(self, client: SqlClient) -> None:
        """Replace the last column of `items`, `x<n>`, with one that has a new number n as its name and default."""
        value = self._value()
        at_once = client.rng.random() < 0.5
        dawdle = self._dawdling(client)

        async def swap() -> int:
            # Read the table first, because a catalog query alone does not block DDL (D10).
            await client.statement("SELECT k FROM items LIMIT 0")
            ((old,),) = (await client.statement(_X_COLUMN)).rows
            drop = f"DROP COLUMN {old}"
            add = f"ADD COLUMN x{value} BIGINT NOT NULL DEFAULT {value}"
            if at_once:
                await client.statement(f"ALTER TABLE items {drop}, {add}")
            else:
                await client.statement(f"ALTER TABLE items {drop}")
                await client.statement(f"ALTER TABLE items {add}")
            await dawdle()
            return value

        await client.operation("column", None, value, lambda: client.transaction(swap))

    async def _truncate(self, client: SqlClient) -> None:
        epoch = self._value()

        async def empty() -> int:
            await client.statement("TRUNCATE items")
            await client.statement("INSERT INTO items (k, v, g) VALUES (-1, $1, $1)", (epoch,))
            return epoch

        await client.operation("truncate", None, epoch, lambda: client.transaction(empty))

    async def _remake(self, client: SqlClient) -> None:
        number = self._value()

        async def remake() -> int:
            await client.statement("DROP TABLE side")
            await client.statement("CREATE TABLE side (k INT PRIMARY KEY, n BIGINT)")
            await client.statement("INSERT INTO side VALUES (1, $1), (2, $1)", (number,))
            return number

        await client.operation("side", None, number, lambda: client.transaction(remake))

    async def _undo(self, client: SqlClient) -> None:
        """Run assorted DDL and DML and roll back. No client may ever see any of it."""

        async def perform() -> None:
            await client.single("BEGIN")
            await client.statement("TRUNCATE items")
            await client.statement("ALTER TABLE items ADD COLUMN y BIGINT DEFAULT -7")
            await client.statement("INSERT INTO items (k, v, g) VALUES (-1, -7, -7), (2, -8, -7)")
            await client.statement("CREATE INDEX items_y ON items (y)")
            await client.statement("DROP TABLE side")
            await client.statement("ROLLBACK")

        await client.operation("undo", None, None, perform)
