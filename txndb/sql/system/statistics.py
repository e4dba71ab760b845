"""pg_statistic_ext, and the functions that describe its rows."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from txndb.sql.binder.printing import SqlRestorer
from txndb.sql.catalog.descriptors import StatisticsDesc, TableDesc
from txndb.sql.catalog.inheritance import visible_columns
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse_element
from txndb.sql.system.relations import Row, View
from txndb.sql.types.core import OID, TEXT
from txndb.sql.types.text.strings import quote_ident

_LETTERS: Final = {"ndistinct": "d", "dependencies": "f", "mcv": "m"}


def pg_statistic_ext(view: View) -> Iterator[Row]:
    for table in view.catalog.tables(view.info.database_id):
        for one in table.statistics:
            exprs = _listed(view.context, table, one)
            keys = [
                visible_columns(table)[e.parts[-1]].position + 1
                for e in exprs
                if isinstance(e, ast.ColumnRef)
            ]
            kinds = [_LETTERS[kind] for kind in one.kinds or _LETTERS if len(exprs) > 1]
            yield {
                "oid": one.id,
                "stxrelid": table.id,
                "stxname": one.name,
                "stxnamespace": table.schema_id,
                "stxowner": table.owner_id,
                "stxstattarget": None if one.target < 0 and view.postgres.has_catalog_of_18 else one.target,
                "stxkeys": keys,
                "stxkind": kinds + ["e"] * (len(keys) < len(exprs)),
            }


def _listed(context: CatalogContext, table: TableDesc, one: StatisticsDesc) -> tuple[ast.Expr, ...]:
    return SqlRestorer(context, table).syntax(one.expression).items if one.expression.tree else ()


def statistics_definition(whole: bool, context: CatalogContext, oid: int) -> str | None:
    catalog = context.catalog
    here = context.info.database_id
    for table in catalog.tables(here):
        for one in table.statistics:
            if one.id == oid:
                listed = ", ".join(deparse_element(e, pretty=True) for e in _listed(context, table, one))
                name = ".".join(map(quote_ident, (catalog.descriptors[table.schema_id].name, one.name)))
                kinds = f" ({', '.join(one.kinds)})" if one.kinds else ""
                source = qualified(catalog, table, context.info.search_path)
                return f"CREATE STATISTICS {name}{kinds} ON {listed} FROM {source}" if whole else listed
    return None


def statistics_functions() -> Iterator[CatalogFunction]:
    yield CatalogFunction("pg_get_statisticsobjdef", (OID,), TEXT, partial(statistics_definition, True))
    yield CatalogFunction(
        "pg_get_statisticsobjdef_columns", (OID,), TEXT, partial(statistics_definition, False)
    )
