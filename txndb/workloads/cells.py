"""Table layouts for the transactional workloads. Each stores one *cell* per number: an integer or a list of integers.

All layouts have the same `read` and `write` methods, but each exercises a different part of the database:

| layout | cell | what it exercises |
|---|---|---|
| `Plain` | a register | the primary key; INSERT … ON CONFLICT DO UPDATE |
| `Named` | a register | reads through a secondary index; UPDATE, then INSERT if there was no row |
| `Distinct` | a register | a unique index on the value, whose entry every write replaces |
| `Text` | a list | one row, extended with `v || ',' || new` |
| `Overwritten` | a list | one row, which the client reads through an index and writes back |
| `Replaced` | a list | one row, which the client reads, deletes and inserts again |
| `Rows` | a list | a row per element under a composite key; a scan finds the next position |
| `Scattered` | a list | a row per element, found through an index that is stored apart from the rows |

A read returns an integer (None if there is no row) or a list of integers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Final, Protocol

from txndb.workloads.api import QueryResult, SqlClient

Execute = Callable[[str, tuple[Any, ...]], Awaitable[QueryResult]]
"""A function that runs one statement with parameters, either in an open transaction or in autocommit mode."""


class Cells(Protocol):
    """A table that stores one register (an integer) or one list of integers, called a cell, for each row number."""

    name: str

    def definition(self) -> tuple[str, ...]:
        """Return the statements that create the table."""

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> Any:
        """Return the register or list stored under the number `row`. With `lock`, read it with FOR UPDATE."""

    async def write(self, execute: Execute, row: int, value: int) -> None:
        """Set the register numbered `row` to `value`, or append `value` to that list. Callers never write a value
        twice.
        """


class Plain:
    """A table with one register per row, accessed by primary key."""

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        return (f"CREATE TABLE {self.name} (k INT PRIMARY KEY, v BIGINT)",)

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> int | None:
        return _only(await execute(f"SELECT v FROM {self.name} WHERE k = $1{_for(lock)}", (row,)))

    async def write(self, execute: Execute, row: int, value: int) -> None:
        sql = f"INSERT INTO {self.name} (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
        await execute(sql, (row, value))


class Named:
    """A table with one register per row, which reads and updates find through an indexed name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        return (
            f"CREATE TABLE {self.name} (k INT PRIMARY KEY, name TEXT NOT NULL, v BIGINT)",
            f"CREATE INDEX {self.name}_name ON {self.name} (name)",
        )

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> int | None:
        sql = f"SELECT v FROM {self.name} WHERE name IN ('none', $1){_for(lock)}"  # two spans in one request
        return _only(await execute(sql, (f"row {row}",)))

    async def write(self, execute: Execute, row: int, value: int) -> None:
        name = f"row {row}"
        updated = await execute(f"UPDATE {self.name} SET v = $2 WHERE name = $1", (name, value))
        if updated.tag == "UPDATE 0":
            # Outside a transaction, another client may have inserted the row since, so this is an upsert.
            sql = (
                f"INSERT INTO {self.name} (k, name, v) VALUES ($1, $2, $3) "
                "ON CONFLICT (k) DO UPDATE SET v = excluded.v"
            )
            await execute(sql, (row, name, value))


class Distinct:
    """A register per row with a unique index on the value: a write deletes one entry and adds another."""

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        return (f"CREATE TABLE {self.name} (k INT PRIMARY KEY, v BIGINT, UNIQUE (v))",)

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> int | None:
        return _only(await execute(f"SELECT v FROM {self.name} WHERE k = $1{_for(lock)}", (row,)))

    async def write(self, execute: Execute, row: int, value: int) -> None:
        sql = f"INSERT INTO {self.name} (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
        await execute(sql, (row, value))


class Text:
    """A table with one list per row, stored as comma-separated text."""

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        return (f"CREATE TABLE {self.name} (k INT PRIMARY KEY, v TEXT NOT NULL)",)

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> list[int]:
        rows = (await execute(f"SELECT v FROM {self.name} WHERE k = $1{_for(lock)}", (row,))).rows
        return [int(part) for part in str(rows[0][0]).split(",")] if rows else []

    async def write(self, execute: Execute, row: int, value: int) -> None:
        sql = (
            f"INSERT INTO {self.name} (k, v) VALUES ($1, $2) "
            f"ON CONFLICT (k) DO UPDATE SET v = {self.name}.v || ',' || excluded.v"
        )
        await execute(sql, (row, str(value)))


class Overwritten(Text):
    """A table with one list per row. An append takes several statements, so it needs a transaction."""

    def definition(self) -> tuple[str, ...]:
        return (
            f"CREATE TABLE {self.name} (k INT PRIMARY KEY, v TEXT NOT NULL, name INT)",
            f"CREATE INDEX ON {self.name} (name)",
        )

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> list[int]:
        rows = (await execute(f"SELECT v FROM {self.name} WHERE name = $1{_for(lock)}", (row,))).rows
        return [int(part) for part in str(rows[0][0]).split(",")] if rows else []

    async def write(self, execute: Execute, row: int, value: int) -> None:
        elements = await self.read(execute, row)
        text = ",".join(map(str, [*elements, value]))
        if elements:
            await self._replace(execute, row, text)
        else:
            await self._upsert(execute, row, text)

    async def _replace(self, execute: Execute, row: int, text: str) -> None:
        await execute(f"UPDATE {self.name} SET v = $2 WHERE k = $1", (row, text))

    async def _upsert(self, execute: Execute, row: int, text: str) -> None:
        sql = f"INSERT INTO {self.name} (k, name, v) VALUES ($1, $1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
        await execute(sql, (row, text))


class Replaced(Overwritten):
    """Like `Overwritten`, but an append deletes the row and inserts another."""

    async def _replace(self, execute: Execute, row: int, text: str) -> None:
        await execute(f"DELETE FROM {self.name} WHERE name = $1", (row,))
        await self._upsert(execute, row, text)


class Rows:
    """A table of lists with one row per element, under the primary key (k, position)."""

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        table = f"CREATE TABLE {self.name} (k INT, pos INT, v BIGINT NOT NULL, PRIMARY KEY (k, pos))"
        return (table,)

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> list[int]:
        sql = f"SELECT v FROM {self.name} WHERE k IN (-1, $1) ORDER BY k, pos{_for(lock)}"
        return [int(found) for (found,) in (await execute(sql, (row,))).rows]

    async def write(self, execute: Execute, row: int, value: int) -> None:
        sql = (
            f"INSERT INTO {self.name} (k, pos, v) "
            f"SELECT $1::int, coalesce(max(pos), 0) + 1, $2::bigint FROM {self.name} WHERE k = $1::int"
        )
        await execute(sql, (row, value))


class Scattered:
    """A table of lists with one row per element. The element is the primary key, and lists are read through an index.

    No unique constraint stops two elements from taking the same position. A lost update therefore shows up in the
    history, instead of failing with an error.
    """

    def __init__(self, name: str) -> None:
        self.name = name

    def definition(self) -> tuple[str, ...]:
        return (
            f"CREATE TABLE {self.name} (k INT PRIMARY KEY, list INT NOT NULL, pos INT NOT NULL)",
            f"CREATE INDEX {self.name}_list ON {self.name} (list, pos)",
        )

    async def read(self, execute: Execute, row: int, *, lock: bool = False) -> list[int]:
        sql = f"SELECT k FROM {self.name} WHERE list = $1 ORDER BY pos, k{_for(lock)}"
        return [int(found) for (found,) in (await execute(sql, (row,))).rows]

    async def write(self, execute: Execute, row: int, value: int) -> None:
        sql = (
            f"INSERT INTO {self.name} (k, list, pos) "
            f"SELECT $2::int, $1::int, coalesce(max(pos), 0) + 1 FROM {self.name} WHERE list = $1::int"
        )
        await execute(sql, (row, value))


REGISTERS: Final[tuple[Callable[[str], Cells], ...]] = (Plain, Named, Distinct)
LISTS: Final[tuple[Callable[[str], Cells], ...]] = (Text, Rows, Scattered)


async def make(client: SqlClient, tables: list[Cells], splits: int) -> None:
    """Create the tables, and split each of them into `splits` + 1 ranges."""
    for cells in tables:
        for statement in cells.definition():
            await client.single(statement)
        for i in range(splits):
            await client.single(split_at(cells, 2 * i + 1))


def split_at(cells: Cells, row: int) -> str:
    """Return the statement that splits the table just before the row number `row`."""
    values = f"({row}, 1)" if isinstance(cells, Rows) else f"({row})"
    return f"ALTER TABLE {cells.name} SPLIT AT VALUES {values}"


def split_somewhere(tables: list[Cells], rng: Random, rows: int) -> str:
    """Return a statement that splits a random one of `tables` at a random row number below `rows`."""
    return split_at(rng.choice(tables), rng.randrange(max(rows, 2)))


def _only(result: QueryResult) -> int | None:
    rows = result.rows
    return None if not rows or rows[0][0] is None else int(rows[0][0])


def _for(lock: bool) -> str:
    return " FOR UPDATE" if lock else ""
