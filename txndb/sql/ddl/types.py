"""CREATE and ALTER of enum types, and look-up and renaming of user-defined types.

An enum value is stored as its label's number, and the numbers sort in label order. They are far apart, so that ALTER
TYPE … ADD VALUE … BEFORE finds a free one between two. A renamed label keeps its number.
"""

from __future__ import annotations

import msgspec

from txndb.errors import sql_error
from txndb.sql.binder.scope import target_schema_id
from txndb.sql.catalog.descriptors import EnumLabel, TypeDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.lookup import must_be_here
from txndb.sql.parse import ast

LABEL_BYTES_MAX = 63
GAP = 1 << 32
"""The distance between the numbers of labels that are created together."""


async def create_enum(c: DdlContext, node: ast.CreateEnum) -> str:
    c.needs("types", node.pos)
    must_be_here(c.info, node.name)
    schema_id = target_schema_id(c.catalog, c.info, node.name)
    name = node.name.name
    here = c.info.database_id
    if (
        c.catalog.type(here, name, schema_id) is not None
        or c.catalog.relation(here, name, schema_id) is not None
    ):
        raise sql_error("42710", f'type "{name}" already exists')
    for at, label in enumerate(node.labels):
        _check_label(label)
        if label in node.labels[:at]:
            raise sql_error(
                "23505",
                'duplicate key value violates unique constraint "pg_enum_typid_label_index"',
                detail=f"Key (enumtypid, enumlabel)=({name}, {label}) already exists.",
            )
    labels = tuple(EnumLabel(at * GAP, label) for at, label in enumerate(node.labels, 1))
    c.apply([c.owned(TypeDesc(await c.new_ids(1), here, schema_id, name, labels))])
    return "CREATE TYPE"


def _check_label(label: str) -> None:
    if len(label.encode()) > LABEL_BYTES_MAX:
        detail = f"Labels must be {LABEL_BYTES_MAX} bytes or less."
        raise sql_error("42602", f'invalid enum label "{label}"', detail=detail)


def find_type_named(c: DdlContext, name: ast.Name, *, if_exists: bool = False) -> TypeDesc | None:
    """Return a user-defined type. If it is missing, raise 42704, or send a notice with `if_exists`."""
    must_be_here(c.info, name)
    for schema in c.info.schemas_to_search(c.catalog, name.schema):
        schema_found = c.catalog.schema(schema, c.info.database_id)
        if schema_found is None:
            if name.schema is not None and not if_exists:
                raise sql_error("3F000", f'schema "{name.schema}" does not exist')
            continue
        found = c.catalog.type(c.info.database_id, name.name, schema_found.id)
        if found is not None:
            return found
    c.missing("42704", f'type "{name}"', if_exists)
    return None


async def alter_enum(c: DdlContext, node: ast.AlterEnum) -> str:
    """Run ALTER TYPE … ADD VALUE or RENAME VALUE."""
    found = find_type_named(c, node.name)
    assert found is not None
    if found.base_oid or found.composite:
        raise sql_error("42809", f"{found.name} is not an enum")
    names = [label.name for label in found.labels]
    if node.old is not None:
        if node.old not in names:
            raise sql_error("22023", f'"{node.old}" is not an existing enum label')
        if node.value in names:
            raise sql_error("42710", f'enum label "{node.value}" already exists')
        labels = [
            msgspec.structs.replace(label, name=node.value) if label.name == node.old else label
            for label in found.labels
        ]
    elif node.value in names:
        if not node.if_not_exists:
            raise sql_error("42710", f'enum label "{node.value}" already exists')
        c.note(f'enum label "{node.value}" already exists, skipping', "42710")
        return "ALTER TYPE"
    else:
        labels = _with_label(found, node)
    c.apply([msgspec.structs.replace(found, labels=tuple(labels))])
    return "ALTER TYPE"


def _with_label(found: TypeDesc, node: ast.AlterEnum) -> list[EnumLabel]:
    _check_label(node.value)
    labels = list(found.labels)
    at = len(labels)
    if node.neighbor is not None:
        at = next((i for i, label in enumerate(labels) if label.name == node.neighbor), -1)
        if at < 0:
            raise sql_error("22023", f'"{node.neighbor}" is not an existing enum label')
        at += not node.before
    low = labels[at - 1].number if at else labels[0].number - 2 * GAP if labels else 0
    high = labels[at].number if at < len(labels) else low + 2 * GAP
    if high - low < 2:
        raise sql_error("54000", f'there is no room for another label at this place of type "{found.name}"')
    return [*labels[:at], EnumLabel((low + high) // 2, node.value), *labels[at:]]


async def rename_type(c: DdlContext, found: TypeDesc, name: str, schema_id: int) -> None:
    """Run ALTER TYPE … RENAME TO or SET SCHEMA."""
    if c.catalog.type(c.info.database_id, name, schema_id) is not None:
        raise sql_error("42710", f'type "{name}" already exists')
    c.apply([msgspec.structs.replace(found, name=name, schema_id=schema_id)])
