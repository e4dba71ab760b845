"""The temporary tables of one session: what happens to them when a transaction commits, and when the session ends.

Invariants:
1. ON COMMIT DROP and DELETE ROWS are a part of the transaction that commits.
2. A session's tables are dropped when it ends. If its node dies, they are dropped when the node's next process opens
   its first session, or by the leader of range 1 once the node has been removed from the cluster.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, Literal

from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Charge, Holdings
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import descriptor_bytes
from txndb.sql.catalog.temporary import PREFIX
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.parse import ast
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.shared.services import SqlServices, is_process_of
from txndb.sql.types.context import EvalContext

OnCommit = Literal["DROP", "DELETE ROWS"]
RunIn = Callable[[str, Block | None], Awaitable[object]]
"""Runs a statement in the given transaction, or in its own for None."""


class TemporaryTables:
    """The temporary tables of one session."""

    def __init__(self, info: SessionInfo, env: EvalContext, holdings: Holdings, run: RunIn) -> None:
        self._info = info
        self._env = env
        self._run = run
        self.on_commit: dict[int, OnCommit] = {}
        """The ON COMMIT action of each table, by id."""
        self._holdings = holdings
        self._charges: dict[int, Charge] = {}
        """The memory of each temporary object's descriptor, by id."""

    @property
    def has_objects(self) -> bool:
        """Whether the session has committed a temporary object that still exists."""
        return bool(self._charges)

    def after_ddl(self, block: Block) -> None:
        """Count the temporary objects that a committed transaction has made, and forget those that are gone."""
        catalog_use = block.catalog_use
        assert catalog_use.base is not None and catalog_use.catalog is not None
        catalog = catalog_use.catalog.tracking(None)
        schema = (
            catalog.schema(self._info.temporary, self._info.database_id) if self._info.temporary else None
        )
        if schema is None:
            self.forget()
            return
        for was, now in catalog.changes_since(catalog_use.base):
            if now is not None and getattr(now, "schema_id", 0) == schema.id:
                size = descriptor_bytes(now)
                self._charges[now.id] = self._holdings.charge(MemoryKind.DEFINITIONS, size, may_refuse=False)
            elif was is not None:
                self._charges.pop(was.id, None)
        self.on_commit = {table.id: self.on_commit[table.id] for table in self._tables_with_actions(catalog)}

    def note_creation(
        self, node: ast.CreateTable | ast.CreateTableAs, before: Catalog, after: Catalog
    ) -> None:
        """Record the ON COMMIT action of a temporary table, if the statement has indeed created one."""
        schema = after.schema(self._info.temporary, self._info.database_id)
        table = schema and after.relation(self._info.database_id, node.name.name, schema.id)
        if table is not None and table.id not in before.descriptors:
            self.on_commit.pop(table.id, None)
            if node.on_commit in ("DROP", "DELETE ROWS"):
                self.on_commit[table.id] = node.on_commit

    def _tables_with_actions(self, catalog: Catalog) -> list[TableDesc]:
        """Leave out the tables that were dropped, or whose creation was rolled back."""
        return [
            table
            for table in map(catalog.by_id, self.on_commit)
            if isinstance(table, TableDesc)
            and catalog.descriptors[table.schema_id].name == self._info.temporary
        ]

    def forget(self) -> None:
        """Stop counting the temporary objects."""
        self._charges.clear()

    async def before_commit(self, block: Block) -> None:
        """Apply the ON COMMIT actions as the transaction's last step."""
        catalog = block.catalog_use.catalog
        schema = None if catalog is None else catalog.schema(self._info.temporary, self._info.database_id)
        if catalog is None or schema is None or block.txn is None:
            return
        if (block.state.has_only_read or block.read_only) and not block.txn.has_writes:
            return  # The tables are still empty, and a transaction that has yielded could not write (rule K10).
        for table in self._tables_with_actions(catalog):
            catalog = block.catalog_use.catalog or catalog
            if table.id not in catalog.descriptors:  # It was dropped with its parent.
                continue
            name = f'"{schema.name}"."{table.name.replace(chr(34), chr(34) * 2)}"'
            with self._info.backend.identity.acting_as(catalog, table.owner_id):
                if self.on_commit[table.id] == "DELETE ROWS":
                    await self._delete_rows(
                        name, block, checks_keys=self._has_lasting_references(catalog, table)
                    )
                elif not block.read_only:
                    await self._run(f"DROP TABLE {name} CASCADE", block)

    def _has_lasting_references(self, catalog: Catalog, table: TableDesc) -> bool:
        """Whether a table that keeps its rows may have a foreign key to this one."""
        return table.ancestor_is_referenced or any(
            child.id not in self.on_commit for child in catalog.referencing(table.id)
        )

    async def _delete_rows(self, name: str, block: Block, *, checks_keys: bool) -> None:
        """Empty a table. As in PostgreSQL, this ignores its triggers, unless foreign keys must be checked."""
        was_replica = self._env.is_replica
        self._env.is_replica = was_replica or not checks_keys
        try:
            await self._run(f"DELETE FROM ONLY {name}", block)
        finally:
            self._env.is_replica = was_replica

    async def drop(self, block: Block | None) -> None:
        """Drop all temporary objects, in the given transaction or in their own."""
        if self._info.temporary and (self.has_objects or not self._info.on_standby):
            with self._info.backend.identity.acting_as(None, ROOT_ROLE_ID):
                await self._run(f'DROP SCHEMA IF EXISTS "{self._info.temporary}" CASCADE', block)


_NAME: Final = re.compile(rf"{PREFIX}(\d+)_(\d+)\Z")


def orphaned_schemas(services: SqlServices, catalog: Catalog, database_id: int) -> list[str]:
    """Return the temporary schemas that this node has left in a database: in an earlier process, or while demoted."""
    names = []
    open_ids = {session.process_id for session in services.sessions.here}
    for schema in catalog.schemas(database_id):
        if match := _NAME.match(schema.name):
            process_id, incarnation = map(int, match.groups())
            is_local = is_process_of(process_id, services.host.node)
            if is_local and (incarnation != services.host.incarnation or process_id not in open_ids):
                names.append(schema.name)
    return names


def schemas_of_removed_nodes(
    catalog: Catalog, database_id: int, removed: Collection[int], members: Collection[int]
) -> list[str]:
    """Return the temporary schemas that removed nodes left in a database. A member may use the same process ids."""
    names = []
    for schema in catalog.schemas(database_id):
        if match := _NAME.match(schema.name):
            is_owner = partial(is_process_of, int(match[1]))
            if any(map(is_owner, removed)) and not any(map(is_owner, members)):
                names.append(schema.name)
    return names
