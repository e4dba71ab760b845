"""pg_depend and pg_rewrite: what has to exist before what. pg_dump orders a dump by them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from txndb.sql.catalog.descriptors import (
    ArgumentDesc,
    ColumnDesc,
    Descriptor,
    FunctionDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.mentions import SELECT, Namespace
from txndb.sql.parse import ast, parse_one
from txndb.sql.parse.walk import nodes_in
from txndb.sql.system.objects import (
    PG_ATTRDEF,
    PG_CLASS,
    PG_CONSTRAINT,
    check_oid,
    default_oid,
    default_text,
    depends,
    parts_of_tables,
)
from txndb.sql.system.relations import Row, View
from txndb.sql.system.roles import PG_POLICY
from txndb.sql.system.statistics import PG_STATISTIC_EXT
from txndb.sql.system.viewtext import namespace_of
from txndb.sql.types.core import USER_TYPES, type_owner

PG_TYPE, PG_PROC, PG_NAMESPACE, PG_REWRITE = 1247, 1255, 2615, 2618
_SELECT_EVENT: Final = "1"

Address = tuple[int, int]
"""The catalogue that an object is in, and its oid."""


def _address(found: Descriptor) -> Address:
    if isinstance(found, TypeDesc):
        return PG_TYPE, found.oid
    return PG_PROC if isinstance(found, FunctionDesc) else PG_CLASS, found.id


def _views(view: View) -> list[TableDesc | ViewDesc]:
    here = view.info.database_id
    return [*view.catalog.views(here), *(table for table in view.catalog.tables(here) if table.query)]


def pg_rewrite(view: View) -> Iterator[Row]:
    """The rule that each view is in PostgreSQL; it has the view's oid."""
    for found in _views(view):
        yield {
            "oid": found.id,
            "rulename": "_RETURN",
            "ev_class": found.id,
            "ev_type": _SELECT_EVENT,
            "ev_enabled": "O",
            "is_instead": True,
            "ev_qual": "<>",
            "ev_action": found.query,
        }


def pg_depend(view: View) -> Iterator[Row]:
    """All dependencies."""
    catalog, here = view.catalog, view.info.database_id
    yield from parts_of_tables(view)
    for type_ in catalog.types(here):
        yield depends((PG_TYPE, type_.oid + 1), (PG_TYPE, type_.oid, 0), "i")
    for held in (*catalog.relations(here), *catalog.types(here), *catalog.functions(here)):
        yield depends(_address(held), (PG_NAMESPACE, held.schema_id, 0), "n")
    for found in _views(view):
        yield from _of_view(view, found)
    for address, needed in (*_needs_of_tables(view), *_needs_of_others(view)):
        for other in dict.fromkeys(map(_address, needed)):
            if other != address:
                yield depends(address, (*other, 0), "n")


def _of_view(view: View, found: TableDesc | ViewDesc) -> Iterator[Row]:
    rule = (PG_REWRITE, found.id)
    yield depends(rule, (PG_CLASS, found.id, 0), "i")
    grouped = _grouped_by(found.query)
    for used in {one.id: one for one in namespace_of(view.catalog, found).objects_in(found.query)}.values():
        yield depends(rule, (*_address(used), 0), "n")
        # Grouping by a primary key allows the other columns only once that key is there.
        if isinstance(used, TableDesc) and all(
            used.column_at(p).name in grouped for p in used.primary.columns
        ):
            yield depends(rule, (PG_CONSTRAINT, used.primary.id, 0), "n")


def _grouped_by(query: str) -> set[str]:
    """The names of the columns that any GROUP BY of it has, also by number or alias."""
    keys: list[ast.Expr] = []
    for node in nodes_in(parse_one(query)):
        if isinstance(node, ast.Select):
            keys += node.group_by
            for number, target in enumerate(node.targets, 1):
                if {ast.Literal("integer", number), ast.ColumnRef((target.alias or "",))} & set(
                    node.group_by
                ):
                    keys.append(target.expr)
    return {key.parts[-1] for key in keys if isinstance(key, ast.ColumnRef)}


def _named_in(view: View, *expressions: str | None) -> list[Descriptor]:
    names = Namespace(view.catalog, view.info.database_id)
    return [found for text in expressions if text for found in names.objects_in(SELECT + text)]


def _types_of(view: View, typed: Iterable[ColumnDesc | ArgumentDesc]) -> list[Descriptor]:
    ids = [
        one.domain_id or type_owner(one.type_oid)
        for one in typed
        if one.domain_id or one.type_oid >= USER_TYPES
    ]
    return list(filter(None, map(view.catalog.by_id, ids)))


def _needs_of_tables(view: View) -> Iterator[tuple[Address, list[Descriptor]]]:
    for table in view.catalog.tables(view.info.database_id):
        yield _address(table), _types_of(view, table.columns)
        yield _address(table), _named_in(view, *(part.expression for part in table.partition_key))
        for policy in table.policies:
            yield (PG_POLICY, policy.id), [table, *_named_in(view, policy.using, policy.check)]
        for one in table.statistics:
            yield (PG_STATISTIC_EXT, one.id), [table, *_named_in(view, one.expression)]
        for column in table.columns:
            if not column.hidden and not column.identity:
                yield (
                    (PG_ATTRDEF, default_oid(table.id, column.position)),
                    _named_in(view, default_text(view, column)),
                )
        for place, check in enumerate(table.checks):
            yield (PG_CONSTRAINT, check_oid(table, place)), _named_in(view, check.expression)
        for index in table.indexes:
            held = [table.column_at(position) for position in (*index.columns, index.where) if position >= 0]
            yield (
                (PG_CLASS, index.id),
                _named_in(view, *(column.generated for column in held if column.hidden)),
            )


def _needs_of_others(view: View) -> Iterator[tuple[Address, list[Descriptor]]]:
    catalog, here = view.catalog, view.info.database_id
    for found in catalog.views(here):
        yield _address(found), _types_of(view, found.columns)
    for type_ in catalog.types(here):
        below = ArgumentDesc("", type_.base_oid, type_.domain_id)
        named = _named_in(view, type_.default, *(check.expression for check in type_.checks))
        yield _address(type_), [*_types_of(view, (below, *type_.columns)), *named]
    for function in catalog.functions(here):
        named = _named_in(view, *(argument.default for argument in function.arguments))
        used = [one for one in map(catalog.by_id, function.uses) if one is not None]
        yield _address(function), [*_types_of(view, (*function.arguments, function.result)), *named, *used]
