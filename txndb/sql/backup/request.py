"""Turns the names and options of a RESTORE into a `Selection`, whether it reads a backup or the cluster's history."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import BackupTarget
from txndb.sql.backup.selection import Selection
from txndb.sql.backup.system_rows import copied_tables
from txndb.sql.backup.targets import TargetNames
from txndb.sql.catalog.descriptors import DatabaseDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types.representations import NAME_BYTES_MAX


class RestoreRequest(NamedTuple):
    """What a statement asks to restore, and where to."""

    target: TargetNames
    new_db_name: str
    new_table_name: str
    into_db: str
    skip_missing_foreign_keys: bool
    skip_failed_indexes: bool = False

    def select(
        self, selection: Selection, held: BackupTarget | None, except_ids: Collection[int] = ()
    ) -> None:
        """Fill `selection`. `held` is what the backup holds, or None if the source is the history."""
        selection.skips_failed_indexes = self.skip_failed_indexes
        self._check_new_name("new_db_name", self.new_db_name)
        self._check_new_name("new_table_name", self.new_table_name)
        if self.target.kind == "TABLE" or (self.target.kind == "CLUSTER" and held and held.tables):
            self._select_tables(selection, self.tables(selection.source, held), except_ids)
        else:
            self._select_databases(selection, held)
        selection.add_named_roles()

    def _check_new_name(self, option: str, name: str) -> None:
        if name and (len(self.target.names) > 1 or len(name.encode()) > NAME_BYTES_MAX):
            raise sql_error(
                SqlState.SYNTAX_ERROR,
                f"{option} must name a single {self.target.kind.lower()}, in at most {NAME_BYTES_MAX} bytes",
            )

    def _select_databases(self, selection: Selection, held: BackupTarget | None) -> None:
        source = selection.source
        if not self.target.names and held and not held.databases:
            selection.add_shared_objects()
        for name in list(map(str, self.target.names)) or [one.name for one in source.databases()]:
            database = source.database(name)
            if database is None or (held and held.tables):
                problem = f"is not in the backup of {held.text}" if held else "did not exist at that time"
                raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{name}" {problem}')
            selection.add_database(database, self.new_db_name or name)

    def tables(self, source: Catalog, held: BackupTarget | None) -> list[TableDesc]:
        """Return the requested tables, each followed by its partitions and children."""
        if held and not self.target.names:
            named = [one for one in map(source.by_id, held.tables) if isinstance(one, TableDesc)]
        else:
            named = self._named_tables(source, held)
        return list({member.id: member for table in named for member in hierarchy_of(source, table)}.values())

    def _named_tables(self, source: Catalog, held: BackupTarget | None) -> list[TableDesc]:
        databases = source.databases()
        tables = []
        copied = copied_tables(held or BackupTarget(), source.descriptors.values())
        for name in self.target.names:
            table = self.target.find_table(source, name, databases[0].name if len(databases) == 1 else "")
            if table is None or table.id not in copied:
                problem = "is not in the backup" if held else "did not exist at that time, or was temporary"
                raise sql_error(SqlState.UNDEFINED_TABLE, f'table "{name}" {problem}', position=name.position)
            tables.append(table)
        return tables

    def _select_tables(
        self, selection: Selection, tables: list[TableDesc], except_ids: Collection[int]
    ) -> None:
        if len({table.database_id for table in tables}) != 1:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                "RESTORE needs tables that are in the backup, all of one database",
            )
        database = selection.source.by_id(tables[0].database_id)
        assert isinstance(database, DatabaseDesc)
        name = self.into_db or (selection.survivor(database) or database).name
        into = selection.here.database(name)
        if into is None:
            hint = "Create it, or name another: WITH into_db = '…'."
            raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{name}" does not exist', hint=hint)
        if wanted := [table for table in tables if table.id not in except_ids]:
            selection.add_tables(
                wanted, into, new_name=self.new_table_name, skip_foreign_keys=self.skip_missing_foreign_keys
            )
