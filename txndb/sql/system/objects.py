"""pg_class, pg_attribute, pg_index, pg_constraint and the other catalogs that describe stored objects.

`catalog.oids` and `catalog.part_oids` explain the oids. A column's attnum is its position + 1: positions are never
reused, so neither are attnums.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.binder.definitions.restorer import Restorer
from txndb.sql.binder.printing import SqlRestorer, definition_sql, view_sql
from txndb.sql.binder.scalar.collations import recorded_collation
from txndb.sql.catalog.acl.checker import as_in
from txndb.sql.catalog.acl.lists import acl_of
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import (
    ALWAYS_NULL,
    FIRST_USER_ID,
    HEAP,
    PATTERN_CLASSES,
    PG_CATALOG_OID,
    PUBLIC,
    PUBLIC_SCHEMA_ID,
    ROOT_ROLE_ID,
    CheckDesc,
    ColumnDesc,
    ForeignKeyDesc,
    FunctionDesc,
    IndexDesc,
    NotNullDesc,
    SchemaDesc,
    SchemaObject,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    recorded,
)
from txndb.sql.catalog.extensions import member_prefix
from txndb.sql.catalog.inheritance import (
    parent_index,
    parents_with_check,
    parents_with_column,
    table_of,
    visible_columns,
)
from txndb.sql.catalog.names import INFORMATION_SCHEMA_OID, collation_name
from txndb.sql.catalog.not_nulls import domain_not_null, not_nulls_of, parents_with_not_null
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.part_oids import check_part, default_part, not_null_parts
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.snapshot import Catalog, Relation
from txndb.sql.catalog.tablespaces import tablespace_oid
from txndb.sql.catalog.templates import listed_databases
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.catalog.visibility import type_prefix
from txndb.sql.functions.lookup import declared_operator
from txndb.sql.parse.column_names import output_name
from txndb.sql.parse.deparse import deparse_element
from txndb.sql.system.builtin import btree_class, operator_oid, type_facts
from txndb.sql.system.relations import FIRST_SYSTEM_ROW_TYPE, Row, View, handle
from txndb.sql.system.relations import Relation as SystemRelation
from txndb.sql.system.roles import acl_texts
from txndb.sql.system.sections import each, whole
from txndb.sql.types.core import INT4, INTERVAL, ROW_TYPES, format_type, type_by_oid
from txndb.sql.types.operator_classes import default_class
from txndb.sql.types.text.strings import quote_ident, quote_literal

BOUND_OF: Final = "bound of "
"""The prefix of the placeholder in pg_class.relpartbound, which is followed by the partition's id.

pg_get_expr turns the placeholder into the partition's FOR VALUES clause.
"""
DEFAULT_TABLESPACE: Final = 1663
UTF8: Final = 6
SCHEMA_OIDS: Final = {"pg_catalog": PG_CATALOG_OID, "information_schema": INFORMATION_SCHEMA_OID}

ACTION_NAMES: Final = {
    "a": "NO ACTION",
    "r": "RESTRICT",
    "c": "CASCADE",
    "n": "SET NULL",
    "d": "SET DEFAULT",
}
_DEFERRAL: Final = {"": "", "i": " DEFERRABLE", "d": " DEFERRABLE INITIALLY DEFERRED"}
_KEY_TYPES: Final = {"PRIMARY KEY": "p", "UNIQUE": "u", "EXCLUDE": "x"}


def not_null_constraints(
    catalog: Catalog, owner: TableDesc | TypeDesc
) -> Iterator[tuple[int, NotNullDesc, ColumnDesc | None]]:
    """Yield the oid of each NOT NULL constraint of a table or a domain, the constraint, and the table's column."""
    if isinstance(owner, TableDesc):
        columns = visible_columns(owner)
        for part, (name, constraint) in zip(
            not_null_parts(owner), not_nulls_of(catalog, owner).items(), strict=True
        ):
            yield part.id, constraint, columns[name]
    elif (of_domain := domain_not_null(owner)) is not None:
        yield next(not_null_parts(owner)).id, of_domain, None


def not_null_definition(constraint: NotNullDesc, column: ColumnDesc | None) -> str:
    if column is None:
        return "NOT NULL"
    attributes = " NO INHERIT" * constraint.no_inherit + " NOT VALID" * (not column.not_null)
    return f"NOT NULL {quote_ident(column.name)}{attributes}"


# --- relations


def _stored_class(oid: int, name: str, schema_id: int, kind: str) -> dict[str, Datum]:
    return {
        "oid": oid,
        "relname": name,
        "relnamespace": schema_id,
        "relowner": ROOT_ROLE_ID,
        "relfilenode": 0 if kind in "pIcv" else oid,
        "reltype": ROW_TYPES + 2 * oid if kind in "rpmvc" and oid >= FIRST_USER_ID else 0,
        "reltuples": -1.0,
        "relpersistence": "p",
        "relkind": kind,
        "relispopulated": True,
        "relreplident": "n",
    }


def _owned(view: View, found: Relation) -> dict[str, Datum]:
    table_owner_id = PUBLIC if isinstance(found, SequenceDesc) else found.owner_id
    return {"relowner": found.owner_id, "relacl": acl_texts(view, found.acl, table_owner_id)}


@whole
def _system_classes(view: View) -> Iterator[Row]:
    for at, relation in enumerate(view.relations):
        yield {
            **_stored_class(relation.oid, relation.name, SCHEMA_OIDS[relation.schema], relation.kind),
            "reltype": FIRST_SYSTEM_ROW_TYPE + at,
            "relam": HEAP if relation.kind == "r" else 0,
            "relnatts": len(relation.columns),
            "relhasrules": relation.kind == "v",
        }


@each(TableDesc)
def _table_classes(view: View, table: TableDesc) -> Iterator[Row]:
    yield {
        **_stored_class(
            table.id, table.name, table.schema_id, "m" if table.query else "p" if table.strategy else "r"
        ),
        **_owned(view, table),
        "relrowsecurity": table.row_security,
        "relforcerowsecurity": table.forces_row_security,
        "relhassubclass": bool(table.child_ids),
        "relispartition": table.bound is not None,
        "relpartbound": table.bound and f"{BOUND_OF}{table.id}",
        "relpersistence": "t" if view.catalog.is_temporary(table) else "p",
        "relam": 0 if table.strategy else HEAP,
        "relnatts": _attribute_count(table),
        "relhasindex": table.has_primary_key or bool(table.indexes),
        "relhastriggers": bool(table.foreign_keys or view.catalog.is_referenced(table.id) or table.triggers),
        "relchecks": len(table.checks),
        "relreplident": "d",
        "relispopulated": table.populated,
        "relhasrules": bool(table.query),
        "reltablespace": tablespace_oid(table),
        **recorded(table),
    }
    for index in table.named_indexes:
        yield {
            **_stored_class(index.oid, index.name, table.schema_id, "I" if table.strategy else "i"),
            "relfilenode": 0 if table.strategy else oid_of(index.id),
            "relhassubclass": bool(table.strategy and table.child_ids),
            "relispartition": bool(index.parent_id),
            "relowner": table.owner_id,
            "relam": index.access_method.oid,
            "reltablespace": tablespace_oid(table, index),
            "relnatts": len(index.columns) + len(index.include),
            "relpersistence": "t" if view.catalog.is_temporary(table) else "p",
            **recorded(table, "relpersistence"),
            **recorded(index, "rel"),
        }


@each(SequenceDesc)
def _sequence_class(view: View, sequence: SequenceDesc) -> Iterator[Row]:
    yield {
        **_stored_class(sequence.id, sequence.name, sequence.schema_id, "S"),
        **_owned(view, sequence),
        "relfilenode": oid_of(sequence.storage_id),
        "relnatts": 3,
        "relpersistence": "t" if view.catalog.is_temporary(sequence) else "p",
        **recorded(sequence),
    }


@each(ViewDesc)
def _view_class(view: View, found: ViewDesc) -> Iterator[Row]:
    yield {
        **_stored_class(found.id, found.name, found.schema_id, "v"),
        **_owned(view, found),
        "relpersistence": "t" if view.catalog.is_temporary(found) else "p",
        "relnatts": len(found.columns),
        "relhasrules": True,
        "relhastriggers": bool(found.triggers),
        "reloptions": [f"{name}={value}" for name, value in found.options] or None,
    }


@each(TypeDesc)
def _type_class(view: View, type_: TypeDesc) -> Iterator[Row]:
    if type_.composite:
        yield {
            **_stored_class(type_.id, type_.name, type_.schema_id, "c"),
            "relnatts": type_.next_position,
            "relowner": type_.owner_id,
        }


pg_class = _system_classes + _table_classes + _sequence_class + _view_class + _type_class


def view_text(context: CatalogContext, found: TableDesc | ViewDesc, pretty: bool = False) -> str:
    """Return a view's query as pg_get_viewdef spells it."""
    return f" {view_sql(context, found, pretty)};"


def _attribute_count(table: TableDesc) -> int:
    """Return a table's pg_class.relnatts: the highest attnum ever used, not counting hidden columns at the end."""
    hidden = {column.position for column in table.columns if column.hidden}
    return next((count for count in range(table.next_position, 0, -1) if count - 1 not in hidden), 0)


def dropped_attributes(relid: int, columns: tuple[ColumnDesc, ...], count: int) -> Iterator[Row]:
    """Yield rows for the dropped or hidden columns among the first `count`: pg_dump needs attnums without gaps."""
    shown = {column.position + 1 for column in columns if not column.hidden}
    for number in range(1, count + 1):
        if number not in shown:
            name = f"........pg.dropped.{number}........"
            yield {
                **_attribute(INT4.oid, relid, name, number, 0, -1),
                "attisdropped": True,
                "attstattarget": 0,
            }


def _column(view: View, relid: int, column: ColumnDesc) -> Row:
    """Return the pg_attribute row of a stored column. If it was declared with a domain, atttypid is that domain."""
    declared = argument_oid(view.catalog, column), -1 if column.domain_id else column.typmod
    return _attribute(column.type_oid, relid, column.name, column.position + 1, *declared) | {
        "atthasdef": has_default(column),
        "attacl": acl_texts(view, column.acl or None),
        "attcollation": collation_of(view.catalog, column),
    }


def _attribute(
    value_oid: int, relid: int, name: str, number: int, type_oid: int, typmod: int
) -> dict[str, Datum]:
    facts = type_facts(value_oid)
    return {
        "attrelid": relid,
        "attname": name,
        "atttypid": type_oid,
        "attlen": facts.length,
        "attnum": number,
        "attcacheoff": -1,
        "atttypmod": typmod,
        "attndims": 1 if facts.category == "A" else 0,
        "attbyval": facts.by_value,
        "attalign": facts.align,
        "attstorage": facts.storage,
        "attislocal": True,
        "attcollation": facts.collation,
        "attstattarget": -1,
    }


def collation_of(catalog: Catalog, column: ColumnDesc) -> int:
    """Return the oid of a column's collation: its own, its domain's or its type's. It is 0 if the type has none."""
    if column.collation is not None:
        return column.collation.oid
    return recorded_collation(catalog, column) or type_facts(column.type_oid).collation


def system_attributes(relations: Iterable[SystemRelation]) -> Iterator[Row]:
    """List the columns of system relations."""
    for relation in relations:
        for number, found in enumerate(relation.columns, 1):
            row = _attribute(found.type_oid, relation.oid, found.name, number, found.type_oid, -1)
            yield _with_statistics_target({**row, "attnotnull": found.not_null})


def _with_statistics_target(row: Row) -> Row:
    """The statistics target of a column is NULL unless one is set."""
    is_unset = row["attstattarget"] < 0 or row.get("attisdropped")
    return {**row, "attstattarget": None} if is_unset else row


def index_attribute_names(catalog: Catalog, table: TableDesc, index: IndexDesc) -> list[str]:
    """Name the columns of an index. An expression is named like an output column, and repeated names get a number."""
    names: list[str] = []
    for at, column in enumerate(map(table.column_at, (*index.columns, *index.include))):
        stem = column.name
        if column.hidden and column.generated is not None and column.generated.tree is not None:
            stem = output_name(Restorer(catalog, table).syntax(column.generated)).replace("?column?", "expr")
        candidates = (f"{stem}{number or ''}" for number in range(at + 1))
        names.append(next(name for name in candidates if name not in names))
    return names


def _index_attributes(view: View, table: TableDesc, index: IndexDesc) -> Iterator[Row]:
    names = index_attribute_names(view.catalog, table, index)
    for at, column in enumerate(map(table.column_at, (*index.columns, *index.include))):
        row = {**_column(view, index.oid, column), "attname": names[at], "attnum": at + 1}
        if at >= len(index.columns):
            row["attcollation"] = 0
        elif collation := _key_option(table, index, "indcollation", at):
            row["attcollation"] = collation
        yield {**row, "atthasdef": False, "attacl": None}


_OF_QUERY: Final = {"attndims": 0}
"""The columns of views and materialized views have no declared number of dimensions, even if they are arrays."""


@whole
def _extension_attributes(view: View) -> Iterator[Row]:
    """List the columns of extensions' views. Those of the other system relations never change."""
    return system_attributes(one for one in view.relations if one.extension)


@each(TableDesc)
def _table_attributes(view: View, table: TableDesc) -> Iterator[Row]:
    for column in visible_columns(table).values():
        yield {
            **_column(view, table.id, column),
            "attnotnull": column.refuses_nulls,
            "attislocal": column.local,
            "attinhcount": len(parents_with_column(view.catalog, table, column.name)),
            "attidentity": column.identity,
            "attgenerated": _generation(column),
            "atthasmissing": column.missing is not None,
            **(_OF_QUERY if table.query else {}),
            **recorded(column),
        }
    yield from dropped_attributes(table.id, table.columns, _attribute_count(table))
    for index in table.named_indexes:
        yield from _index_attributes(view, table, index)


@each(ViewDesc)
def _view_attributes(view: View, found: ViewDesc) -> Iterator[Row]:
    yield from ({**_column(view, found.id, column), **_OF_QUERY} for column in found.columns)


@each(TypeDesc)
def _type_attributes(view: View, type_: TypeDesc) -> Iterator[Row]:
    yield from (_column(view, type_.id, column) for column in type_.columns)


@each(SequenceDesc)
def _sequence_attributes(view: View, sequence: SequenceDesc) -> Iterator[Row]:
    for number, (name, type_oid) in enumerate((("last_value", 20), ("log_cnt", 20), ("is_called", 16)), 1):
        row = _attribute(type_oid, sequence.id, name, number, type_oid, -1)
        yield {**row, "attnotnull": True}


pg_attribute = _extension_attributes + (
    _table_attributes + _view_attributes + _type_attributes + _sequence_attributes
).mapped(lambda view, row: _with_statistics_target(row))
"""The columns of relations, without hidden ones such as the row id."""


def _generation(column: ColumnDesc) -> str:
    """Return pg_attribute.attgenerated."""
    if column.generated is None:
        return ""
    return "v" if column.is_computed_on_read else "s"


def has_default(column: ColumnDesc) -> bool:
    """Whether pg_attrdef shows the column.

    DEFAULT NULL is no default, except where a length or precision applies, or where it overrides a domain's default.
    The fields and precision of an interval do not count, because PostgreSQL applies them while it reads the constant.
    """
    is_plain = (column.typmod < 0 or column.type_oid == INTERVAL.oid) and not column.domain_id
    is_null = is_plain and column.default is not None and column.default.tree == ALWAYS_NULL.tree
    return bool(column.generated or column.default) and not (column.identity or column.hidden or is_null)


def default_text(
    context: CatalogContext, table: object, column: ColumnDesc, pretty: bool = False
) -> str | None:
    """Return a column's default, or the expression that generates it."""
    definition = column.generated or column.default
    if definition is None or not has_default(column):
        return None
    text = definition_sql(context, definition, table, pretty)
    return (
        f"NULL::{type_prefix(context, column.type_oid)}{format_type(column.type_oid, -1)}"
        if text == "NULL"
        else text
    )


@each(TableDesc | ViewDesc)
def pg_attrdef(view: View, table: TableDesc | ViewDesc) -> Iterator[Row]:
    for column in table.columns:
        if has_default(column):
            yield {
                "oid": default_part(table, column.position).id,
                "adrelid": table.id,
                "adnum": column.position + 1,
                "adbin": handle("DEFAULT", table.id, column.position),
            }


def _key_option(table: TableDesc, index: IndexDesc, name: str, at: int) -> int:
    """Return the oid of the collation or operator class declared for key column `at` of an index, or 0 if none is.

    `name` chooses which: "indcollation" or "indclass".
    """
    oids = recorded(index).get(name)
    return oids[at] if oids and type_facts(table.column_at(index.columns[at]).type_oid).collation else 0


def _default_class(index: IndexDesc, column: ColumnDesc) -> int:
    of_method = default_class(index.access_method, type_by_oid(column.type_oid))
    return of_method.oid if of_method else btree_class(column.type_oid)


def _is_shown_as_unique(index: IndexDesc) -> bool:
    return bool(index.unique or index.temporal_key or (index.deferral and not index.operators))


def key_kind(table: TableDesc, index: IndexDesc) -> str:
    """Return the kind of constraint that an index implements."""
    if index is table.primary:
        return "PRIMARY KEY"
    return index.temporal_key or ("EXCLUDE" if index.operators else "UNIQUE")


@each(TableDesc)
def pg_index(view: View, table: TableDesc) -> Iterator[Row]:
    for index in table.named_indexes:
        keys = list(enumerate(map(table.column_at, index.columns)))
        yield {
            "indexrelid": index.oid,
            "indrelid": table.id,
            "indnatts": len(index.columns) + len(index.include),
            "indnkeyatts": len(index.columns),
            "indisunique": _is_shown_as_unique(index),
            "indisexclusion": bool(index.operators),
            "indnullsnotdistinct": not index.nulls_distinct,
            "indisprimary": index is table.declared_primary_key,
            "indimmediate": not index.deferral,
            "indisvalid": index.valid,
            "indisready": True,
            "indislive": True,
            "indkey": [0 if table.column_at(p).hidden else p + 1 for p in (*index.columns, *index.include)],
            "indexprs": handle("INDEX", table.id, index.oid)
            if any(table.column_at(p).hidden for p in index.columns)
            else None,
            "indpred": None if index.where < 0 else handle("PREDICATE", table.id, index.where),
            "indcollation": [
                _key_option(table, index, "indcollation", at) or collation_of(view.catalog, key)
                for at, key in keys
            ],
            "indclass": [one.oid for one in index.classes]
            or [_key_option(table, index, "indclass", at) or _default_class(index, key) for at, key in keys],
            **recorded(index, "indis"),
            "indoption": [
                (3 if down else 0) ^ (2 if at in index.reversed_nulls else 0)
                for at, down in enumerate(index.descending)
            ],
        }


def index_definition(
    context: CatalogContext, table: TableDesc, index: IndexDesc, schema: str, pretty: bool = False
) -> str:
    """CREATE INDEX as pg_get_indexdef spells it."""
    unique = "UNIQUE " if _is_shown_as_unique(index) else ""
    keys = ", ".join(_key_element(context, table, index, at, pretty) for at in range(len(index.columns)))
    distinct = "" if index.nulls_distinct else " NULLS NOT DISTINCT"
    if index.include:
        distinct = f" INCLUDE ({_names(table, index.include)}){distinct}"
    distinct += _with_clause(index)
    if index.where >= 0:
        distinct += f" WHERE {held_text(context, table, index.where, pretty)}"
    schema = "pg_temp" if schema and schema == context.info.temporary else schema
    prefix = f"{quote_ident(schema)}." if schema else ""
    on = "ONLY " * bool(table.strategy) + prefix + quote_ident(table.name)
    return f"CREATE {unique}INDEX {quote_ident(index.name)} ON {on} USING {index.method} ({keys}){distinct}"


def _key_element(context: CatalogContext, table: TableDesc, index: IndexDesc, at: int, pretty: bool) -> str:
    """Return a key of an index with its collation, operator class and order."""
    return (
        index_column(context, table, index, at, pretty)
        + _key_options(context, table, index, at)
        + _class(context, index, at)
        + (" DESC" if index.descending[at] else "")
        + _nulls(index, at)
    )


def _with_clause(index: IndexDesc) -> str:
    options = [one.split("=", 1) for one in recorded(index).get("reloptions", ())]
    texts = [f"{name}={text if quote_ident(text) == text else quote_literal(text)}" for name, text in options]
    return f" WITH ({', '.join(texts)})" if texts else ""


def _key_options(context: CatalogContext, table: TableDesc, index: IndexDesc, at: int) -> str:
    """Return an index column's COLLATE clause and pattern operator class, where they are not the defaults."""
    collation, opclass = (_key_option(table, index, name, at) for name in ("indcollation", "indclass"))
    usual = collation_of(context.catalog, table.column_at(index.columns[at]))
    name = collation_name(context.catalog, collation) if collation != usual else None
    words = [f" COLLATE {quote_ident(name[1])}"] if name else []
    return "".join(words + [f" {name}" for name, oid in PATTERN_CLASSES.items() if oid == opclass])


def _class(context: CatalogContext, index: IndexDesc, at: int) -> str:
    """Return the operator class of an index column as SQL with a leading space, or "" if it is the type's default."""
    if not index.opclasses or (found := index.classes[at]).is_default:
        return ""
    return f" {member_prefix(context, found.extension) if found.extension else ''}{found.name}"


def _nulls(index: IndexDesc, at: int) -> str:
    """Return an index column's NULLS clause if it is not the default."""
    if at not in index.reversed_nulls:
        return ""
    return " NULLS LAST" if index.descending[at] else " NULLS FIRST"


def held_text(context: CatalogContext, table: TableDesc, position: int, pretty: bool = False) -> str:
    """Return the SQL of an index expression or of a partial index's predicate.

    txndb stores each of these as a hidden generated column of the table, and `position` identifies that column.
    """
    return definition_sql(context, table.column_at(position).generated or ALWAYS_NULL, table, pretty)


def element_text(
    context: CatalogContext, table: TableDesc, expression: Definition, pretty: bool = False
) -> str:
    """Return the SQL of an expression that is an index key or partition key, in parentheses where the syntax needs
    them.
    """
    if expression.tree is None:
        return f"({expression.text})"
    return deparse_element(SqlRestorer(context, table).syntax(expression), pretty=pretty)


def index_column(
    context: CatalogContext, table: TableDesc, index: IndexDesc, at: int, pretty: bool = False
) -> str:
    """Return the quoted name of an index's column, or its expression."""
    column = table.column_at((*index.columns, *index.include)[at])
    if column.generated is None or not column.hidden:
        return quote_ident(column.name)
    return element_text(context, table, column.generated, pretty)


def _copy_of(parent_id: int, table: TableDesc) -> dict[str, Datum]:
    """Return the pg_constraint columns that say whether a key constraint is inherited, such as conparentid.

    `parent_id` is the matching constraint of the parent table, or 0 if there is none.
    """
    return {
        "conparentid": parent_id,
        "conislocal": not parent_id,
        "coninhcount": int(bool(parent_id)),
        "connoinherit": not (parent_id or table.strategy),
    }


@each(TypeDesc)
def _domain_checks(view: View, domain: TypeDesc) -> Iterator[Row]:
    for place, check in enumerate(domain.checks):
        yield {
            **dict.fromkeys(("confupdtype", "confdeltype", "confmatchtype"), " "),
            "oid": check_part(domain, place).id,
            "conname": check.name,
            "connamespace": domain.schema_id,
            "contype": "c",
            "contypid": domain.oid,
            "conenforced": True,
            "convalidated": check.valid,
            "conislocal": True,
            "conbin": handle("CHECK", domain.id, place),
        }


def _not_null_rows(view: View, owner: TableDesc | TypeDesc) -> Iterator[Row]:
    for oid, constraint, column in not_null_constraints(view.catalog, owner):
        row: dict[str, Datum] = {
            **dict.fromkeys(("confupdtype", "confdeltype", "confmatchtype"), " "),
            "oid": oid,
            "conname": constraint.name,
            "connamespace": owner.schema_id,
            "contype": "n",
            "conenforced": True,
            "convalidated": column is None or column.not_null,
            "conislocal": constraint.local,
            "connoinherit": constraint.no_inherit,
        }
        if isinstance(owner, TypeDesc):
            yield row | {"contypid": owner.oid}
        elif column is not None:
            parents = parents_with_not_null(view.catalog, owner, column.name)
            yield row | {
                "conrelid": owner.id,
                "conkey": [column.position + 1],
                "coninhcount": len(parents),
                "conislocal": constraint.local or not parents,
            }


@each(TableDesc)
def _table_constraints(view: View, table: TableDesc) -> Iterator[Row]:
    """List the constraints of tables except NOT NULL. A constraint that an index implements has the index's oid."""
    shared = {
        "connamespace": table.schema_id,
        "conenforced": True,
        "convalidated": True,
        "conrelid": table.id,
        "conislocal": True,
        "confupdtype": " ",
        "confdeltype": " ",
        "confmatchtype": " ",
    }
    for index in table.named_indexes:
        primary = index is table.primary
        if primary or index.constraint:
            above = parent_index(view.catalog, table, index)
            yield {
                **shared,
                "oid": index.oid,
                "conname": index.name,
                "contype": _KEY_TYPES[key_kind(table, index)],
                "conperiod": bool(index.temporal_key),
                "conindid": index.oid,
                **_copy_of(above.oid if above and above.constraint else 0, table),
                "connoinherit": not (above and above.constraint),
                "condeferrable": bool(index.deferral),
                "condeferred": index.deferral == "d",
                "conkey": [0 if table.column_at(p).hidden else p + 1 for p in index.columns],
                "conexclop": list(map(partial(_operator_on, table), index.columns, index.operators)) or None,
            }
    for place, check in enumerate(table.checks):
        yield {
            **shared,
            "oid": check_part(table, place).id,
            "conname": check.name,
            "contype": "c",
            "conenforced": check.enforced,
            "convalidated": check.valid,
            "conkey": [at + 1 for at in check.expression.own_columns] or None,
            "conislocal": check.local,
            "connoinherit": check.no_inherit,
            "coninhcount": len(parents_with_check(view.catalog, table, check.name)),
            "conbin": handle("CHECK", table.id, place),
        }
    for key in table.foreign_keys:
        yield {**shared, **_foreign_key(view, key), **_copy_of(key.parent_id, table)}
    for trigger in table.triggers:
        if trigger.constraint:
            yield {
                **shared,
                "oid": trigger.id,
                "conname": trigger.name,
                "contype": "t",
                "connoinherit": True,
                "condeferrable": bool(trigger.deferral),
                "condeferred": trigger.deferral == "d",
            }


pg_constraint = _table_constraints + each(TableDesc, TypeDesc)(_not_null_rows) + _domain_checks


def _operator_on(table: TableDesc, position: int, symbol: str) -> int:
    """Return the oid of the operator with which a constraint compares two values of a column.

    It is 0 for a type such as json, which has no equality operator but can be a key.
    """
    type_ = type_by_oid(table.column_at(position).type_oid)
    try:
        return operator_oid(declared_operator(symbol, type_, type_))
    except SqlError:
        return 0


def _foreign_key(view: View, key: ForeignKeyDesc) -> dict[str, Datum]:
    parent = table_of(view.catalog, key.table_id)
    index = parent.referenced_index(key.referenced, key.has_period)
    symbols = ["="] * (len(key.referenced) - 1) + ["&&" if key.has_period else "="]
    operators = list(map(partial(_operator_on, parent), key.referenced, symbols))
    return {
        "oid": key.id,
        "conname": key.name,
        "contype": "f",
        "condeferrable": bool(key.deferral),
        "condeferred": key.deferral == "d",
        "conenforced": key.enforced,
        "conperiod": key.has_period,
        "convalidated": key.valid,
        "conindid": index.oid if index is not None else 0,
        "confrelid": key.table_id,
        "confupdtype": key.on_update,
        "confdeltype": key.on_delete,
        "confmatchtype": key.match,
        "conkey": [p + 1 for p in key.columns],
        "confkey": [p + 1 for p in key.referenced],
        **dict.fromkeys(("conpfeqop", "conppeqop", "conffeqop"), operators),
        "confdelsetcols": [p + 1 for p in key.delete_columns] or None,
    }


def _names(table: TableDesc, positions: Iterable[int]) -> str:
    return ", ".join(quote_ident(table.column_at(position).name) for position in positions)


def _key_definition(context: CatalogContext, key: ForeignKeyDesc, table: TableDesc, name: str | None) -> str:
    def listed(of: TableDesc, positions: tuple[int, ...]) -> str:
        if key.has_period:
            return f"{_names(of, positions[:-1])}, PERIOD {_names(of, positions[-1:])}"
        return _names(of, positions)

    referenced = listed(table_of(context.catalog, key.table_id), key.referenced)
    text = f"FOREIGN KEY ({listed(table, key.columns)}) REFERENCES {name}({referenced})"
    text += " MATCH FULL" if key.match == "f" else ""
    text += f" ON UPDATE {ACTION_NAMES[key.on_update]}" if key.on_update != "a" else ""
    text += f" ON DELETE {ACTION_NAMES[key.on_delete]}" if key.on_delete != "a" else ""
    if key.delete_columns:
        text += f" ({_names(table, key.delete_columns)})"
    return text + _DEFERRAL[key.deferral] + _validity(key)


def _validity(constraint: CheckDesc | ForeignKeyDesc) -> str:
    if not constraint.enforced:
        return " NOT ENFORCED"
    return "" if constraint.valid else " NOT VALID"


def constraint_definition(
    context: CatalogContext, table: TableDesc, oid: int, name_of: Callable[[int], str | None], pretty: bool
) -> str | None:
    """Return the SQL of the constraint `oid` of a table, as pg_get_constraintdef does, or None if it has no such one.

    `pretty` omits needless parentheses. `name_of` returns a table's name from its oid, for the REFERENCES clause.
    """
    for key in table.foreign_keys:
        if key.id == oid:
            return _key_definition(context, key, table, name_of(key.table_id))
    for index in table.named_indexes:
        primary = index is table.primary
        if index.oid == oid and key_kind(table, index) == "EXCLUDE":
            return _exclusion_definition(context, table, index, pretty)
        if index.oid == oid and (primary or index.constraint):
            keys = ", ".join(index_column(context, table, index, at) for at in range(len(index.columns)))
            keys += " WITHOUT OVERLAPS" * bool(index.temporal_key)
            kind = key_kind(table, index) + " NULLS NOT DISTINCT" * (not index.nulls_distinct)
            include = f" INCLUDE ({_names(table, index.include)})" if index.include else ""
            return f"{kind} ({keys}){include}{_DEFERRAL[index.deferral]}"
    for place, check in enumerate(table.checks):
        if check_part(table, place).id == oid:
            return check_definition(context, table, check, pretty)
    for trigger in table.triggers:
        if trigger.id == oid:
            return "TRIGGER" + _DEFERRAL[trigger.deferral]
    for known, constraint, column in not_null_constraints(context.catalog, table):
        if known == oid:
            return not_null_definition(constraint, column)
    return None


def _exclusion_definition(context: CatalogContext, table: TableDesc, index: IndexDesc, pretty: bool) -> str:
    keys = ", ".join(
        f"{_key_element(context, table, index, at, pretty)} WITH {one}"
        for at, one in enumerate(index.operators)
    )
    text = f"EXCLUDE USING {index.method} ({keys})"
    if index.include:
        text += f" INCLUDE ({_names(table, index.include)})"
    text += _with_clause(index)
    if index.where >= 0:
        text += f" WHERE ({held_text(context, table, index.where, pretty)})"
    return text + _DEFERRAL[index.deferral]


def check_definition(
    context: CatalogContext, owner: TableDesc | TypeDesc, check: CheckDesc, pretty: bool
) -> str:
    """Return a CHECK as pg_get_constraintdef spells it."""
    expression = definition_sql(context, check.expression, owner, pretty)
    return f"CHECK ({expression}){' NO INHERIT' * check.no_inherit}{_validity(check)}"


@each(SequenceDesc)
def pg_sequence(view: View, sequence: SequenceDesc) -> Iterator[Row]:
    yield {
        "seqrelid": sequence.id,
        "seqtypid": sequence.type_oid,
        "seqstart": sequence.start,
        "seqincrement": sequence.increment,
        "seqmax": sequence.max_value,
        "seqmin": sequence.lowest,
        "seqcache": sequence.cache,
        "seqcycle": sequence.cycle,
    }


# --- schemas, databases, roles


def schema_name(view: View, oid: int) -> str:
    stored = view.catalog.by_id(oid)
    if isinstance(stored, SchemaDesc):
        return stored.name
    return next((name for name, at in SCHEMA_OIDS.items() if at == oid), "")


def qualified_name(view: View, prefix: str, found: SchemaObject, name: str = "") -> dict[str, Datum]:
    """Return the `<prefix>_catalog`, `<prefix>_schema` and `<prefix>_name` columns of information_schema for an object.

    If `name` is given, it replaces the object's own name. This names a constraint of a table, for example.
    """
    return {
        f"{prefix}_catalog": view.info.database,
        f"{prefix}_schema": schema_name(view, found.schema_id),
        f"{prefix}_name": name or found.name,
    }


def specific_name(view: View, prefix: str, function: FunctionDesc) -> dict[str, Datum]:
    return qualified_name(view, prefix, function, f"{function.name}_{function.id}")


def yes(truth: object) -> str:
    return "YES" if truth else "NO"


@whole
def _system_namespaces(view: View) -> Iterator[Row]:
    return ({"oid": oid, "nspname": name, "nspowner": ROOT_ROLE_ID} for name, oid in SCHEMA_OIDS.items())


@each(SchemaDesc)
def _namespace(view: View, schema: SchemaDesc) -> Iterator[Row]:
    schema = as_in(view.catalog, view.info.database_id, schema)
    acl = acl_of(schema) if schema.id == PUBLIC_SCHEMA_ID else schema.acl
    yield {
        "oid": schema.id,
        "nspname": schema.name,
        "nspowner": schema.owner_id,
        "nspacl": acl_texts(view, acl),
    }


pg_namespace = _system_namespaces + _namespace


def pg_database(view: View) -> Iterator[Row]:
    for database in listed_databases(view.catalog):
        yield {
            "oid": database.id,
            "datname": database.name,
            "datdba": database.owner_id,
            "datacl": acl_texts(view, database.acl),
            "encoding": UTF8,
            "datlocprovider": "c",
            "datallowconn": True,
            "datconnlimit": -1,
            "dattablespace": DEFAULT_TABLESPACE,
            "datcollate": "C",
            "datctype": "C",
            **recorded(database),
            "datlocale": recorded(database).get("daticulocale"),
        }


def pg_db_role_setting(view: View) -> Iterator[Row]:
    """List the settings made by ALTER DATABASE and ALTER ROLE."""
    found = [((d.id, one.role_id), one) for d in view.catalog.databases() for one in d.settings]
    found += [((0, role.id), one) for role in view.catalog.roles() for one in role.settings]
    by_owner: dict[tuple[int, int], list[str]] = {}
    for owner, one in found:
        by_owner.setdefault(owner, []).append(f"{one.name}={one.value}")
    for owner, said in by_owner.items():
        yield {"setdatabase": owner[0], "setrole": owner[1], "setconfig": said}
