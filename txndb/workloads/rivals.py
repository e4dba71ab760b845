"""Tests a foreign key whose referenced column has several unique indexes: no pet may outlive its owner (rule K16).

Some runs of the `ddl` workload do this alongside their own tables. The foreign key begins with the index that it likes
least. Failed builds have left better ones invalid, and clients make them valid one by one, while others add pets and
remove the owners that have none.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import READ_COMMITTED, SqlClient

_SHARE_OF_RUNS: Final = 0.4
_OWNERS: Final = 3
_FAILED_BUILDS: Final = 3
_PAUSE_S: Final = 1.5
_ADD_OWNERS: Final = f"INSERT INTO owners VALUES (generate_series(1, {_OWNERS})) ON CONFLICT DO NOTHING"
_ADD_PET: Final = "INSERT INTO pets VALUES ($1)"
_REMOVE_OWNERS: Final = "DELETE FROM owners WHERE NOT EXISTS (SELECT FROM pets WHERE owner = name)"
_REMOVE_PETS: Final = "DELETE FROM pets WHERE owner = $1"
_ORPHANS: Final = "SELECT owner FROM pets EXCEPT SELECT name FROM owners"


class RivalIndexes:
    """The operations and checks on the tables `owners` and `pets`. They draw from their own random stream."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []
        self._is_used = rng.random() < _SHARE_OF_RUNS
        self._switches: list[str] = []
        """The statements that give the foreign key another index. The last one comes first."""
        self._uncommitted_pets = 0

    async def set_up(self, client: SqlClient) -> None:
        if not self._is_used:
            return
        is_partitioned = self.rng.random() < 0.5
        indexed = "all_owners" if is_partitioned else "owners"
        if is_partitioned:
            await client.single("CREATE TABLE owners (name TEXT) PARTITION BY LIST (name)")
            await client.single("CREATE TABLE all_owners PARTITION OF owners DEFAULT")
        else:
            await client.single("CREATE TABLE owners (name TEXT)")
        await client.single("INSERT INTO owners VALUES ('twin'), ('twin')", writes=True)
        for number in range(_FAILED_BUILDS):
            await _fail_to_build(
                client, f"CREATE UNIQUE INDEX CONCURRENTLY rival_{number} ON {indexed} (name)"
            )
            self._switches.append(f"REINDEX INDEX {self._draw_manner()} rival_{number}")
        await client.single("DELETE FROM owners", writes=True)
        if not is_partitioned and await _add_collated_index(client):
            self._switches.append(f"CREATE UNIQUE INDEX {self._draw_manner()} ON owners (name)")
        else:
            await client.single("ALTER TABLE owners ADD UNIQUE (name)")
        await client.single("CREATE TABLE pets (owner TEXT REFERENCES owners (name))")
        await client.single(_ADD_OWNERS, writes=True)

    def _draw_manner(self) -> str:
        return self.rng.choice(("", "CONCURRENTLY"))

    async def change(self, client: SqlClient) -> None:
        """Add or remove rows. The few switches are saved for moments at which they can do harm."""
        if not self._is_used:
            return
        owner = str(self.rng.randint(1, _OWNERS))
        if self._switches and self._uncommitted_pets:
            await self._run(client, self._switches.pop())
            await self._run(client, _REMOVE_OWNERS, begin=self._draw_begin())
        elif self.rng.random() < 0.6:
            await self._run(client, _ADD_OWNERS)
            await self._run(client, _ADD_PET, (owner,), begin=self._draw_begin())
        elif self.rng.random() < 0.3:
            await self._run(client, _REMOVE_OWNERS, begin=self._draw_begin())
        else:
            await self._run(client, _REMOVE_PETS, (owner,))

    def _draw_begin(self) -> str:
        return self.rng.choice(("BEGIN", READ_COMMITTED, READ_COMMITTED, READ_COMMITTED))

    async def _run(self, client: SqlClient, sql: str, values: tuple[str, ...] = (), begin: str = "") -> None:
        pause_s = self.rng.random() * _PAUSE_S

        async def write() -> None:
            await client.statement(sql, values)
            if sql == _ADD_PET:
                self._uncommitted_pets += 1
                try:
                    await asyncio.sleep(pause_s)
                finally:
                    self._uncommitted_pets -= 1

        async def perform() -> None:
            try:
                if begin:
                    await client.transaction(write, begin)
                else:
                    await client.single(sql, values, writes=True)
            except TxndbError as error:
                if error.code != SqlState.FOREIGN_KEY_VIOLATION:
                    raise

        await client.operation("pet", None, sql, perform)

    async def compare(self, client: SqlClient) -> None:
        async def perform() -> None:
            if orphans := (await client.single(_ORPHANS)).rows:
                self.problems.append(f"table pets refers to missing rows of owners: {orphans}")

        if self._is_used:
            await client.operation("pet look", None, None, perform)


async def _fail_to_build(client: SqlClient, sql: str) -> None:
    try:
        await client.single(sql)
    except TxndbError as error:
        if error.code != SqlState.UNIQUE_VIOLATION:
            raise


async def _add_collated_index(client: SqlClient) -> bool:
    """Return whether it worked, which needs ICU."""
    try:
        await client.single('CREATE UNIQUE INDEX ON owners (name COLLATE "en-x-icu")')
    except TxndbError as error:
        if error.code not in (SqlState.FEATURE_NOT_SUPPORTED, SqlState.UNDEFINED_OBJECT):
            raise
        return False
    return True
