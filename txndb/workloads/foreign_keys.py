"""Foreign keys under traffic and under DDL: no child is ever seen without its parent.

These two tables are added to another workload's tables. Parents are inserted and deleted, children are inserted for
random parents, and the constraint is sometimes recreated in one transaction with another action.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from txndb.errors import TxndbError
from txndb.workloads.api import SqlClient

_PARENTS: Final = 4
_VIOLATED: Final = "23503"
_CHANGES: Final = (
    "INSERT INTO parents VALUES ($1) ON CONFLICT DO NOTHING",
    "INSERT INTO children VALUES ($2, $1)",
    "INSERT INTO children VALUES ($2, $1)",
    "UPDATE children SET p = $1 WHERE k = $2 - 3",
    "DELETE FROM parents WHERE k = $1",
)
_ACTIONS: Final = ("", "ON DELETE CASCADE", "ON DELETE SET NULL", "DEFERRABLE INITIALLY DEFERRED")
_RECREATE_SHARE: Final = 0.1
_SLOW: Final = 0.5
_PAUSE_S: Final = 0.2


class ForeignKeyTables:
    """The tables and their operations, with their own random stream."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []
        self._children = 0

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE parents (k INT PRIMARY KEY)")
        await client.single(
            "CREATE TABLE children (k INT PRIMARY KEY, p INT, CONSTRAINT kin FOREIGN KEY (p) REFERENCES parents)"
        )
        await client.single("CREATE INDEX children_p ON children (p)")

    async def change(self, client: SqlClient) -> None:
        """Insert a row, delete a parent, reparent a child, or recreate the constraint."""
        if self.rng.random() < _RECREATE_SHARE:
            await self._recreate(client)
            return
        self._children += 1
        sql, parent, child = self.rng.choice(_CHANGES), self.rng.randrange(_PARENTS), self._children
        values = (parent, child)[: sql.count("$")]
        pause_s = self.rng.random() * _PAUSE_S if self.rng.random() < _SLOW else 0.0

        async def slowly() -> None:
            await client.statement(sql, values)
            await asyncio.sleep(pause_s)  # meanwhile other clients contend for the other table

        async def perform() -> None:
            try:
                if pause_s:
                    await client.transaction(slowly)
                else:
                    await client.single(sql, values, writes=True)
            except TxndbError as error:
                if error.code != _VIOLATED:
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
        """Look for orphans, at one moment."""

        async def read() -> tuple[set[int], set[int]]:
            parents = (await client.statement("SELECT k FROM parents")).rows
            children = (await client.statement("SELECT p FROM children WHERE p IS NOT NULL")).rows
            return {k for (k,) in parents}, {p for (p,) in children}

        async def perform() -> None:
            parents, named = await client.transaction(read, "BEGIN READ ONLY")
            if not named <= parents:
                self.problems.append(f"children name the parents {named}, and there are {parents}")

        await client.operation("kin look", None, None, perform)
