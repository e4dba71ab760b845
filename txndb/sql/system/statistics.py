"""pg_statistic_ext, and the functions that describe its rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from txndb.sql.binder.printing import SqlRestorer
from txndb.sql.catalog.descriptors import StatisticsDesc, TableDesc
from txndb.sql.catalog.inheritance import table_of, visible_columns
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.catalog.visibility import printed_name
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse_element
from txndb.sql.system.lookup import find_row
from txndb.sql.system.relations import Row, View
from txndb.sql.system.sections import each
from txndb.sql.types.core import OID, TEXT
from txndb.sql.types.text.strings import quote_ident

_LETTERS: Final = {"ndistinct": "d", "dependencies": "f", "mcv": "m"}


@each(TableDesc)
def pg_statistic_ext(view: View, table: TableDesc) -> Iterator[Row]:
    for one in table.statistics:
        exprs = _listed(CatalogContext(view.catalog, view.info), table, one)
        keys = [
            visible_columns(table)[e.parts[-1]].position + 1 for e in exprs if isinstance(e, ast.ColumnRef)
        ]
        kinds = [_LETTERS[kind] for kind in one.kinds or _LETTERS if len(exprs) > 1]
        yield {
            "oid": one.id,
            "stxrelid": table.id,
            "stxname": one.name,
            "stxnamespace": table.schema_id,
            "stxowner": table.owner_id,
            "stxstattarget": None if one.target < 0 else one.target,
            "stxkeys": keys,
            "stxkind": kinds + ["e"] * (len(keys) < len(exprs)),
        }


def _listed(context: CatalogContext, table: TableDesc, one: StatisticsDesc) -> tuple[ast.Expr, ...]:
    return SqlRestorer(context, table).syntax(one.expression).items if one.expression.tree else ()


def _columns_text(context: CatalogContext, table: TableDesc, one: StatisticsDesc) -> str:
    return ", ".join(deparse_element(e, pretty=True) for e in _listed(context, table, one))


def statistics_definition(context: CatalogContext, table: TableDesc, one: StatisticsDesc) -> str:
    """Return the CREATE STATISTICS statement of a statistics object."""
    name = ".".join(map(quote_ident, (context.catalog.descriptors[table.schema_id].name, one.name)))
    kinds = f" ({', '.join(one.kinds)})" if one.kinds else ""
    source = printed_name(context, table)
    return f"CREATE STATISTICS {name}{kinds} ON {_columns_text(context, table, one)} FROM {source}"


def _by_oid(describe: Callable[..., str], context: CatalogContext, oid: int) -> str | None:
    if (row := find_row(context, "pg_statistic_ext", oid=oid)) is None:
        return None
    table = table_of(context.catalog, row["stxrelid"])
    return describe(context, table, next(one for one in table.statistics if one.id == oid))


def statistics_functions() -> Iterator[CatalogFunction]:
    yield CatalogFunction("pg_get_statisticsobjdef", (OID,), TEXT, partial(_by_oid, statistics_definition))
    yield CatalogFunction("pg_get_statisticsobjdef_columns", (OID,), TEXT, partial(_by_oid, _columns_text))
