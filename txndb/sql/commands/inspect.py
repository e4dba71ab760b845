"""INSPECT, and `bt_index_check`, which runs the same checks for one index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.acl.checker import denied
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.catalog.inheritance import storage_tables_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.lookup import find_table
from txndb.sql.inspection.inspector import Inspector, inspecting
from txndb.sql.inspection.problems import Problem
from txndb.sql.parse import ast
from txndb.sql.session.api import Result, text_columns
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.context import SessionContext
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session

INSPECT_COLUMNS: Final = text_columns(*Problem._fields)


async def inspect(
    session: Session, node: ast.Inspect, _source: Source, _params: Sequence[Datum], block: Block | None
) -> Result:
    """Run INSPECT, which returns a row for each problem."""
    if node.database not in (None, session.context.info.database):
        raise FeatureNotSupportedError("can only inspect the currently open database")
    async with inspecting(session.context, block) as inspector:
        for table in _tables(session, inspector, node):
            if not inspector.may_inspect(table):
                message = f'permission denied to inspect "{table.name}", skipping it'
                session.notice("WARNING", SqlState.WARNING, message)
                continue
            for index in table.indexes:
                if not index.valid:
                    session.notice(
                        "NOTICE", SqlState.SUCCESSFUL_COMPLETION, f'skipping invalid index "{index.name}"'
                    )
            await inspector.inspect(table)
    problems = inspector.problems
    if problems.total > len(problems.kept):
        message = f"found {problems.total} problems, of which {len(problems.kept)} are shown"
        session.notice("WARNING", SqlState.WARNING, message)
    return Result("INSPECT", INSPECT_COLUMNS, list(map(tuple, problems.kept)))


def _tables(session: Session, inspector: Inspector, node: ast.Inspect) -> list[TableDesc]:
    """Return the tables that store the rows of the named table, or of the database."""
    catalog = inspector.catalog
    if node.table is None:
        tables = catalog.tables(session.context.info.database_id)
    else:
        named = find_table(catalog, session.context.info, node.table)
        _require_access(inspector, named)
        tables = storage_tables_of(catalog, named)
    return [table for table in tables if not (table.strategy or inspector.is_of_another_session(table))]


def _require_access(inspector: Inspector, table: TableDesc) -> None:
    if not inspector.may_inspect(table):
        raise denied(table)
    if inspector.is_of_another_session(table):
        raise FeatureNotSupportedError("cannot access temporary tables of other sessions")


def check_index(context: SessionContext, index_id: int) -> None:
    """Raise XX002 for the first problem of an index."""
    wait(_check_index(context, index_id))


async def _check_index(context: SessionContext, index_id: int) -> None:
    async with inspecting(context, cast(Block | None, context.info.running)) as inspector:
        table, index = _find_index(inspector.catalog, context.info.database_id, index_id)
        _require_access(inspector, table)
        if table.strategy or not index.valid:
            detail = "Its partitions have the entries." if table.strategy else "Index is not valid."
            raise FeatureNotSupportedError(f'cannot check index "{index.name}"', detail=detail)
        await inspector.inspect(table, index)
    if inspector.problems.kept:
        first = inspector.problems.kept[0]
        raise sql_error(
            SqlState.INDEX_CORRUPTED,
            f'index "{index.name}" of table "{table.name}" is corrupt: {first.problem}',
            detail="" if first.key is None else f"The key is {first.key}.",
            hint=first.remedy,
        )


def _find_index(catalog: Catalog, database_id: int, index_id: int) -> tuple[TableDesc, IndexDesc]:
    found = catalog.index_by_id(index_id)
    if found is not None and found[0].database_id == database_id:
        return found
    other = catalog.by_id(index_id)
    if other is not None and getattr(other, "database_id", 0) == database_id:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{other.name}" is not an index')
    raise sql_error(SqlState.UNDEFINED_TABLE, f"index with OID {index_id} does not exist")
