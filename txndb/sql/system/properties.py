"""SQL functions that report what an index supports, and whether a relation is updatable.

Examples are pg_index_has_property and pg_relation_is_updatable.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from txndb.sql.binder.modify.targets import simple_source
from txndb.sql.binder.query.views import query_of_view
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, TableDesc, ViewDesc
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.parse.keywords import words
from txndb.sql.system.functions import find_index
from txndb.sql.types.context import DEFAULT_CONTEXT
from txndb.sql.types.core import BOOL, INT2, INT4, OID, REGCLASS, TEXT
from txndb.sql.types.index_methods import INDEX_METHODS, IndexMethod

_OF_METHODS: Final = words("can_order can_unique can_multi_col can_exclude can_include")
_OF_INDEXES: Final = words("clusterable index_scan bitmap_scan backward_scan")
_OF_COLUMNS: Final = words("distance_orderable returnable search_array search_nulls")
"""These three list the flags of `IndexMethod` by the function that reports them."""
_OF_ORDERS: Final = words("orderable asc desc nulls_first nulls_last")
_EVENT_BITS: Final = {"UPDATE": 4, "INSERT": 8, "DELETE": 16}


def _has(method: IndexMethod, name: str, known: frozenset[str]) -> bool | None:
    return getattr(method, name.lower()) if name.lower() in known else None


def _of_method(context: CatalogContext, oid: int, name: str) -> bool | None:
    method = next((method for method in INDEX_METHODS.values() if method.oid == oid), None)
    return None if method is None else _has(method, name, _OF_METHODS)


def _of_index(context: CatalogContext, oid: int, name: str) -> bool | None:
    found = find_index(context, oid)
    return None if found is None else _has(found[1].access_method, name, _OF_INDEXES)


def _of_column(context: CatalogContext, oid: int, number: int, name: str) -> bool | None:
    found = find_index(context, oid)
    name = name.lower()
    at = number - 1
    if found is None or not 0 <= at < len(found[1].columns + found[1].include):
        return None
    index = found[1]
    if at >= len(index.columns):  # a column of INCLUDE
        return {"returnable": True, "orderable": False, "distance_orderable": False}.get(name)
    if name not in _OF_ORDERS:
        return _has(index.access_method, name, _OF_COLUMNS)
    if name == "orderable" or not index.access_method.can_order:
        return index.access_method.can_order
    down = index.descending[at]
    nulls_first = down != (at in index.reversed_nulls)
    return {"asc": not down, "desc": down, "nulls_first": nulls_first, "nulls_last": not nulls_first}[name]


def _accepted_events(
    context: CatalogContext, oid: int, with_triggers: bool, column: int | None = None
) -> int:
    """Implement pg_relation_is_updatable: return a bit mask of the statements (`_EVENT_BITS`) that a relation accepts.

    With `column`, the answer is for that column alone. `with_triggers` also counts a view's INSTEAD OF triggers.
    """
    found = by_oid(context, oid)
    if not isinstance(found, ViewDesc):
        return sum(_EVENT_BITS.values()) * (isinstance(found, TableDesc) and not found.query)
    events = {e for one in found.triggers if with_triggers and one.timing == "INSTEAD" for e in one.events}
    if found.writable and (column is None or column - 1 in found.writable):
        events |= _EVENT_BITS.keys()
    elif _accepted_events(context, _source_id(context, found), with_triggers) & _EVENT_BITS["DELETE"]:
        events.add("DELETE")  # DELETE works even if the view has no updatable column.
    return sum(_EVENT_BITS[event] for event in events)


def _source_id(context: CatalogContext, view: ViewDesc) -> int:
    """Return the id of the table or view that a simple (automatically updatable) view selects from, or else 0."""
    st = BindContext(
        context.catalog, replace(context.info, role_id=ROOT_ROLE_ID), context.virtual, [], DEFAULT_CONTEXT
    )
    source = simple_source(st, query_of_view(st, view))
    return getattr(source and st.find_relation(source.name), "id", 0)


def _is_column_updatable(context: CatalogContext, oid: int, number: int, with_triggers: bool) -> bool:
    needed = _EVENT_BITS["UPDATE"] | _EVENT_BITS["DELETE"]
    return number > 0 and _accepted_events(context, oid, with_triggers, number) & needed == needed


def property_functions() -> Iterator[CatalogFunction]:
    f = CatalogFunction
    yield f("pg_indexam_has_property", (OID, TEXT), BOOL, _of_method)
    yield f("pg_index_has_property", (REGCLASS, TEXT), BOOL, _of_index)
    yield f("pg_index_column_has_property", (REGCLASS, INT4, TEXT), BOOL, _of_column)
    yield f("pg_relation_is_updatable", (REGCLASS, BOOL), INT4, _accepted_events)
    yield f("pg_column_is_updatable", (REGCLASS, INT2, BOOL), BOOL, _is_column_updatable)
