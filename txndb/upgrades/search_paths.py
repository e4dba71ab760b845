"""Finds the `search_path` with which the correction job must run a table's routines.

The text of a routine resolves its names by the path of the session that calls it, and nothing records the paths of a
table's writers. With another one, the job would fill an index with the results of other routines. It therefore tries
the likely paths, and takes the first that reproduces the entries which the index has.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    Descriptor,
    FunctionDesc,
    IndexDesc,
    RoleDesc,
    TableDesc,
)
from txndb.sql.catalog.routine_calls import RoutineCalls
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.inspection.inspector import inspecting
from txndb.sql.session.configuration.settings import Settings
from txndb.sql.session.context import SessionContext
from txndb.sql.types.text.strings import quote_ident
from txndb.upgrades.outdated import Kind, Outdated, index_columns


class SearchPaths:
    """The paths for one correction."""

    def __init__(self, context: SessionContext) -> None:
        self._context = context
        self._default = Settings(context.services.settings).get("search_path")
        self._verified: dict[tuple[int, str], str] = {}

    def likely(self, catalog: Catalog, table: TableDesc, used_ids: Iterable[int]) -> list[str]:
        """Return the paths that the writers of a table may have, with the likeliest first.

        They consist of its owner's path at login, and the schemas of the table and of the routines among `used_ids`.
        The path of another role is never tried, because that role could then run its own code as the owner.
        """
        routines = [one for one in map(catalog.by_id, sorted(used_ids)) if isinstance(one, FunctionDesc)]
        schema_ids = dict.fromkeys([table.schema_id, *(routine.schema_id for routine in routines)])
        nearby = ", ".join(quote_ident(catalog.descriptors[one].name) for one in schema_ids)
        database = catalog.descriptors[table.database_id]
        assert isinstance(database, DatabaseDesc)
        owner = catalog.role_or_database(table.owner_id)
        of_database, of_both = (
            [one for one in database.settings if one.role_id == role_id] for role_id in (0, table.owner_id)
        )
        stored = (*of_database, *(owner.settings if isinstance(owner, RoleDesc) else ()), *of_both)
        at_login = {one.name: one.value for one in stored}.get("search_path", self._default)
        paths = [(at_login, nearby), (nearby, at_login)]
        return list(dict.fromkeys(", ".join(filter(None, parts)) for parts in paths))

    def of_index(self, catalog: Catalog, table: TableDesc, index: IndexDesc) -> str:
        verified = self._verified.get((table.id, index.name))
        return verified or self.likely(catalog, table, _used_ids(table, index))[0]

    async def verify(self, outdated: Outdated) -> None:
        """Find the path of each index that a correction rebuilds, or raise 55000. No writer waits for this."""
        async with inspecting(self._context, None) as inspector:
            catalog = inspector.catalog.tracking(None)
            if len(catalog.schemas(outdated.database_id)) < 2:
                return
            for table, index in _indexes_to_verify(catalog, outdated):
                for path in self.likely(catalog, table, _used_ids(table, index)):
                    self._context.settings.set("search_path", path)
                    self._context.apply_settings()
                    count_before = inspector.problems.total
                    await inspector.inspect(table, index)
                    if inspector.problems.total == count_before:
                        self._verified[table.id, index.name] = path
                        break
                else:
                    raise sql_error(
                        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                        f'no known search_path reproduces the entries of index "{index.name}"; give its routines '
                        f'their path with ALTER FUNCTION ... SET search_path, and inspect table "{table.name}"',
                    )


def _used_ids(table: TableDesc, index: IndexDesc) -> set[int]:
    definitions = (column.generated for column in index_columns(table, index))
    return {one for definition in definitions if definition is not None for one in definition.used_ids}


def _indexes_to_verify(catalog: Catalog, outdated: Outdated) -> list[tuple[TableDesc, IndexDesc]]:
    """Return the indexes that a correction rebuilds, and whose routines may depend on the path."""
    calls = RoutineCalls(catalog, outdated.database_id)
    found = []
    for table in catalog.tables(outdated.database_id):
        for index in () if table.strategy or catalog.is_temporary(table) else table.indexes:
            called_ids = calls.reached_from(_used_ids(table, index))
            if outdated.kind is Kind.INDEX:
                is_rebuilt = (table.id, index.name) == (outdated.object_id, outdated.name)
            else:
                is_rebuilt = outdated.object_id in called_ids
            if is_rebuilt and any(_follows_path(catalog.descriptors[one]) for one in called_ids):
                found.append((table, index))
    return found


def _follows_path(routine: Descriptor) -> bool:
    assert isinstance(routine, FunctionDesc)
    return routine.sql_body is None and "search_path" not in dict(routine.settings)
