"""Virtual tables: relations computed from the catalogue (pg_catalog, information_schema), planned as in-memory scans.

A registry maps (schema, name) to a `VirtualTable`. Its rows are made once per scan, from the catalogue of the statement
and what the session knows; nothing is read from storage.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Protocol, cast

import msgspec

from txndb.sql.catalog.acl.checker import AclChecker, denied
from txndb.sql.catalog.acl.lists import USAGE, Owned
from txndb.sql.catalog.activity import ClusterActivity, CopyProgress, IndexProgress
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, SequenceDesc
from txndb.sql.catalog.leases import CatalogLease
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse.keywords import words
from txndb.sql.types.context import EvalContext
from txndb.txn.api import Txn


class SessionParameters(Protocol):
    """The session's parameters, for pg_settings, current_setting and set_config."""

    def show(self, name: str) -> str:
        """The value as SHOW prints it; 42704 for an unknown one."""

    def described(self) -> list[tuple[str, str, str, bool]]:
        """(name, value in its unit, default, whether it is fixed) of all, by name."""

    def set_config(self, name: str, value: str | None, local: bool) -> str:
        """SET [LOCAL]; the new value."""


class NotifyInbox(Protocol):
    """A session's LISTEN and NOTIFY state. See `session.notifications.Inbox`."""

    channels: dict[str, None]

    def notify(self, channel: str, payload: str) -> None: ...


class SessionLocks(Protocol):
    """A session's advisory locks. See `session.advisory.held.AdvisoryLocks`."""

    warn: Callable[[str], None]

    async def serve(self, call: Any) -> bool: ...
    async def free_all(self) -> str: ...


class ClusterSessions(Protocol):
    """The sessions of all nodes. See `session.registry`."""

    async def survey(self) -> ClusterActivity: ...
    async def signal(self, process_id: int, *, terminate: bool) -> bool: ...


class RoleSwitcher(Protocol):
    """The means to change a session's current user for a while. See `session.identity.Identity`."""

    def acting_as(self, catalog: Catalog | None, role_id: int) -> AbstractContextManager[None]: ...


class SequenceAccess(Protocol):
    """A session's access to sequences. See `executor.sequences.SequenceState`."""

    def next_rowid(self, floor: int = 0) -> int: ...
    def nextval(self, sequence: SequenceDesc) -> int: ...
    async def last_values(self, sequences: Sequence[SequenceDesc]) -> dict[int, int]: ...


class EndsWithTransaction(Protocol):
    """The advisory locks that a transaction holds until it ends."""

    def mark(self) -> int:
        """Return a savepoint mark for the locks."""

    def rollback_to(self, mark: int) -> Awaitable[Any] | None:
        """Release the locks taken since the mark. Returns what to await until other sessions can have them."""

    def end_transaction(self) -> Awaitable[Any] | None:
        """Release all of the transaction's locks. The result is as for `rollback_to`."""


class RunningTransaction(Protocol):
    """The transaction of the running statement. See `session.block.Block`."""

    txn: Txn | None
    base: Catalog | None
    lease: CatalogLease | None
    locks: EndsWithTransaction | None
    uses_sequences: bool


_SET_BY_SESSION: Final[Any] = None
"""The default of the fields that a session fills in before it runs any statement."""


class SessionInfo(msgspec.Struct):
    """What functions and virtual tables may know of the session."""

    user: str
    database: str
    database_id: int
    search_path: tuple[str, ...] = ("public",)
    settings: dict[str, str] = {}
    application_name: str = ""
    backend_pid: int = 0
    incarnation: int = 0
    """Of its node."""
    temporary: str = ""
    """The schema of its temporary tables, once it has some."""
    parameters: SessionParameters | None = None
    inbox: NotifyInbox = _SET_BY_SESSION
    locks: SessionLocks = _SET_BY_SESSION
    prepared: Callable[[], Iterable[tuple[str, str, int, list[int], bool]]] | None = None
    """Its prepared statements: name, text, time, types of the parameters, whether PREPARE made it."""
    cursors: Callable[[], Iterable[tuple[str, str, bool, bool, bool, int]]] = tuple
    """Its cursors and portals, as pg_cursors shows them."""
    running: RunningTransaction | None = None
    sessions: ClusterSessions = _SET_BY_SESSION
    survey: ClusterActivity = msgspec.field(default_factory=ClusterActivity)
    """What they did when it last asked."""
    last_values: dict[int, int] = {}
    """The last value of each sequence that was used, as pg_sequences last read them."""
    progress: IndexProgress | None = None
    """Of its CREATE INDEX CONCURRENTLY."""
    copying: CopyProgress | None = None
    role_id: int = ROOT_ROLE_ID
    """Of `user`, the current user, whose rights count."""
    session_role_id: int = ROOT_ROLE_ID
    row_security: bool = True
    """False: a statement that policies would restrict is refused."""
    rights_key: str = ""
    """These three, for the keys of what is planned."""
    identity: RoleSwitcher = _SET_BY_SESSION

    def authority(self, catalog: Catalog) -> AclChecker:
        """What the current user may."""
        return AclChecker(catalog, self.database_id, self.role_id)

    def usable(self, catalog: Catalog, schemas: tuple[str, ...]) -> tuple[str, ...]:
        """Without those in which the current user may not look for names."""
        if self.role_id == ROOT_ROLE_ID:
            return schemas
        may = self.authority(catalog)
        return tuple(
            name
            for name in schemas
            if name == self.temporary
            or not (one := catalog.schema(name, self.database_id))
            or may.has(one, USAGE)
        )

    def schemas_to_search(self, catalog: Catalog, given: str | None, position: int = 0) -> tuple[str, ...]:
        """For a name with that schema, or without one; 42501 for a schema that may not be used."""
        if given is None:
            return self.usable(catalog, self.search_path)
        found = self.usable(catalog, (self.temporary if given == "pg_temp" else given,))
        if not found and (schema := catalog.schema(given, self.database_id)):
            error = denied(schema)
            error.position = position
            raise error
        return found

    def path_to_keep(self, catalog: Catalog) -> tuple[str, ...]:
        """The search path for a kept text: no schema that is made or granted later changes what that means."""
        return tuple(
            one
            for one in self.usable(catalog, self.search_path)
            if one == "information_schema" or catalog.schema(one, self.database_id)
        )

    def search_along(self, path: tuple[str, ...]) -> None:
        """Set the path. Temporary tables are looked for where it says `pg_temp`, else first."""
        at = path.index("pg_temp") if "pg_temp" in path else 0
        self.search_path = (*path[:at], self.temporary, *path[at:]) if self.temporary else path


class VirtualColumn(msgspec.Struct, frozen=True):
    """A column of a virtual table."""

    name: str
    type_oid: int
    not_null: bool = False
    hidden: bool = False
    """Not in `*`, only by name (system columns); after the others."""


Rows = Callable[[Catalog, SessionInfo], Iterable[tuple[Any, ...]]]


INTERNAL: Final = "txndb_internal"
"""The schema that shows the cluster itself. Not public: the borders of ranges are values of rows."""
_SECRET: Final = words(
    """pg_authid pg_shadow pg_statistic pg_statistic_ext_data pg_user_mapping pg_largeobject pg_hba_file_rules
    pg_ident_file_mappings pg_file_settings pg_config pg_shmem_allocations pg_backend_memory_contexts"""
)


class VirtualTable(msgspec.Struct, frozen=True, eq=False):
    """A relation computed from the catalogue. `oid` as PostgreSQL's where clients know it."""

    name: str
    schema: str
    columns: tuple[VirtualColumn, ...]
    rows: Rows
    oid: int = 0
    of_cluster: bool = False
    """Its rows are made of `SessionInfo.survey`, for which all nodes are asked."""
    of_sequences: bool = False
    """Its rows show `SessionInfo.last_values`, for which the counters are read."""
    fetch: Callable[[Catalog], Awaitable[list[tuple[Any, ...]]]] | None = None
    """In place of `rows`, where these have to be waited for."""

    @property
    def is_public(self) -> bool:
        """Whether others than superusers may read it: none of txndb's own is."""
        return (
            self.schema in ("pg_catalog", "information_schema")
            and self.name not in _SECRET
            and self.schema != INTERNAL
        )


class CatalogContext(msgspec.Struct, eq=False):
    """What a function that needs the catalogue gets as its first argument."""

    catalog: Catalog
    info: SessionInfo
    sequences: SequenceAccess = _SET_BY_SESSION
    virtual: VirtualSchemas = msgspec.field(default_factory=lambda: VirtualSchemas())

    def must_have(self, found: Owned, any_of: str) -> None:
        """A right that is asked for with every row: it is decided once for a catalogue."""
        if self.info.role_id == ROOT_ROLE_ID:
            return
        key = ("right", self.info.role_id, self.info.database_id, found.id, any_of)
        kept: Any = self.catalog.derived.get(key)
        if kept is None:
            noted: set[LookupKey] = set()
            allowed = self.info.authority(self.catalog.tracking(noted)).has(found, any_of)
            kept = self.catalog.derived[key] = allowed, noted
        self.catalog.note(kept[1])
        if not kept[0]:
            raise denied(found)


_OF_SESSION: Final = words(
    """current_database current_setting set_config version pg_backend_pid pg_notify pg_trigger_depth txid_current
    pg_current_xact_id pg_is_in_recovery follower_read_timestamp"""
)


def session_of(env: EvalContext) -> CatalogContext:
    """Return the catalog context of the session that `env` belongs to."""
    return cast(CatalogContext, env.session)


class CatalogFunction(msgspec.Struct, frozen=True, eq=False):
    """A scalar function over the catalogue, e.g. pg_get_userbyid(oid): `fn(context, *args)`.

    `arg_oids` are exact (arguments are coerced to them); several of one name are overloads by number of arguments.
    A strict function is not called with a NULL argument. With `columns` it returns a set: `fn` gives a list of tuples.
    With `with_env` it gets the whole evaluation context instead of its session.
    """

    name: str
    arg_oids: tuple[int, ...]
    result_oid: int
    fn: Callable[..., Any]
    strict: bool = True
    columns: tuple[VirtualColumn, ...] = ()
    with_env: bool = False
    volatile: bool = False
    """Each call counts, and may have to wait."""

    @property
    def reads_catalog(self) -> bool:
        """Whether a call may look anything up outside the read set, and so needs the newest catalog (rule D10)."""
        return not self.volatile and self.name not in _OF_SESSION


def untracked(fn: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `fn(env, *args)`, which never waits, so that its catalog look-ups stay out of the read set (rule D10)."""

    def call(env: Any, *args: Any) -> Any:
        session = env.session
        tracked, session.catalog = session.catalog, session.catalog.tracking(None)
        try:
            return fn(env, *args)
        finally:
            session.catalog = tracked

    return call


class NameSource(Protocol):
    """Names of what is not in the stored catalogue: functions, and how relations are qualified."""

    def oid_of(self, kind: str, name: str) -> int:
        """The oid of a regproc or regprocedure."""

    def name_of(self, context: CatalogContext, kind: str, oid: int) -> str | None:
        """The name of a regclass, regproc or regprocedure; None when there is none."""


class VirtualSchemas:
    """The registry of virtual tables and catalogue functions: filled when a node is composed, constant afterwards."""

    def __init__(
        self, tables: Sequence[VirtualTable] = (), functions: Sequence[CatalogFunction] = ()
    ) -> None:
        self._tables: dict[tuple[str, str], VirtualTable] = {}
        self._functions: dict[tuple[str, int], CatalogFunction] = {}
        self.names: NameSource | None = None
        for table in tables:
            self.register(table)
        for function in functions:
            self.register_function(function)

    def register_function(self, function: CatalogFunction) -> None:
        """Add one function."""
        self._functions[function.name, len(function.arg_oids)] = function

    def find_function(self, name: str, arg_count: int) -> CatalogFunction | None:
        """The catalogue function of that name and number of arguments."""
        return self._functions.get((name, arg_count))

    def register(self, table: VirtualTable) -> None:
        """Add one table."""
        self._tables[table.schema, table.name] = table

    def find(self, schema: str, name: str) -> VirtualTable | None:
        """The virtual table of that schema and name."""
        return self._tables.get((schema, name))

    def tables(self) -> list[VirtualTable]:
        """Those that the catalogue lists, in order of registration."""
        return [table for table in self._tables.values() if table.schema != INTERNAL]
