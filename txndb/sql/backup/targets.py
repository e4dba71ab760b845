"""The databases or tables that a BACKUP or RESTORE names."""

from __future__ import annotations

import msgspec

from txndb.errors import sql_error
from txndb.sql.backup.archive import BackupTarget
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.snapshot import Catalog


class TargetName(msgspec.Struct, frozen=True):
    """A qualified name, and its position in the statement."""

    parts: tuple[str, ...]
    position: int

    def __str__(self) -> str:
        return ".".join(self.parts)


class TargetNames(msgspec.Struct, frozen=True):
    """The names, with the session's database and search path. `kind` is CLUSTER, DATABASE or TABLE."""

    kind: str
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
        """Return a backup's target. An incremental backup also covers the objects of its base, even if dropped."""
        before = base or BackupTarget()
        databases, tables = set(before.databases), set(before.tables)
        for name in self.names:
            if self.kind == "DATABASE" and (database := catalog.database(str(name))):
                databases.add(database.id)
            elif self.kind == "TABLE" and (table := self.find_table(catalog, name)):
                databases.add(table.database_id)
                tables.update(one.id for one in hierarchy_of(catalog, table))
            elif base is None:
                code = "3D000" if self.kind == "DATABASE" else "42P01"
                raise sql_error(code, f'{self.kind.lower()} "{name}" does not exist', position=name.position)
        return BackupTarget(self.text, tuple(sorted(databases)), tuple(sorted(tables)))
