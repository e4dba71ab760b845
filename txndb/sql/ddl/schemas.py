"""Schemas, names and owners: CREATE SCHEMA, ALTER … RENAME, SET SCHEMA and OWNER TO, COMMENT ON."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.lists import CREATE, Owned, acl_of
from txndb.sql.catalog.descriptors import (
    INDEX_COMMENT,
    PUBLIC_SCHEMA_ID,
    Descriptor,
    IndexDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.not_nulls import domain_not_null, not_null_column
from txndb.sql.catalog.snapshot import Relation
from txndb.sql.catalog.tablespaces import find_tablespace
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.integrity.not_nulls import with_not_null_changed
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.objects.collations import own_collation, rename_collation
from txndb.sql.ddl.objects.databases import rename_database
from txndb.sql.ddl.objects.extensions import comment_extension, move_extension
from txndb.sql.ddl.objects.large_objects import (
    comment_large_object,
    hand_over_large_object,
    lock_large_object,
)
from txndb.sql.ddl.objects.subscriptions import find_subscription, rename_subscription
from txndb.sql.ddl.objects.text_search import SEARCH_KINDS, find_search_object, rename_search_object
from txndb.sql.ddl.objects.types import find_type_named, maybe_type
from txndb.sql.ddl.options import record
from txndb.sql.ddl.owners import hand_over
from txndb.sql.ddl.placement.tablespaces import rename_tablespace
from txndb.sql.ddl.publications.statements import own_publication, rename_publication
from txndb.sql.ddl.role_names import find_role
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind

_KINDS = {
    ObjectKind.TABLE: TableDesc,
    ObjectKind.VIEW: ViewDesc,
    ObjectKind.SEQUENCE: SequenceDesc,
    ObjectKind.MATERIALIZED_VIEW: TableDesc,
}


async def create_schema(c: DdlContext, node: ast.CreateSchema) -> str:
    owner = find_role(c, node.role or "")
    c.acl_checker.must_be_member(owner)
    name = node.name or owner.name
    _must_not_be_reserved(name)
    if c.catalog.schema(name, c.info.database_id) is not None or name == "information_schema":
        c.duplicate(SqlState.DUPLICATE_SCHEMA, f'schema "{name}"', node.if_not_exists)
        return "CREATE SCHEMA"
    if name == "public":
        made = c.owned(SchemaDesc(0, name), owner.id)
        c.apply(
            [
                replace(
                    c.database,
                    public_dropped=False,
                    public_comment="",
                    public_owner_id=owner.id,
                    public_acl=acl_of(made),
                )
            ]
        )
    else:
        c.apply([c.owned(SchemaDesc(await c.new_oid(), name, database_id=c.info.database_id), owner.id)])
    return "CREATE SCHEMA"


def _must_not_be_reserved(name: str) -> None:
    if name.startswith("pg_"):
        detail = 'The prefix "pg_" is reserved for system schemas.'
        raise sql_error(SqlState.RESERVED_NAME, f'unacceptable schema name "{name}"', detail=detail)


def find_object(
    c: DdlContext, kind: ObjectKind, name: ast.Name, *, if_exists: bool = False
) -> Relation | None:
    """Return the named relation. Raise 42P01 if it is missing, or 42809 if it is of another kind."""
    found = c.relation(name)
    if found is None:
        if name.schema is not None and not if_exists:
            c.find_schema(name.schema)
        c.missing(SqlState.UNDEFINED_TABLE, f'relation "{name}"', if_exists)
        return None
    is_filled = isinstance(found, TableDesc) and bool(found.query)
    if not isinstance(found, _KINDS[kind]) or is_filled != (kind == ObjectKind.MATERIALIZED_VIEW):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{found.name}" is not a {kind.lower()}')
    return found


async def rename(c: DdlContext, node: ast.Rename) -> str:
    """Run ALTER … RENAME TO or SET SCHEMA."""
    if node.kind == ObjectKind.DATABASE:
        return await rename_database(c, node)
    renames = {
        ObjectKind.SCHEMA: _rename_schema,
        ObjectKind.EXTENSION: move_extension,
        ObjectKind.COLLATION: rename_collation,
        ObjectKind.SEARCH_CONFIGURATION: rename_search_object,
        ObjectKind.SEARCH_DICTIONARY: rename_search_object,
        ObjectKind.PUBLICATION: rename_publication,
        ObjectKind.SUBSCRIPTION: rename_subscription,
        ObjectKind.TABLESPACE: rename_tablespace,
        ObjectKind.TYPE: _rename_type,
        ObjectKind.DOMAIN: _rename_type,
    }
    renames.get(node.kind, _rename_relation)(c, node)
    return f"ALTER {node.kind}"


def _new_place(c: DdlContext, found: Relation | TypeDesc, node: ast.Rename) -> tuple[str, int]:
    return (found.name, c.find_schema(node.new).id) if node.schema else (node.new, found.schema_id)


def _rename_relation(c: DdlContext, node: ast.Rename) -> None:
    found = c.relation(node.name)
    if found is None or node.kind != ObjectKind.TABLE:
        found = find_object(c, node.kind, node.name, if_exists=node.if_exists)
    if found is None:
        return
    name, schema_id = _new_place(c, found, node)
    if node.schema and schema_id == found.schema_id:
        return
    moved = [replace(found, name=name, schema_id=schema_id)]
    names = [name]
    if isinstance(found, TableDesc) and node.schema:  # indexes and owned sequences move with the table
        owned = [one for one in c.catalog.dependents(found.id) if isinstance(one, SequenceDesc)]
        moved += [replace(sequence, schema_id=schema_id) for sequence in owned]
        names += [index.name for index in found.named_indexes]
        names += [sequence.name for sequence in owned if sequence.schema_id != schema_id]
    for new_name in names:
        if c.catalog.name_taken(c.info.database_id, schema_id, new_name):
            where = f' in schema "{node.new}"' if node.schema else ""
            raise sql_error(SqlState.DUPLICATE_TABLE, f'relation "{new_name}" already exists{where}')
    c.apply(moved)


def _rename_type(c: DdlContext, node: ast.Rename) -> None:
    found = find_type_named(c, node.name)
    name, schema_id = _new_place(c, found, node)
    if node.schema and schema_id == found.schema_id:
        return
    if c.catalog.type(c.info.database_id, name, schema_id) is not None:
        where = f' in schema "{node.new}"' if node.schema else ""
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'type "{name}" already exists{where}')
    c.apply([replace(found, name=name, schema_id=schema_id, not_null_constraint=domain_not_null(found))])


def _rename_schema(c: DdlContext, node: ast.Rename) -> None:
    found = c.find_schema(node.name.name)
    if found.id == PUBLIC_SCHEMA_ID:
        raise FeatureNotSupportedError("the schema public cannot be renamed", position=node.pos)
    c.acl_checker.must_have(c.database, CREATE)
    _must_not_be_reserved(node.new)
    if node.new == "public" and c.database.public_dropped:
        raise FeatureNotSupportedError("a schema cannot be renamed to public", position=node.pos)
    if c.catalog.schema(node.new, c.info.database_id) is not None or node.new == "information_schema":
        raise sql_error(SqlState.DUPLICATE_SCHEMA, f'schema "{node.new}" already exists')
    c.apply([replace(found, name=node.new)])


def find_owned(c: DdlContext, kind: ObjectKind, name: ast.Name, *, if_exists: bool = False) -> Owned | None:
    """Find an object that has an owner, other than a routine. The kind TABLE matches every relation."""
    if kind == ObjectKind.DATABASE:
        return c.find_database(name.name)
    if kind == ObjectKind.TABLESPACE:
        return find_tablespace(c.catalog, name.name)
    if kind == ObjectKind.SCHEMA:
        return c.find_schema(name.name)
    if kind == ObjectKind.COLLATION:
        return own_collation(c, name)
    if kind in SEARCH_KINDS:
        return find_search_object(c, kind, name)
    if kind == ObjectKind.SUBSCRIPTION:
        return find_subscription(c, name.name)
    if kind == ObjectKind.PUBLICATION:
        return own_publication(c, name.name)
    if kind in (ObjectKind.TYPE, ObjectKind.DOMAIN):
        return find_type_named(c, name)
    if c.index(name) is not None:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{name.name}" is an index')
    return (kind == ObjectKind.TABLE and c.relation(name)) or find_object(c, kind, name, if_exists=if_exists)


async def alter_owner(c: DdlContext, node: ast.Owner) -> str:
    """Run ALTER … OWNER TO."""
    name = node.name
    index = node.kind == ObjectKind.TABLE and c.index(name)
    if node.kind == ObjectKind.LARGE_OBJECT:
        new_owner = find_role(c, node.role)
        hand_over_large_object(c, await lock_large_object(c, name), new_owner)
    elif index:
        c.acl_checker.must_own(index[0])
        if find_role(c, node.role).id != index[0].owner_id:
            c.warn(f'cannot change owner of index "{name.name}"', SqlState.WRONG_OBJECT_TYPE)
    elif (found := find_owned(c, node.kind, name, if_exists=node.if_exists)) is not None:
        hand_over(c, found, find_role(c, node.role))
    return f"ALTER {node.kind}"


# --- comments


async def comment(c: DdlContext, node: ast.Comment) -> str:
    text = node.text or ""
    match node.kind:
        case ObjectKind.EXTENSION:
            await comment_extension(c, node.name, text)
        case ObjectKind.LARGE_OBJECT:
            await comment_large_object(c, node.name, text)
        case ObjectKind.CONSTRAINT:
            c.apply([_comment_constraint(c, node, text)])
        case ObjectKind.COLUMN:
            c.apply([_comment_column(c, node.name, text)])
        case ObjectKind.INDEX:
            if (index := c.index(node.name)) is None:
                raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{node.name}" does not exist')
            c.apply([index[0].with_index(_comment_index(index[1], text))])
        case ObjectKind.SCHEMA if node.name.name == "public":
            find_owned(c, node.kind, node.name)
            c.apply([replace(c.database, public_comment=text)])
        case _:
            found = (find_object if node.kind in _KINDS else find_owned)(c, node.kind, node.name)
            assert found is not None
            if found.id == PUBLIC_SCHEMA_ID:
                c.acl_checker.must_be_superuser("comment on the schema that all databases share")
            c.apply([replace(found, comment=text)])
    return "COMMENT"


def _comment_index(index: IndexDesc, text: str) -> IndexDesc:
    if index.constraint:
        return record(index, **{INDEX_COMMENT: text or None})
    return replace(index, comment=text)


def _comment_column(c: DdlContext, name: ast.Name, text: str) -> Descriptor:
    if len(name.parts) < 2:
        raise sql_error(SqlState.SYNTAX_ERROR, "column name must be qualified")
    relation = ast.Name(name.parts[:-1], pos=name.pos)
    found = c.relation(relation)
    type_ = None if found else maybe_type(c, relation)
    if (holder := found or type_) is not None:
        c.acl_checker.must_own(holder)
    if type_ is not None and type_.composite:
        return _with_column(type_, name.name, text)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{relation}" does not exist')
    if isinstance(found, SequenceDesc):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'cannot set comment on relation "{found.name}"')
    return _with_column(found, name.name, text)


def _with_column(found: TableDesc | ViewDesc | TypeDesc, name: str, text: str) -> Descriptor:
    column = column_of(found, name)
    return replace(
        found, columns=tuple(replace(k, comment=text) if k is column else k for k in found.columns)
    )


def _comment_constraint(c: DdlContext, node: ast.Comment, text: str) -> Descriptor:
    assert node.on is not None
    table = find_object(c, ObjectKind.TABLE, node.on)
    assert isinstance(table, TableDesc)
    for index in table.all_indexes:
        if index.name == node.name.name and index.constraint:
            return table.with_index(replace(index, comment=text))
    if node.name.name in table.constraint_names:
        return table.with_constraint(node.name.name, comment=text)
    if (column_name := not_null_column(c.catalog, table, node.name.name)) is not None:
        return with_not_null_changed(c, table, column_name, comment=text)
    raise sql_error(
        SqlState.UNDEFINED_OBJECT, f'constraint "{node.name.name}" for table "{table.name}" does not exist'
    )
