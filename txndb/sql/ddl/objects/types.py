"""CREATE and ALTER of enum types, and look-up of user-defined types.

An enum value is stored as a number, and the numbers sort in the order of the labels. They are far apart, so that ALTER
TYPE … ADD VALUE … BEFORE finds a free number between two labels. A renamed label keeps its number.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import must_be_here, target_schema_id
from txndb.sql.catalog.descriptors import EnumLabel, TypeDesc
from txndb.sql.catalog.visibility import find_user_type
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast

LABEL_BYTES_MAX = 63
GAP = 1 << 32
"""The distance between the numbers of labels that are created together."""


def new_type_place(c: DdlContext, name: ast.Name) -> tuple[int, int, str]:
    """Return the database, the schema and the name of a new enum or domain. Raise 42710 if the name is taken."""
    must_be_here(c.info, name)
    here = c.info.database_id
    schema_id = target_schema_id(c.catalog, c.info, name)
    if c.catalog.type(here, name.name, schema_id) or c.catalog.relation(here, name.name, schema_id):
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'type "{name.name}" already exists')
    return here, schema_id, name.name


async def create_enum(c: DdlContext, node: ast.CreateEnum) -> str:
    place = new_type_place(c, node.name)
    for at, label in enumerate(node.labels):
        _check_label(label)
        if label in node.labels[:at]:
            raise sql_error(
                SqlState.UNIQUE_VIOLATION,
                'duplicate key value violates unique constraint "pg_enum_typid_label_index"',
                detail=f"Key (enumtypid, enumlabel)=({node.name.name}, {label}) already exists.",
            )
    labels = tuple(EnumLabel(at * GAP, label) for at, label in enumerate(node.labels, 1))
    enum = TypeDesc(await c.new_oid(), *place, labels)
    c.apply([c.owned(enum)])
    return "CREATE TYPE"


def _check_label(label: str) -> None:
    if len(label.encode()) > LABEL_BYTES_MAX:
        detail = f"Labels must be {LABEL_BYTES_MAX} bytes or less."
        raise sql_error(SqlState.INVALID_NAME, f'invalid enum label "{label}"', detail=detail)


def maybe_type(c: DdlContext, name: ast.Name) -> TypeDesc | None:
    found = find_user_type(c.statement().naming_for(name.parts, name.pos), name.parts)
    return found if isinstance(found, TypeDesc) else None


def find_type_named(c: DdlContext, name: ast.Name) -> TypeDesc:
    """Return a user-defined type. Raise 3F000 if its schema is missing, or else 42704."""
    must_be_here(c.info, name)
    if found := maybe_type(c, name):
        return found
    for schema in c.info.schemas_to_search(c.catalog, name.schema) if name.schema else ():
        if c.catalog.schema(schema, c.info.database_id) is None:
            raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{name.schema}" does not exist')
    raise sql_error(SqlState.UNDEFINED_OBJECT, f'type "{name}" does not exist')


async def alter_enum(c: DdlContext, node: ast.AlterEnum) -> str:
    """Run ALTER TYPE … ADD VALUE or RENAME VALUE."""
    found = find_type_named(c, node.name)
    if found.base_oid or found.composite or found.is_range:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f"{found.name} is not an enum")
    names = [label.name for label in found.labels]
    if node.old is not None:
        if node.old not in names:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'"{node.old}" is not an existing enum label')
        if node.value in names:
            raise sql_error(SqlState.DUPLICATE_OBJECT, f'enum label "{node.value}" already exists')
        labels = [
            replace(label, name=node.value) if label.name == node.old else label for label in found.labels
        ]
    elif node.value in names:
        c.duplicate(SqlState.DUPLICATE_OBJECT, f'enum label "{node.value}"', node.if_not_exists)
        return "ALTER TYPE"
    else:
        labels = _with_label(found, node)
    c.apply([replace(found, labels=tuple(labels))])
    return "ALTER TYPE"


def _with_label(found: TypeDesc, node: ast.AlterEnum) -> list[EnumLabel]:
    _check_label(node.value)
    labels = list(found.labels)
    at = len(labels)
    if node.neighbor is not None:
        at = next((i for i, label in enumerate(labels) if label.name == node.neighbor), -1)
        if at < 0:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'"{node.neighbor}" is not an existing enum label'
            )
        at += not node.before
    low = labels[at - 1].number if at else labels[0].number - 2 * GAP if labels else 0
    high = labels[at].number if at < len(labels) else low + 2 * GAP
    if high - low < 2:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f'there is no room for another label at this position in type "{found.name}"',
        )
    return [*labels[:at], EnumLabel((low + high) // 2, node.value), *labels[at:]]
