"""The databases or tables that a BACKUP or RESTORE names."""

from __future__ import annotations

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.sql.backup.archive import BackupTarget, Manifest, decode_page
from txndb.sql.catalog.descriptors import DatabaseDesc, TableDesc, decode_descriptor
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import BACKED_UP, is_descriptor_key, load_catalog
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.storage.history import Period
from txndb.txn.api import KV


class TargetName(msgspec.Struct, frozen=True):
    """A qualified name, and its position in the statement."""

    parts: tuple[str, ...]
    position: int

    def __str__(self) -> str:
        return ".".join(self.parts)


class TargetNames(msgspec.Struct, frozen=True):
    """The unresolved names in a BACKUP or RESTORE statement, with the session's database and search path for resolving
    them. `kind` is CLUSTER, DATABASE or TABLE.
    """

    kind: ObjectKind
    names: tuple[TargetName, ...]
    database: str
    search_path: tuple[str, ...]

    @property
    def text(self) -> str:
        return f"{self.kind} {', '.join(sorted(map(str, self.names)))}".strip()

    def find_table(self, catalog: Catalog, name: TargetName, database: str = "") -> TableDesc | None:
        """Look up a table by [[database.]schema.]table. `database` replaces the session's."""
        found = catalog.database(name.parts[0] if len(name.parts) > 2 else database or self.database)
        path = [one for one in self.search_path if not one.startswith("pg_temp")]
        for schema_name in name.parts[-2:-1] or path:
            schema = found and catalog.schema(schema_name, found.id)
            if found and schema and (table := catalog.table(found.id, name.parts[-1], schema.id)):
                return table
        return None

    def resolve(self, catalog: Catalog, base: BackupTarget | None) -> BackupTarget:
        """Resolve the names to the ids of the objects to back up.

        For an incremental backup, `base` is the previous backup's target. Its objects stay included, and a name that no
        longer exists is not an error.
        """
        before = base or BackupTarget()
        databases = set(before.databases)
        tables = set(before.tables)
        for name in self.names:
            if self.kind == ObjectKind.DATABASE and (database := catalog.database(str(name))):
                databases.add(database.id)
            elif self.kind == ObjectKind.TABLE and (table := self.find_table(catalog, name)):
                databases.add(table.database_id)
                tables.update(one.id for one in hierarchy_of(catalog, table))
            elif base is None:
                code = (
                    SqlState.INVALID_CATALOG_NAME
                    if self.kind == ObjectKind.DATABASE
                    else SqlState.UNDEFINED_TABLE
                )
                raise sql_error(code, f'{self.kind.lower()} "{name}" does not exist', position=name.position)
        return BackupTarget(self.text, tuple(sorted(databases)), tuple(sorted(tables)))

    async def resolve_since(self, kv: KV, base: Manifest, at: Timestamp) -> BackupTarget:
        """Return the target of the backup `base`, plus every object that had one of the names at some time between
        `base` and `at`.

        This covers, for example, a table that was created and dropped again between two backups.
        """
        target = base.target
        if not self.names:
            return target
        names = {name.parts[-1] for name in self.names}
        moments = set()
        async for page in kv.snapshot(at).history(*BACKED_UP, Period(base.at, whole=False)):
            for key, written_at, value in decode_page(page):
                descriptor = decode_descriptor(value) if value and is_descriptor_key(key) else None
                if isinstance(descriptor, TableDesc | DatabaseDesc) and descriptor.name in names:
                    moments.add((written_at, descriptor.id))
        for written_at, object_id in sorted(moments):
            if object_id not in (*target.tables, *target.databases):
                catalog = await load_catalog(kv.snapshot(Timestamp(written_at)), 0)
                target = self.resolve(catalog, target)
        return target
