"""Schemas, names and owners: CREATE SCHEMA, ALTER … RENAME, SET SCHEMA and OWNER TO, COMMENT ON."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.catalog.acl.lists import CREATE, Owned, acl_of
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    ColumnDesc,
    Descriptor,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.names import find_stored_type
from txndb.sql.catalog.snapshot import Relation
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.extensions import comment_extension, move_extension
from txndb.sql.ddl.lookup import must_be_here, schema_id_of
from txndb.sql.ddl.owners import hand_over
from txndb.sql.ddl.roles import find_role
from txndb.sql.ddl.types import find_type_named, rename_type
from txndb.sql.parse import ast

_KINDS = {"TABLE": TableDesc, "VIEW": ViewDesc, "SEQUENCE": SequenceDesc, "MATERIALIZED VIEW": TableDesc}


async def create_schema(c: DdlContext, node: ast.CreateSchema) -> str:
    owner = find_role(c, node.role or "")
    c.acl_checker.must_be_member(owner)
    name = node.name or owner.name
    c.needs("schemas", node.pos)
    _must_not_be_reserved(name)
    if c.catalog.schema(name, c.info.database_id) is not None or name == "information_schema":
        if not node.if_not_exists:
            raise sql_error("42P06", f'schema "{name}" already exists')
        c.note(f'schema "{name}" already exists, skipping', "42P06")
        return "CREATE SCHEMA"
    if name == "public":
        made = c.owned(SchemaDesc(0, name), owner.id)
        c.apply(
            [replace(c.database, public_dropped=False, public_owner_id=owner.id, public_acl=acl_of(made))]
        )
    else:
        c.apply([c.owned(SchemaDesc(await c.new_ids(1), name, database_id=c.info.database_id), owner.id)])
    return "CREATE SCHEMA"


def _must_not_be_reserved(name: str) -> None:
    if name.startswith("pg_"):
        detail = 'The prefix "pg_" is reserved for system schemas.'
        raise sql_error("42939", f'unacceptable schema name "{name}"', detail=detail)


def find_schema(c: DdlContext, name: str, *, if_exists: bool = False) -> SchemaDesc | None:
    """Return a stored schema. If it is missing, raise 3F000, or send a notice with `if_exists`."""
    found = c.catalog.schema(name, c.info.database_id)
    if found is None:
        c.missing("3F000", f'schema "{name}"', if_exists)
    return found


def find_object(c: DdlContext, kind: str, name: ast.Name, *, if_exists: bool = False) -> Relation | None:
    """Return the named relation. Raise 42P01 if it is missing, or 42809 if it is of another kind."""
    schema_id = schema_id_of(c.catalog, c.info, name)
    found = c.catalog.relation(c.info.database_id, name.name, schema_id)
    if found is None:
        if name.schema is not None and not if_exists:
            find_schema(c, name.schema)
        c.missing("42P01", f'relation "{name}"', if_exists)
        return None
    is_filled = isinstance(found, TableDesc) and bool(found.query)
    if not isinstance(found, _KINDS[kind]) or is_filled != (kind == "MATERIALIZED VIEW"):
        article = "a materialized view" if kind == "MATERIALIZED VIEW" else f"a {kind.lower()}"
        raise sql_error("42809", f'"{found.name}" is not {article}')
    return found


def as_general_rename(c: DdlContext, node: ast.Statement) -> ast.Statement:
    """Turn ALTER TABLE … RENAME TO on a sequence or view into a general rename, because tools rely on that form."""
    if not isinstance(node, ast.AlterTable) or not isinstance(node.actions[0], ast.RenameTable):
        return node
    found = c.catalog.relation(
        c.info.database_id, node.table.name, schema_id_of(c.catalog, c.info, node.table)
    )
    if not isinstance(found, SequenceDesc | ViewDesc):
        return node
    return ast.Rename("TABLE", node.table, node.actions[0].new, pos=node.pos)


async def rename(c: DdlContext, node: ast.Rename) -> str:
    """Run ALTER … RENAME TO or SET SCHEMA."""
    tag = f"ALTER {node.kind}"
    if node.kind == "SCHEMA":
        _rename_schema(c, node)
        return tag
    if node.kind == "EXTENSION":
        move_extension(c, node)
        return tag
    if node.kind in ("TYPE", "DOMAIN"):
        await _rename_type(c, node)
        return tag
    found = c.catalog.relation(c.info.database_id, node.name.name, schema_id_of(c.catalog, c.info, node.name))
    if found is None or node.kind != "TABLE":
        found = find_object(c, node.kind, node.name, if_exists=node.if_exists)
    if found is None:
        return tag
    name, schema_id = (found.name, found.schema_id) if node.schema else (node.new, found.schema_id)
    if node.schema:
        schema = find_schema(c, node.new)
        assert schema is not None
        schema_id = schema.id
        if schema_id == found.schema_id:
            return tag
    if c.catalog.name_taken(c.info.database_id, schema_id, name):
        where = f' in schema "{node.new}"' if node.schema else ""
        raise sql_error("42P07", f'relation "{name}" already exists{where}')
    moved = [msgspec.structs.replace(found, name=name, schema_id=schema_id)]
    if isinstance(found, TableDesc) and node.schema:  # owned sequences move with the table
        owned = (one for one in c.catalog.dependents(found.id) if isinstance(one, SequenceDesc))
        moved += [msgspec.structs.replace(sequence, schema_id=schema_id) for sequence in owned]
    c.apply(moved)
    return tag


async def _rename_type(c: DdlContext, node: ast.Rename) -> None:
    found = find_type_named(c, node.name)
    assert found is not None
    if node.schema:
        schema = find_schema(c, node.new)
        assert schema is not None
        await rename_type(c, found, found.name, schema.id)
    else:
        await rename_type(c, found, node.new, found.schema_id)


def _rename_schema(c: DdlContext, node: ast.Rename) -> None:
    found = find_schema(c, node.name.name)
    assert found is not None
    if found.id == PUBLIC_SCHEMA_ID:
        raise FeatureNotSupportedError("the schema public cannot be renamed", position=node.pos)
    c.acl_checker.must_have(c.database, CREATE)
    _must_not_be_reserved(node.new)
    if node.new == "public" and c.database.public_dropped:
        raise FeatureNotSupportedError("a schema cannot be renamed to public", position=node.pos)
    if c.catalog.schema(node.new, c.info.database_id) is not None or node.new == "information_schema":
        raise sql_error("42P06", f'schema "{node.new}" already exists')
    c.apply([msgspec.structs.replace(found, name=node.new)])


def find_owned(c: DdlContext, kind: str, name: ast.Name, *, if_exists: bool = False) -> Owned | None:
    """Find an object that has an owner, other than a routine. The kind TABLE matches every relation."""
    if kind == "DATABASE":
        database = c.catalog.database(name.name)
        if database is None:
            raise sql_error("3D000", f'database "{name.name}" does not exist')
        return database
    if kind == "SCHEMA":
        return find_schema(c, name.name)
    if kind in ("TYPE", "DOMAIN"):
        return find_type_named(c, name)
    place = c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name)
    if c.catalog.index(*place) is not None:
        raise sql_error("42809", f'"{name.name}" is an index')
    return (kind == "TABLE" and c.catalog.relation(*place)) or find_object(c, kind, name, if_exists=if_exists)


async def alter_owner(c: DdlContext, node: ast.Owner) -> str:
    """Run ALTER … OWNER TO."""
    name = node.name
    index = node.kind == "TABLE" and c.catalog.index(
        c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name)
    )
    if index:
        c.acl_checker.must_own(index[0])
        if find_role(c, node.role).id != index[0].owner_id:
            c.warn(f'cannot change owner of index "{name.name}"', "42809")
    elif (found := find_owned(c, node.kind, name, if_exists=node.if_exists)) is not None:
        hand_over(c, found, find_role(c, node.role))
    return f"ALTER {node.kind}"


# --- comments


async def comment(c: DdlContext, node: ast.Comment) -> str:
    text = node.text or ""
    match node.kind:
        case "EXTENSION":
            await comment_extension(c, node.name, text)
        case "CONSTRAINT":
            c.apply([_comment_constraint(c, node, text)])
        case "COLUMN":
            c.apply([_comment_column(c, node.name, text)])
        case "INDEX":
            c.apply([_comment_index(c, node.name, text)])
        case "DATABASE":
            database = c.catalog.database(node.name.name)
            if database is None:
                raise sql_error("3D000", f'database "{node.name.name}" does not exist')
            c.apply([msgspec.structs.replace(database, comment=text)])
        case "SCHEMA":
            schema = find_schema(c, node.name.name)
            assert schema is not None
            if schema.id == PUBLIC_SCHEMA_ID:
                c.acl_checker.must_be_superuser("comment on the schema that all databases share")
            c.apply([msgspec.structs.replace(schema, comment=text)])
        case "TYPE":
            stored = find_type_named(c, node.name)
            assert stored is not None
            c.apply([msgspec.structs.replace(stored, comment=text)])
        case _:
            found = find_object(c, node.kind, node.name)
            assert found is not None
            c.apply([msgspec.structs.replace(found, comment=text)])
    return "COMMENT"


def _comment_column(c: DdlContext, name: ast.Name, text: str) -> Descriptor:
    if len(name.parts) < 2:
        raise sql_error("42601", "column name must be qualified")
    relation = ast.Name(name.parts[:-1], pos=name.pos)
    must_be_here(c.info, relation)
    found = c.catalog.relation(c.info.database_id, relation.name, schema_id_of(c.catalog, c.info, relation))
    type_ = None if found else find_stored_type(CatalogContext(c.catalog, c.info), relation.parts)
    if (holder := found or type_) is not None:
        c.acl_checker.must_own(holder)
    if type_ is not None and type_.composite:
        return _with_column(type_, type_.columns, name.name, text)
    if found is None:
        raise sql_error("42P01", f'relation "{relation}" does not exist')
    if isinstance(found, SequenceDesc):
        raise sql_error("42809", f'cannot set comment on relation "{found.name}"')
    return _with_column(found, found.columns, name.name, text)


def _with_column(
    found: TableDesc | ViewDesc | TypeDesc, columns: Sequence[ColumnDesc], name: str, text: str
) -> Descriptor:
    if not any(column.name == name and not column.hidden for column in columns):
        raise sql_error("42703", f'column "{name}" of relation "{found.name}" does not exist')
    changed = tuple(
        msgspec.structs.replace(column, comment=text) if column.name == name else column for column in columns
    )
    return msgspec.structs.replace(found, columns=changed)


def _comment_index(c: DdlContext, name: ast.Name, text: str) -> Descriptor:
    found = c.catalog.index(c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name))
    if found is None:
        raise sql_error("42P01", f'relation "{name}" does not exist')
    table, index = found
    return table.with_index(replace(index, comment=text))


def _comment_constraint(c: DdlContext, node: ast.Comment, text: str) -> Descriptor:
    assert node.on is not None
    table = find_object(c, "TABLE", node.on)
    assert isinstance(table, TableDesc)
    for index in (table.primary, *table.indexes):
        if index.name == node.name.name and index.constraint:
            return table.with_index(replace(index, comment=text))
    for field in ("checks", "foreign_keys"):
        constraints = {constraint.name: constraint for constraint in getattr(table, field)}
        if node.name.name in constraints:
            constraints[node.name.name] = msgspec.structs.replace(constraints[node.name.name], comment=text)
            changes: dict[str, Any] = {field: tuple(constraints.values())}
            return msgspec.structs.replace(table, **changes)
    raise sql_error("42704", f'constraint "{node.name.name}" for table "{table.name}" does not exist')
