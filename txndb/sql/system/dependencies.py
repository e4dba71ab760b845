"""pg_depend and pg_rewrite, which show the dependencies by which pg_dump orders a dump."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, cast

from txndb.sql.catalog.dependencies import Address, edges_of
from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    ColumnDesc,
    FunctionDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.functions.extensions import CLASS_EXTENSIONS, EXTENSIONS
from txndb.sql.functions.registry import OPERATORS
from txndb.sql.system.builtin import INVERTED_CLASSES, LANGUAGES, Builtins, operator_oid
from txndb.sql.system.extensions import PG_EXTENSION, extension_oid
from txndb.sql.system.objects import (
    PG_ATTRDEF,
    PG_CLASS,
    PG_CONSTRAINT,
    check_oid,
    default_oid,
    has_default,
)
from txndb.sql.system.relations import Row, View, handle
from txndb.sql.system.roles import PG_POLICY
from txndb.sql.system.statistics import PG_STATISTIC_EXT
from txndb.sql.types.core import DEFINITIONS

PG_TYPE, PG_PROC, PG_NAMESPACE, PG_REWRITE = 1247, 1255, 2615, 2618
PG_TRIGGER, PG_OPERATOR, PG_OPCLASS, PG_LANGUAGE = 2620, 2617, 2616, 2612
_CATALOGS: Final = {
    "rule": PG_REWRITE,
    "foreign key": PG_CONSTRAINT,
    "trigger": PG_TRIGGER,
    "policy": PG_POLICY,
    "statistics": PG_STATISTIC_EXT,
}
_SELECT_EVENT: Final = "1"


def _views(view: View) -> list[TableDesc | ViewDesc]:
    here = view.info.database_id
    return [*view.catalog.views(here), *(table for table in view.catalog.tables(here) if table.query)]


def pg_rewrite(view: View) -> Iterator[Row]:
    """List one rule per view, as PostgreSQL does. The rule has the view's oid."""
    for found in _views(view):
        yield {
            "oid": found.id,
            "rulename": "_RETURN",
            "ev_class": found.id,
            "ev_type": _SELECT_EVENT,
            "ev_enabled": "O",
            "is_instead": True,
            "ev_qual": "<>",
            "ev_action": handle("RULE", found.id, 0),
        }


def _located(catalog: Catalog, address: Address) -> tuple[int, int, int]:
    """Return the system catalog that has an object or a part, its oid there, and the number of a column."""
    found: Any = catalog.descriptors[address.object_id]
    match address.part:
        case "column" if isinstance(found, TypeDesc):  # pg_dump orders a composite type by the type itself
            return PG_TYPE, found.oid, 0
        case "column":
            return PG_CLASS, found.id, address.key + 1
        case "default":
            return PG_ATTRDEF, default_oid(found.id, address.key), 0
        case "check":
            return (
                PG_CONSTRAINT,
                check_oid(found, [check.name for check in found.checks].index(address.key)),
                0,
            )
        case "index":
            index = next(one for one in found.named_indexes if one.id == address.key)
            return PG_CONSTRAINT if index.constraint else PG_CLASS, index.id, 0
        case "key" if address.key is None:
            return PG_CONSTRAINT, found.primary.id, 0
        case "key":
            return PG_CLASS, (found.referenced_index(address.key) or found.primary).id, 0
        case "":
            if isinstance(found, TypeDesc):
                return PG_TYPE, found.oid, 0
            return PG_PROC if isinstance(found, FunctionDesc) else PG_CLASS, found.id, 0
    return _CATALOGS[address.part], address.key or found.id, 0


def _row(source: tuple[int, int, int], target: tuple[int, int, int], kind: str) -> Row:
    names = ("classid", "objid", "objsubid", "refclassid", "refobjid", "refobjsubid", "deptype")
    return dict(zip(names, (*source, *target, kind), strict=True))


def _members(builtins: Builtins) -> Iterator[tuple[str, int, int]]:
    """Yield the extension, the system catalog and the oid of each built-in object that can belong to an extension."""
    yield "plpgsql", PG_LANGUAGE, LANGUAGES["plpgsql"]
    yield from ((one.extension, PG_PROC, one.oid) for one in builtins.functions)
    yield from ((one.extension, PG_TYPE, one.oid) for one in DEFINITIONS.values())
    yield from (
        (one.extension, PG_OPERATOR, operator_oid(one)) for found in OPERATORS.values() for one in found
    )
    yield from (
        (extension, PG_OPCLASS, INVERTED_CLASSES[name][0]) for name, extension in CLASS_EXTENSIONS.items()
    )


def pg_depend(builtins: Builtins, view: View) -> Iterator[Row]:
    """List the edges of the dependency graph, and the internal dependencies that PostgreSQL has besides."""
    catalog, here = view.catalog, view.info.database_id
    installed = {}
    for extension in catalog.extensions(here):
        installed[EXTENSIONS[extension.name].id] = own = PG_EXTENSION, extension_oid(extension), 0
        if extension.schema_id != PG_CATALOG_OID:
            yield _row(own, (PG_NAMESPACE, extension.schema_id, 0), "n")
    for name, class_id, oid in _members(builtins):
        if name and EXTENSIONS[name].id in installed:
            yield _row((class_id, oid, 0), installed[EXTENSIONS[name].id], "e")
    for found in (*catalog.relations(here), *catalog.types(here), *catalog.functions(here)):
        own = _located(catalog, Address(found.id))
        yield _row(own, (PG_NAMESPACE, found.schema_id, 0), "n")
        if isinstance(found, TypeDesc):
            yield _row((PG_TYPE, found.oid + 1, 0), own, "i")
        if isinstance(found, TableDesc | ViewDesc) and found.query:
            yield _row((PG_REWRITE, found.id, 0), own, "i")
        for index in found.named_indexes if isinstance(found, TableDesc) else ():
            if index.constraint:
                yield _row((PG_CLASS, index.id, 0), (PG_CONSTRAINT, index.id, 0), "i")
        for source, target, automatic in dict.fromkeys(edges_of(found)):
            if source.part == "default" and not has_default(_column(found, source.key)):
                continue
            if target.object_id in installed:
                yield _row(_located(catalog, source), installed[target.object_id], "n")
            if (
                target.object_id not in catalog.descriptors
            ):  # an extension, or a constant's object in another database
                continue
            is_identity = (
                isinstance(found, SequenceDesc) and _column(catalog.by_id(target[0]), target.key).identity
            )
            yield _row(
                _located(catalog, source), _located(catalog, target), "i" if is_identity else "na"[automatic]
            )


def _column(relation: Any, position: int) -> ColumnDesc:
    return cast(ColumnDesc, next(column for column in relation.columns if column.position == position))
