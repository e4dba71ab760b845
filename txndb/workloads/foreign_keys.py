"""Tests foreign keys under concurrent writes and DDL: no child row may ever be seen without its parent.

The `ddl` workload runs this alongside its own tables. Parents are inserted, deleted and renumbered, and children are
inserted for random parents. Sometimes one transaction drops the constraint and recreates it with different options,
such as ON DELETE CASCADE. Some transactions disable the constraint's checks, but still leave the data consistent. Some
readers export their snapshot, and a transaction that imports it must see the same rows.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, SqlClient

_PARENTS: Final = 4
_VIOLATED: Final = SqlState.FOREIGN_KEY_VIOLATION
_CHECKS_PENDING: Final = SqlState.OBJECT_IN_USE
_CHANGES: Final = (
    "INSERT INTO parents VALUES ($1) ON CONFLICT DO NOTHING",
    "INSERT INTO children VALUES ($2, $1)",
    "INSERT INTO children VALUES ($2, $1)",
    "UPDATE children SET p = $1 WHERE k = $2 - 3",
    "DELETE FROM parents WHERE k = $1",
    "INSERT INTO parents SELECT generate_series($1::int, 3) ON CONFLICT DO NOTHING",
    "DELETE FROM parents WHERE k % 2 = $1::int % 2",
    "UPDATE parents SET k = k - 1 WHERE k > $1",
)
_UNCHECKED: Final = (
    (
        "INSERT INTO children VALUES ($2, $1)",
        "INSERT INTO parents VALUES ($1) ON CONFLICT (k) DO UPDATE SET k = $1",
    ),
    ("DELETE FROM parents WHERE k = $1", "DELETE FROM children WHERE p = $1"),
)
_SWITCHES: Final = (
    (("SET LOCAL session_replication_role = replica",), ()),
    (("SET LOCAL session_replication_role = replica",), ()),
    (("ALTER TABLE children DISABLE TRIGGER ALL",), ("ALTER TABLE children ENABLE TRIGGER ALL",)),
    (("ALTER TABLE parents DISABLE TRIGGER ALL",), ("ALTER TABLE parents ENABLE TRIGGER ALL",)),
)
_UNCHECKED_SHARE: Final = 0.15
_ACTIONS: Final = (
    "",
    "ON DELETE CASCADE ON UPDATE CASCADE",
    "ON DELETE SET NULL ON UPDATE SET NULL",
    "ON DELETE SET DEFAULT ON UPDATE CASCADE",
    "DEFERRABLE INITIALLY DEFERRED",
)
_RECREATE_SHARE: Final = 0.1
_SNAPSHOT: Final = "BEGIN READ ONLY"
_SLOW: Final = 0.5
_PAUSE_S: Final = 0.2


class ForeignKeyTables:
    """The operations and checks on the tables `parents` and `children`. They draw from their own random number
    generator.
    """

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []
        self._children = 0
        self._exported: tuple[str, tuple[set[int], set[int]]] | None = None
        """The id of an exported snapshot that no client has tried to import yet, with the keys that its
        exporter read.
        """

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE parents (k INT PRIMARY KEY)")
        await client.single(
            "CREATE TABLE children (k INT PRIMARY KEY, p INT, "
            f"CONSTRAINT kin FOREIGN KEY (p) REFERENCES parents {self.rng.choice(_ACTIONS)})"
        )
        await client.single("INSERT INTO parents VALUES (1), (2), (3)", writes=True)
        await client.single(
            "INSERT INTO children VALUES (1000001, 1), (1000002, 2), (1000003, 3)", writes=True
        )
        await client.single("CREATE INDEX children_p ON children (p)")

    async def change(self, client: SqlClient) -> None:
        """Insert rows, delete parents, shift their keys, reparent a child, or recreate the constraint."""
        if self._exported is not None and not client.locking:
            await self._import(client)
        if self.rng.random() < _RECREATE_SHARE:
            await self._recreate(client)
            return
        self._children += 1
        sql = self.rng.choice(_CHANGES)
        parent = self.rng.randrange(_PARENTS)
        child = self._children
        values = (parent, child)[: sql.count("$")]
        pause_s = self.rng.random() * _PAUSE_S if self.rng.random() < _SLOW else 0.0

        async def slowly() -> None:
            if child % 2 and len(values) == 2:
                await client.pipeline(sql, [values, ((parent + 1) % _PARENTS, -child)])
            else:
                await client.statement(sql, values)
            await asyncio.sleep(pause_s)  # meanwhile other clients contend for the other table

        unchecked: tuple[str, ...] = ()
        if self.rng.random() < _UNCHECKED_SHARE:
            off, on = self.rng.choice(_SWITCHES)
            unchecked = (*off, *self.rng.choice(_UNCHECKED), *on)

        async def load() -> None:
            for one in unchecked:
                await client.statement(one, (parent, child)[: ("$1" in one) + ("$2" in one)])

        async def perform() -> None:
            try:
                if unchecked:
                    await client.transaction(load)
                elif pause_s:
                    await client.transaction(slowly, "BEGIN" if child % 3 else READ_COMMITTED)
                else:
                    await client.single(sql, values, writes=True)
            except TxndbError as error:
                if error.code not in (_VIOLATED, _CHECKS_PENDING, SqlState.UNIQUE_VIOLATION):
                    raise

        await client.operation("kin", None, values, perform)

    async def _recreate(self, client: SqlClient) -> None:
        action = self.rng.choice(_ACTIONS)

        async def replace_constraint() -> None:
            await client.statement("ALTER TABLE children DROP CONSTRAINT kin")
            await client.statement(
                f"ALTER TABLE children ADD CONSTRAINT kin FOREIGN KEY (p) REFERENCES parents {action}"
            )

        await client.operation("kin rule", None, action, lambda: client.transaction(replace_constraint))

    async def compare(self, client: SqlClient) -> None:
        """Check in one transaction that every child has a parent."""
        exports = self.rng.random() < _SLOW and not client.locking

        async def read() -> tuple[set[int], set[int]]:
            seen = await _read(client)
            if exports:
                [(identifier,)] = (await client.statement("SELECT pg_export_snapshot()")).rows
                if (again := await _read(client)) != seen:
                    self.problems.append(
                        f"the exporter of snapshot {identifier} read {seen}, and then {again}"
                    )
                self._exported = identifier, seen
                await asyncio.sleep(_PAUSE_S)
            return seen

        async def perform() -> None:
            begin = self.rng.choice((_SNAPSHOT, "BEGIN")) if exports else _SNAPSHOT
            parents, named = await client.transaction(read, begin)
            if not named <= parents:
                self.problems.append(f"children reference the parents {named}, but only {parents} exist")

        await client.operation("kin look", None, None, perform)

    async def _import(self, client: SqlClient) -> None:
        assert self._exported is not None
        (identifier, expected) = self._exported
        self._exported = None

        async def read() -> tuple[set[int], set[int]]:
            await client.statement(f"SET TRANSACTION SNAPSHOT '{identifier}'")
            return await _read(client)

        async def perform() -> None:
            try:
                if (seen := await client.transaction(read, _SNAPSHOT)) != expected:
                    self.problems.append(
                        f"the exporter of snapshot {identifier} read {expected}, but its importer read {seen}"
                    )
            except TxndbError as error:
                if error.code != SqlState.UNDEFINED_OBJECT:  # The exporter has ended, or cannot be reached.
                    raise

        await client.operation("kin import", None, identifier, perform)


async def _read(client: SqlClient) -> tuple[set[int], set[int]]:
    """Return the parents that exist, and those that children reference."""
    parents = (await client.statement("SELECT k FROM parents")).rows
    children = (await client.statement("SELECT p FROM children WHERE p IS NOT NULL")).rows
    return {k for (k,) in parents}, {p for (p,) in children}
