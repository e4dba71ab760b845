"""What a DDL statement works with, and what it did.

DDL runs inside an ordinary read-write transaction (rules D2, D7, D8). It gives the changed catalogue, which the rest of
its transaction uses at once; others see it after COMMIT, when the leases on the old version were revoked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

import msgspec

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.lists import Owned, new_acl
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, DatabaseDesc, Descriptor, IndexDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import garbage_key, write_changes
from txndb.sql.catalog.virtual import SessionInfo, VirtualSchemas
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.types.core import SqlType
from txndb.txn.api import KV, Txn
from txndb.versions import Since

T = TypeVar("T", bound=Owned)


class DdlContext:
    """What a DDL statement works with: its transaction, and the catalogue as it changes."""

    def __init__(
        self, kv: KV, txn: Txn, x: ExecContext, info: SessionInfo, virtual: VirtualSchemas, env: Any
    ) -> None:
        self.kv = kv
        self.txn = txn
        self.x = x
        self.info = info
        self.virtual = virtual
        self.env = env
        self.catalog: Catalog = x.catalog
        self.changed = False
        self.variables: Any = None
        """What the query of CREATE TABLE … AS may name in a function, with `param_types`."""
        self.param_types: Sequence[SqlType | None] = ()
        self.notices: list[tuple[str, str, str]] = []
        self.cascaded: list[str] = []
        """What went with something else by CASCADE, for one NOTICE in the end."""
        self.garbage: list[tuple[int, int]] = []
        self.unbuilt: list[tuple[int, int]] = []
        """Tables and their indexes that are to be filled after the commit."""

    @property
    def authority(self) -> AclChecker:
        """What the current user may, by the catalogue as it is by now."""
        return self.info.authority(self.catalog)

    @property
    def database(self) -> DatabaseDesc:
        found = self.catalog.by_id(self.info.database_id)
        if not isinstance(found, DatabaseDesc):
            raise sql_error("3D000", f'database "{self.info.database}" does not exist')
        return found

    def owned(self, made: T, owner_id: int = 0) -> T:
        """A new object as the current user's, or that role's, with the rights that such a one begins with."""
        made = msgspec.structs.replace(made, owner_id=owner_id or self.info.role_id)
        if (
            self.catalog.role_or_database(made.owner_id) is None
        ):  # noted: the role is not dropped meanwhile (D9)
            raise sql_error("42704", f'role "{self.info.user}" does not exist')
        return msgspec.structs.replace(made, acl=new_acl(self.database, made))

    @contextmanager
    def maintaining(self, table: TableDesc) -> Iterator[None]:
        """Functions run as the table's owner; names mean what they mean to the current user."""
        shared, self.info = self.info, msgspec.structs.replace(self.info)
        try:
            with routines_of(self.env).nesting.maintaining(self.catalog, table.owner_id):
                yield
        finally:
            self.info = shared

    def inspecting(self, catalog: Catalog | None = None) -> BindContext:
        """For finding out what a kept text means, whoever asks."""
        info = msgspec.structs.replace(self.info, role_id=ROOT_ROLE_ID)
        made = BindContext(catalog or self.catalog, info, self.virtual, [], self.env)
        made.demands.with_policies = False
        return made

    def needs(self, what: str, position: int = 0, version: int = Since.SCHEMA_OBJECTS) -> None:
        """0A000 while some members run a program that does not know such objects: it would not see them, or not keep
        their rules."""
        if self.kv.version_in_use < version:
            raise FeatureNotSupportedError(
                f"{what} cannot be made before all members of the cluster run this release",
                hint="See txndb_cluster_version in /metrics.",
                position=position,
            )

    def must_have_settled(self, table: TableDesc, what: str) -> None:
        """55006 while a deferred constraint has still to look at the table's rows."""
        if self.x.deferred.concerns(table.id):
            raise sql_error("55006", f'cannot {what} "{table.name}" because it has pending trigger events')

    def statement(self, catalog: Catalog | None = None) -> BindContext:
        """For binding expressions."""
        made = BindContext(catalog or self.catalog, self.info, self.virtual, list(self.param_types), self.env)
        made.variables = self.variables
        return made

    def apply(self, put: Sequence[Descriptor], dropped: Sequence[int] = ()) -> None:
        """Change descriptors: in the transaction and in the catalogue it goes on with.

        3D000 if another session dropped this one's database: what is created there would be nobody's.
        """
        if self.catalog.by_id(self.info.database_id) is None:
            raise sql_error("3D000", f'database "{self.info.database}" does not exist')
        write_changes(self.txn, put, dropped)
        self.catalog = self.catalog.with_changes(put, dropped)
        self.catalog.name_types(self.x.catalog)
        self.changed = True

    def discard(self, table: TableDesc, index: IndexDesc) -> None:
        """The index's data has no descriptor any more."""
        self.txn.put(garbage_key(table.id, index.id), b"\x01")
        self.garbage.append((table.id, index.id))

    def note(self, message: str, code: str = "00000") -> None:
        """A NOTICE."""
        self.notices.append(("NOTICE", code, message))

    def warn(self, message: str, code: str = "01000") -> None:
        """A WARNING."""
        self.notices.append(("WARNING", code, message))


class Outcome(msgspec.Struct):
    """What a DDL statement did. `catalog` None: nothing changed."""

    tag: str
    catalog: Catalog | None
    notices: list[tuple[str, str, str]]
    garbage: list[tuple[int, int]]
    unbuilt: list[tuple[int, int]]
