"""Finds the table columns that a view's columns come from, which tools read in pg_rewrite.ev_action."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from txndb.sql.binder.definitions.restorer import Restorer
from txndb.sql.catalog.dependencies import edges_of
from txndb.sql.catalog.descriptors import TableDesc, ViewDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse import ast

Origin = tuple[int, int]
"""A relation's oid and an attribute number."""
Columns = list[tuple[str, Origin]]
_COMPUTED: Final = (0, 0)


def rule_action(catalog: Catalog, view: TableDesc | ViewDesc) -> str:
    """Return a query tree in PostgreSQL's notation that has only a range table and a target list.

    The range table lists all relations that the view reads, and the target list gives each column's origin.
    """
    assert view.query is not None
    columns = _of_query(catalog, Restorer(catalog, None).syntax(view.query), {}) if view.query.tree else []
    entries = " ".join(
        f"{{TARGETENTRY :resno {number} :resorigtbl {oid} :resorigcol {attnum} :resjunk false}}"
        for number, (_, (oid, attnum)) in enumerate(columns, 1)
    )
    used_ids = sorted({target.object_id for source, target, _ in edges_of(view) if source.part == "rule"})
    relations = " ".join(
        f"{{RANGETBLENTRY :rtekind 0 :relid {oid}}}"
        for oid in used_ids
        if isinstance(catalog.descriptors.get(oid), TableDesc | ViewDesc)
    )
    range_table = f"({relations})" if relations else "<>"
    return f"({{QUERY :commandType 1 :rtable {range_table} :targetList ({entries})}})"


def _of_query(catalog: Catalog, query: ast.QueryBody, ctes: Mapping[str, Columns]) -> Columns:
    """Return the output columns, or none for VALUES and set operations, whose columns have no origin."""
    if isinstance(query, ast.Query):
        visible = dict(ctes)
        for cte in query.with_:
            if isinstance(cte.query, ast.Query):
                visible[cte.name] = _renamed(_of_query(catalog, cte.query, visible), cte.columns)
        return _of_query(catalog, query.body, visible)
    if not isinstance(query, ast.Select):
        return []
    origins: dict[tuple[str, ...], list[Origin]] = {}
    for item in query.from_:
        for alias, columns in _of_from_item(catalog, item, ctes):
            for name, origin in columns:
                origins.setdefault((alias, name), []).append(origin)
    result = []
    for target in query.targets:
        candidates = origins.get(target.expr.parts, []) if isinstance(target.expr, ast.ColumnRef) else []
        result.append((target.alias or "", candidates[0] if len(candidates) == 1 else _COMPUTED))
    return result


def _of_from_item(
    catalog: Catalog, item: ast.FromItem, ctes: Mapping[str, Columns]
) -> Iterator[tuple[str, Columns]]:
    match item:
        case ast.Join():
            yield from _of_from_item(catalog, item.left, ctes)
            yield from _of_from_item(catalog, item.right, ctes)
        case ast.SubqueryRef(alias=ast.Alias() as alias):
            yield alias.name, _renamed(_of_query(catalog, item.query, ctes), alias.columns)
        case ast.TableRef(name=name):
            relation = catalog.by_id(name.oid)
            columns = [] if name.oid or name.schema else ctes.get(name.name, [])
            if isinstance(relation, TableDesc | ViewDesc):
                shown = (column for column in relation.columns if not column.hidden)
                columns = [(column.name, (relation.id, column.position + 1)) for column in shown]
            alias = item.alias or ast.Alias(name.name)
            yield alias.name, _renamed(columns, alias.columns)


def _renamed(columns: Columns, names: tuple[str, ...]) -> Columns:
    return [(name, origin) for name, (_, origin) in zip(names, columns, strict=False)] + columns[len(names) :]
