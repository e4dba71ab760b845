"""The context and the outcome of a DDL statement.

DDL runs inside an ordinary read-write transaction (rules D2, D7, D8). The rest of that transaction uses the changed
catalog at once. Other sessions see it after COMMIT, once the leases on the old version have been revoked.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.variables import Variables
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import with_yield_points, yield_point
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.lists import Owned, new_acl
from txndb.sql.catalog.descriptors import (
    ROOT_ROLE_ID,
    DatabaseDesc,
    Descriptor,
    IndexDesc,
    SchemaDesc,
    TableDesc,
)
from txndb.sql.catalog.id_allocator import IdAllocator
from txndb.sql.catalog.inheritance import hierarchy_of, table_of
from txndb.sql.catalog.key_versions import without_key_version
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.snapshot import Catalog, Change, Relation
from txndb.sql.catalog.store import garbage_key, in_batches, load_catalog, read_version, write_changes
from txndb.sql.catalog.templates import TemplateSnapshot
from txndb.sql.catalog.uses import is_harmless
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo, VirtualSchemas
from txndb.sql.ddl.lookup import place_of
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.parse import ast
from txndb.sql.plan.physical import Plan
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import SqlType
from txndb.sql.types.index_methods import BTREE
from txndb.txn.api import KV, ReadView, Txn

T = TypeVar("T", bound=Owned)

CHANGE_STEPS: Final = 50
"""What changing one object or opening a scan counts as, for the statement's yield points (`bridge`)."""
VISIT_STEPS: Final = 5
"""The same for examining one."""


class DdlNotice(msgspec.Struct, frozen=True):
    """A notice or warning that the client receives if the statement succeeds."""

    severity: str
    sqlstate: str
    message: str
    detail: str = ""


class Concurrency(Protocol):
    """A DDL statement's dealings with other transactions."""

    committed: Catalog
    """The catalog as other transactions see it."""

    def expect_tables(self, tables: Iterable[TableDesc]) -> None:
        """Name tables that the statement treats alike, so that one request shuts out the writers of all, or of none."""

    async def before_locking_rows(
        self, catalog: Catalog, table_ids: Iterable[int], *, rewrites: bool = False
    ) -> None:
        """Shut out the writers of these tables or sequences, the first of which the statement changes (rule Y5).

        `catalog` has the statement's changes so far. This may start the statement again.
        """


class OldFormats(Protocol):
    """Reads and converts what earlier releases stored in the catalog. `txndb.upgrades` implements it."""

    async def resolve(self, loaded: Catalog, known: Catalog | None = None) -> Catalog:
        """Return a catalog that was just loaded in today's form. `known` is another version that has that form."""

    def after_ddl(self, c: DdlContext, before: Catalog) -> None:
        """Convert the old forms whose meaning the changes since `before` would otherwise alter."""


@dataclass(eq=False)
class DdlContext:
    """The state of a running DDL statement: its transaction, and the catalog with its changes so far."""

    kv: KV
    _ids: IdAllocator
    txn: Txn
    x: ExecContext
    info: SessionInfo
    virtual: VirtualSchemas
    env: EvalContext
    run_plan: Callable[[Plan, ExecContext], Awaitable[int]]
    """Runs a DML statement that is part of the DDL, and returns the number of rows that it wrote."""
    concurrency: Concurrency
    old_formats: OldFormats
    changed: bool = False
    variables: Variables | None = None
    """The routine variables that the query of CREATE TABLE … AS may use. Their types are in `param_types`."""
    param_types: Sequence[SqlType | None] = ()
    notices: list[DdlNotice] = field(default_factory=list)
    cascaded: list[str] = field(default_factory=list)
    """The objects that CASCADE dropped. One NOTICE reports them at the end."""
    unbuilt: list[tuple[int, int]] = field(default_factory=list)
    """The (table id, index id) of each index to backfill after the commit."""
    filled: list[TableDesc] = field(default_factory=list)
    """The descriptors according to which the statement has written the entries of new indexes."""
    unfilled: tuple[TemplateSnapshot, DatabaseDesc] | None = None
    """A template, and the new database into which it is still to be copied before the commit."""
    has_changed_large_objects: bool = False
    locked_parent_ids: set[int] = field(default_factory=set)
    """The referenced tables whose writers, and those of whose partitions, the statement has shut out."""

    def __post_init__(self) -> None:
        self.catalog: Catalog = self.x.catalog

    @property
    def acl_checker(self) -> AclChecker:
        """The current user's privileges, according to the catalog with the changes so far."""
        return self.info.acl_checker(self.catalog)

    @property
    def database(self) -> DatabaseDesc:
        found = self.catalog.by_id(self.info.database_id)
        if not isinstance(found, DatabaseDesc):
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{self.info.database}" does not exist')
        return found

    def find_database(self, name: str) -> DatabaseDesc:
        found = self.catalog.database(name)
        if found is None:
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{name}" does not exist')
        return found

    def find_schema(self, name: str) -> SchemaDesc:
        found = self.catalog.schema(name, self.info.database_id)
        if found is None:
            raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{name}" does not exist')
        return found

    async def read_catalog(self, view: ReadView, known: Catalog) -> Catalog:
        """Read the catalog that a view shows. `known` is any other version, of which much can be reused."""
        return await self.old_formats.resolve(
            await load_catalog(view, await read_version(view), known), known
        )

    def relation(self, name: ast.Name) -> Relation | None:
        return self.catalog.relation(*place_of(self.catalog, self.info, name))

    def index(self, name: ast.Name) -> tuple[TableDesc, IndexDesc] | None:
        return self.catalog.index(*place_of(self.catalog, self.info, name))

    def current(self, table: TableDesc) -> TableDesc:
        """Return the table's current descriptor, which a change to other objects may have replaced."""
        yield_point(VISIT_STEPS)
        return table_of(self.catalog, table.id)

    @property
    def loads_dump(self) -> bool:
        """Whether `check_function_bodies` is off, as in every dump.

        Dumps of version 15 may then have the children and partitions that PostgreSQL 18 refuses.
        """
        parameters = self.info.parameters
        return parameters is not None and parameters.show("check_function_bodies") == "off"

    def changes_since(self, before: Catalog) -> Iterator[Change]:
        """Iterate over the changes that the statement has made by now, with yield points."""
        return with_yield_points(self.catalog.changes_since(before), VISIT_STEPS)

    def refuse_system_relation(self, name: ast.Name) -> None:
        if self.virtual.find(name.schema or "pg_catalog", name.name) is not None:
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied: "{name.name}" is a system catalog'
            )

    def check_name_free(self, schema_id: int, name: str, if_not_exists: bool = False) -> bool:
        """Return whether `name` is free in the schema for a new relation or index.

        If it is taken, raise 42P07, or with `if_not_exists` send a notice and return False.
        """
        if is_taken := self.catalog.name_taken(self.info.database_id, schema_id, name):
            self.duplicate(SqlState.DUPLICATE_TABLE, f'relation "{name}"', if_not_exists)
        return not is_taken

    async def with_new_index_ids(self, table: TableDesc) -> TableDesc:
        """Return the table with new ids for all its indexes, which are therefore empty."""
        primary, *others = await self.with_new_storage(*map(without_key_version, table.all_indexes))
        return replace(table, primary=primary, indexes=tuple(others))

    async def with_new_storage(self, *indexes: IndexDesc) -> list[IndexDesc]:
        """Return the indexes with new ids. They keep their oids, if they have any."""
        return [
            replace(index, id=new_id, object_id=index.oid)
            for index, new_id in zip(indexes, await self.new_storage_ids(len(indexes)), strict=True)
        ]

    async def new_storage_ids(self, count: int) -> list[int]:
        """Allocate ids that were never used. `oid_of` gives a free oid for each."""
        ids = await self._ids.allocate(self.catalog, count)
        # If the transaction stays open for a whole epoch, it conflicts with the next user of these oids (rule D9).
        self.catalog.note(map(oid_of, ids))
        return ids

    async def new_storage_id(self) -> int:
        return (await self.new_storage_ids(1))[0]

    async def new_oid(self) -> int:
        return oid_of(await self.new_storage_id())

    def owned(self, made: T, owner_id: int = 0) -> T:
        """Give a new object its owner, which defaults to the current user, and its initial privileges."""
        made = replace(made, owner_id=owner_id or self.info.role_id)
        # The look-up is tracked, so the role cannot be dropped concurrently (rule D9).
        if self.catalog.role_or_database(made.owner_id) is None:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'role "{self.info.user}" does not exist')
        return replace(made, acl=new_acl(self.database, made))

    @contextmanager
    def maintaining(self, table: TableDesc) -> Iterator[None]:
        """Run user-defined functions as the table's owner within this block, such as those in index expressions.

        Names in the statement still resolve as they do for the current user.
        """
        shared = self.info
        self.info = replace(self.info)
        try:
            with routines_of(self.env).call_stack.maintaining(self.catalog, table.owner_id):
                yield
        finally:
            self.info = shared

    def with_maintenance_path(self) -> AbstractContextManager[None]:
        """Evaluate expressions without the session's `search_path` within this block, in which nothing is bound."""
        return routines_of(self.env).call_stack.with_maintenance_path()

    def inspecting(self) -> BindContext:
        """Return a context that binds a stored definition as root, without row-level security policies."""
        info = replace(self.info, role_id=ROOT_ROLE_ID)
        made = BindContext(self.catalog, info, self.virtual, [], self.env)
        made.required_privileges.with_policies = False
        return made

    def needs(self, what: str, position: int, version: int) -> None:
        """Raise 0A000 if the cluster version is below `version`, which the feature described by `what` requires.

        Nodes of an older release would not see such objects, or would not enforce their rules.
        """
        if self.kv.version_in_use < version:
            raise FeatureNotSupportedError(
                f"{what} cannot be created before all members of the cluster run this release",
                hint="See txndb_cluster_version in /metrics.",
                position=position,
            )

    def check_no_pending_checks(self, table: TableDesc, what: str) -> None:
        """Raise 55006 while deferred constraint checks are pending on the table's rows."""
        if self.x.deferred.concerns(table.id):
            raise sql_error(
                SqlState.OBJECT_IN_USE, f'cannot {what} "{table.name}" because it has pending trigger events'
            )

    def validation_view(self, table: TableDesc) -> ReadView | None:
        """Return a snapshot in which to validate a constraint that `table` already has, or None to lock the rows.

        If the table is as it was committed, all its writers enforce the constraint, and need not wait (rule Y5).
        """
        if self.txn.snapshot is not None:
            return None
        committed = self.concurrency.committed.descriptors
        parent_ids = [key.table_id for key in table.foreign_keys]
        catalog = self.catalog.tracking(None)
        related = [
            one for parent_id in parent_ids for one in hierarchy_of(catalog, table_of(catalog, parent_id))
        ]
        if not all(is_harmless(committed.get(one.id), one) for one in (table, *related)):
            return None
        return self.txn.unlocked_view()

    @property
    def naming(self) -> CatalogContext:
        """The context in which messages print names. These look-ups conflict with no other DDL."""
        return CatalogContext(self.catalog.tracking(None), self.info, virtual=self.virtual)

    def statement(self, catalog: Catalog | None = None) -> BindContext:
        """Return a new context for binding expressions as the current user."""
        made = BindContext(catalog or self.catalog, self.info, self.virtual, list(self.param_types), self.env)
        made.variables = self.variables
        made.cluster_version = self.kv.version_in_use
        return made

    def apply(self, put: Sequence[Descriptor], dropped: Sequence[int] = ()) -> None:
        """Store the descriptors `put` and delete those with the ids `dropped`, in the transaction and in
        `self.catalog`.

        Raise 3D000 if another session dropped the current database, because new objects would be orphaned.
        """
        if self.catalog.by_id(self.info.database_id) is None:
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{self.info.database}" does not exist')
        catalog = self.catalog
        for batch_put, batch_dropped in in_batches(put, dropped):
            yield_point(CHANGE_STEPS * (len(batch_put) + len(batch_dropped)))
            write_changes(self.txn, batch_put, batch_dropped)
            catalog = catalog.with_changes(batch_put, batch_dropped)
        self.catalog = catalog
        self.catalog.name_types(self.x.catalog)
        self.changed = True

    def discard(self, table: TableDesc, *indexes: IndexDesc) -> None:
        """Schedule the data of dropped or replaced indexes for garbage collection."""
        # The caller's descriptors may already have a change that moves an index.
        stored = self.catalog.descriptors.get(table.id)
        known = {one.index_id: one for one in stored.locations} if isinstance(stored, TableDesc) else {}
        for index in indexes:
            self.discard_keys(known.get(index.id) or table.location_of(index))
            # Releases 0.15 and 0.16 filled the index of an exclusion constraint in the place of a plain one.
            plain = replace(index, method=BTREE.name, operators=())
            if index.operators and isinstance(stored, TableDesc) and stored.is_colocated(plain):
                self.discard_keys(stored.location_of(plain))

    def discard_keys(self, location: IndexLocation) -> None:
        self.txn.put(garbage_key(location), b"\x01")

    def note(self, message: str, code: str = SqlState.SUCCESSFUL_COMPLETION, *, detail: str = "") -> None:
        self.notices.append(DdlNotice("NOTICE", code, message, detail))

    def missing(self, code: str, what: str, if_exists: bool) -> None:
        """Report that an object does not exist: by a notice with IF EXISTS, and otherwise by an error."""
        if not if_exists:
            raise sql_error(code, f"{what} does not exist")
        self.note(f"{what} does not exist, skipping")

    def duplicate(self, code: str, what: str, if_not_exists: bool) -> None:
        """Report that an object already exists: by a notice with IF NOT EXISTS, and otherwise by an error."""
        if not if_not_exists:
            raise sql_error(code, f"{what} already exists")
        self.note(f"{what} already exists, skipping", code)

    def warn(self, message: str, code: str = SqlState.WARNING) -> None:
        self.notices.append(DdlNotice("WARNING", code, message))


class DdlOutcome(msgspec.Struct):
    """The result of a DDL statement. `catalog` is None if nothing changed."""

    tag: str
    catalog: Catalog | None
    notices: list[DdlNotice]
    unbuilt: list[tuple[int, int]]
    before: Catalog
    """The catalog in which the statement began."""
