"""Brings back what other objects lost when a table was dropped, after RESTORE has brought back that table.

The dependents are found as DROP found them, in the catalog of the last moment before it. Each is created by running its
SQL statement, which has today's names, so it gets all the checks of that statement. If that fails, the restore goes on
with a warning that has the statement. That happens, for example, if rows violate a foreign key by now, or if the user
does not own a view.

Some kinds of dependents only get the warning (`_is_automatic`). So do all dependents if the table gets another name or
database, because it is then a copy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import copy
from functools import partial
from graphlib import TopologicalSorter
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.sql.backup.dependent_statements import DependentStatements, statement_to_join
from txndb.sql.backup.in_database import Step, attempt_in_database
from txndb.sql.catalog.dependencies import PARTS, Address, referenced_ids
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    Acl,
    Descriptor,
    FunctionDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.history import descriptor_versions
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import causes_of, describe, key_of, part_at
from txndb.sql.ddl.dispatch import run_ddl
from txndb.sql.parse import parse
from txndb.sql.system.dropped import restore_time
from txndb.txn.api import Snapshot

_PASSING_ERRORS: Final = ("40", "53", "57", SqlState.LOCK_NOT_AVAILABLE)
"""The SQLSTATEs, or their classes, of the errors that say nothing about a statement. They fail the restore."""


async def read_past_catalog(c: DdlContext, view: Snapshot) -> Catalog:
    return (await c.read_catalog(view, c.concurrency.committed)).tracking(None)


async def run_statements(c: DdlContext, statements: Sequence[str]) -> None:
    for sql in statements:
        await run_ddl(c, parse(sql)[0])


async def restore_dependents(
    c: DdlContext, view: Snapshot, ids: Mapping[int, int], dropped: Sequence[TableDesc], *, is_copy: bool
) -> None:
    """Bring back the dependents of the tables `dropped`, which have just been restored as they are in `view`.

    `ids` maps the ids of the restored objects to their new ones.
    """
    ids = dict(ids)
    losses = [
        _Loss(c, await read_past_catalog(c, c.kv.snapshot(before)), before, table_ids, ids)
        for before, table_ids in await _last_moments(c, view, dropped)
    ]
    # A foreign key to a partitioned table needs the rows of all its partitions.
    for loss in losses:
        await loss.join_parents(is_copy=is_copy)
    for loss in losses:
        await loss.create_dependents(is_copy=is_copy)


async def _last_moments(
    c: DdlContext, view: Snapshot, dropped: Sequence[TableDesc]
) -> list[tuple[Timestamp, list[int]]]:
    """Group the tables' ids by the last timestamp at which they existed, latest first."""
    wanted = {table.id for table in dropped}
    moments: dict[Timestamp, list[int]] = {}
    if wanted:
        async for version in descriptor_versions(c.kv.snapshot(), view.fix()):
            if version.descriptor.id in wanted and version.successor is None and version.until is not None:
                moments.setdefault(Timestamp(version.until - 1), []).append(version.descriptor.id)
    return sorted(moments.items(), reverse=True)


class _Loss:
    """What was lost with some tables that one transaction dropped. `last` is the catalog just before that."""

    def __init__(
        self, c: DdlContext, last: Catalog, before: Timestamp, table_ids: list[int], ids: dict[int, int]
    ) -> None:
        self._c = c
        self._last = last
        self._ids = ids
        self._tables = [table for table in map(last.by_id, table_ids) if isinstance(table, TableDesc)]
        self._database_id = self._tables[0].database_id
        self._past = copy(c)
        self._past.catalog = self._with_present_names()
        self._past.info = replace(c.info, database_id=self._database_id, search_path=())
        self._statements = DependentStatements(
            CatalogContext(self._past.catalog, self._past.info, virtual=c.virtual),
            restore_time(before, c.kv.clock.time.offset_us),
        )

    def _present(self, old_id: int) -> Descriptor | None:
        return self._c.catalog.by_id(self._ids.get(old_id, old_id))

    def _with_present_names(self) -> Catalog:
        """Return the earlier catalog, in which the objects that exist now have their present names and schemas."""
        here = self._c.catalog.tracking(None)
        renamed: list[Descriptor] = [
            one for one in here.descriptors.values() if isinstance(one, SchemaDesc | RoleDesc)
        ]
        for was in self._last.contents(self._database_id):
            now = here.by_id(self._ids.get(was.id, was.id))
            if now is not None and now != was and not isinstance(was, SchemaDesc):
                renamed.append(_named_like(was, now))
        return self._last.with_changes(renamed, ())

    async def join_parents(self, *, is_copy: bool) -> None:
        """Make the tables partitions or children of their surviving parents again."""
        for table in self._tables:
            now = self._present(table.id)
            assert isinstance(now, TableDesc)
            for parent_id in table.parent_ids:
                parent = self._present(parent_id)
                if parent is None or parent.id not in now.parent_ids:
                    name = self._past.catalog.descriptors[parent_id].name
                    sql = statement_to_join(self._past.catalog, self._c.env, table.id, parent_id, table.bound)
                    error = None if is_copy else await self._attempt(partial(run_statements, self._c, [sql]))
                    if is_copy or error:
                        self._warn(f'table "{now.name}" is no longer attached to "{name}"', [sql], error)

    async def create_dependents(self, *, is_copy: bool) -> None:
        for address in self._dependents():
            if not self._is_lost(address):
                continue
            owner = self._last.descriptors[address.object_id]
            statements = self._statements.to_create(address)
            is_tried = not is_copy and _is_automatic(owner, address)
            error = await self._attempt(partial(self._create, address, statements)) if is_tried else None
            if error or not is_tried:
                self._warn(f"{describe(self._past, address)} is not restored", statements, error)

    def _dependents(self) -> list[Address]:
        """Return what the DROP took with it, in an order in which it can be created."""
        addresses = causes_of(self._past, [Address(table.id) for table in self._tables])
        wholes = sorted(address.object_id for address in addresses if not address.part)
        needs = {
            one: sorted(referenced_ids(self._last.descriptors[one]).intersection(wholes)) for one in wholes
        }
        # Only tables can depend on each other in a cycle, and they are not created here.
        sorter = TopologicalSorter(
            {one: () if _is_table(self._last.descriptors[one]) else needs[one] for one in wholes}
        )
        parts = [address for address in addresses if address.part and address.object_id not in needs]
        parts.sort(key=lambda address: -list(PARTS).index(address.part))
        return [*map(Address, sorter.static_order()), *parts]

    def _is_lost(self, address: Address) -> bool:
        """Whether a dependent is missing now, and does not come with another object."""
        was = self._last.descriptors[address.object_id]
        if temporary_schema_of(self._last, was):
            return False
        if not address.part:
            return self._present(was.id) is None and not isinstance(was, SequenceDesc)
        part = part_at(self._last, address)
        is_inherited = getattr(part, "parent_id", 0) or not getattr(part, "local", True)
        if was.id in self._ids or (is_inherited and address.part != "default"):
            return False
        now = self._present(was.id)
        parts = [part for part in getattr(now, PARTS[address.part].field, ()) if key_of(part) == address.key]
        if address.part == "default":
            return any(column.default is None for column in parts)
        return not parts and (now is not None or self._namesake(was) is not None)

    def _namesake(self, was: Any) -> Descriptor | None:
        """Return the object that has the name, and for a function the arguments, of an earlier one."""
        catalog = self._c.catalog
        schema = catalog.schema(self._past.catalog.descriptors[was.schema_id].name, self._database_id)
        if schema is None:
            return None
        if isinstance(was, FunctionDesc):
            overloads = catalog.overloads(self._database_id, was.name, schema.id)
            return next((one for one in overloads if self._last.by_id(one.id) is None), None)
        return catalog.relation(self._database_id, was.name, schema.id)

    async def _attempt(self, step: Step) -> TxndbError | None:
        return await attempt_in_database(self._c, self._database_id, step, _is_refusal)

    async def _create(self, address: Address, statements: Sequence[str]) -> None:
        c = self._c
        was: Any = self._last.descriptors[address.object_id]
        before = c.catalog
        if address.part:
            if self._present(was.id) is None:
                message = f'"{was.name}" has been dropped and created again since'
                raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            await run_statements(c, statements)
            self._check_namesakes(was, c.catalog.descriptors[was.id], before.descriptors[was.id])
            return
        c.acl_checker.must_own(was)
        if self._present(was.owner_id) is None:
            raise sql_error(SqlState.UNDEFINED_OBJECT, "its owner no longer exists")
        await run_statements(c, statements[:1])
        [created] = [now for old, now in c.catalog.changes_since(before) if old is None and now is not None]
        self._check_namesakes(was, created, None)
        c.apply([self._with_properties(created, was)])
        await run_statements(c, statements[1:])
        self._ids[was.id] = created.id

    def _check_namesakes(self, was: Descriptor, now: Descriptor, before: Descriptor | None) -> None:
        """Refuse a dependent whose statement has found another role's object under the name of a dropped one."""
        earlier = [one for one in map(self._last.by_id, referenced_ids(was)) if one is not None]
        known_ids = {self._ids.get(one.id, one.id) for one in earlier}
        if before is not None:
            known_ids |= referenced_ids(before)
        owner_ids = {getattr(one, "owner_id", None) for one in (was, *earlier)}
        for used in map(self._c.catalog.by_id, sorted(referenced_ids(now) - known_ids)):
            if used is not None and getattr(used, "owner_id", None) not in owner_ids:
                message = f'"{used.name}" is another object now, and has another owner'
                raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)

    def _with_properties(self, created: Any, was: Any) -> Any:
        """Give a new view or function the owner, privileges and comments of the earlier one."""
        owner_id = self._ids.get(was.owner_id, was.owner_id)
        created = replace(created, owner_id=owner_id, acl=self._acl(was.acl), comment=was.comment)
        if isinstance(created, FunctionDesc):
            return created
        columns = [
            replace(column, acl=self._acl(old.acl), comment=old.comment)
            for column, old in zip(created.columns, was.columns, strict=False)
        ]
        return replace(created, columns=tuple(columns))

    def _acl(self, acl: Acl | None) -> Acl | None:
        """Return privileges without those of the roles that have been dropped."""
        if acl is None:
            return None
        roles = self._c.catalog.role_or_database
        return tuple(
            item
            for item in acl
            if all(one == PUBLIC or roles(one) for one in (item.grantee_id, item.grantor_id))
        )

    def _warn(self, message: str, statements: Sequence[str], error: TxndbError | None) -> None:
        """Send a warning. The statements are part of its message, because some drivers show no detail."""
        reason = f": {error.message}" if error else ""
        script = "".join(f"\n{sql};" for sql in statements)
        self._c.warn(f"{message}{reason}. To bring it back, run:{script}")


def _named_like(was: Any, now: Any) -> Descriptor:
    """Return an earlier state of an object with its present name and schema, and those of its columns and labels."""
    changes = {"name": now.name, "schema_id": now.schema_id}
    if isinstance(was, TableDesc | ViewDesc | TypeDesc):
        names = {column.position: column.name for column in now.columns if not column.hidden}
        changes["columns"] = tuple(
            column if column.hidden else replace(column, name=names.get(column.position, column.name))
            for column in was.columns
        )
    if isinstance(was, TypeDesc):
        changes["labels"] = now.labels
    renamed: Descriptor = replace(was, **changes)
    return renamed


def _is_table(descriptor: Descriptor) -> bool:
    return isinstance(descriptor, TableDesc) and descriptor.query is None


def _is_automatic(owner: Descriptor, address: Address) -> bool:
    """Whether RESTORE runs the statement of a dependent.

    A column of the table's row type would come back without its values, and subscribers would not get the rows of a
    table that joins a publication. Other tables, and the rarer kinds of objects, are left to the user too.
    """
    if isinstance(owner, TypeDesc) or (isinstance(owner, FunctionDesc) and owner.aggregate):
        return False
    if address.part:
        return address.part in ("foreign key", "check", "default", "index", "policy", "trigger")
    return not _is_table(owner)


def _is_refusal(error: TxndbError) -> bool:
    return isinstance(error, SqlError | FeatureNotSupportedError) and not error.code.startswith(
        _PASSING_ERRORS
    )
