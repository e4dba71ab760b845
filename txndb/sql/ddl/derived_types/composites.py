"""CREATE and ALTER of composite types, and the effect of a changed row type on tables that store its values."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.dependencies import Address
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, TypeDesc, ViewDesc, undefined_column
from txndb.sql.catalog.readset import row_types_in
from txndb.sql.catalog.rowtypes import stored_fields
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import check_type_change, drop_objects
from txndb.sql.ddl.objects.collations import named_collation, with_collation
from txndb.sql.ddl.objects.types import maybe_type
from txndb.sql.ddl.temporary import schema_for
from txndb.sql.optimizer.routine_bodies import declared_type, located_in
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import AlterComposite, Body, CreateComposite
from txndb.sql.types.core import ROW_TYPES, element_of, format_type


async def create_composite(c: DdlContext, node: CreateComposite) -> str:
    name = node.name.name
    here = c.info.database_id
    schema_id = await schema_for(c, node.name)
    if c.catalog.type(here, name, schema_id) is not None or c.catalog.name_taken(here, schema_id, name):
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'type "{name}" already exists')
    made = c.owned(TypeDesc(await c.new_oid(), here, schema_id, name, composite=True))
    for attribute in node.attributes:
        made = _with_attribute(c, made, attribute)
    c.apply([made])
    return "CREATE TYPE"


def _attribute(c: DdlContext, position: int, name: str, node: ast.ColumnDef | ast.SetType) -> ColumnDesc:
    with located_in(Body("")):
        type_, domain_id = declared_type(c.statement(), node.type)
    if (element_of(type_) or type_).category in "PX":
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, f'column "{name}" has pseudo-type {type_}')
    collation = named_collation(c, node.collation, type_.oid, located=False)
    return with_collation(
        c, ColumnDesc(position, name, type_.oid, type_.typmod, domain_id=domain_id), collation
    )


def _must_be_free(found: TypeDesc, name: str) -> None:
    if any(column.name == name for column in found.columns):
        raise sql_error(
            SqlState.DUPLICATE_COLUMN, f'column "{name}" of relation "{found.name}" already exists'
        )


def _with_attribute(c: DdlContext, found: TypeDesc, node: ast.ColumnDef) -> TypeDesc:
    if node.storage or node.compression:
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            "an attribute of a type cannot have STORAGE or COMPRESSION",
            position=node.pos,
        )
    if node.constraints:
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            "attributes of a composite type cannot have constraints",
            position=node.constraints[0].pos,
        )
    _must_be_free(found, node.name)
    column = _attribute(c, found.next_position, node.name, node)
    return replace(found, columns=(*found.columns, column), next_position=found.next_position + 1)


async def alter_composite(c: DdlContext, node: AlterComposite) -> str:
    """Run ALTER TYPE … ADD, DROP, RENAME or ALTER ATTRIBUTE."""
    found = maybe_type(c, node.name)
    if found is None or not found.composite:
        c.statement().find_relation(replace(node.name, pos=0))
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{node.name.name}" is not a composite type')
    c.acl_checker.must_own(found)
    for action in node.actions:
        named = action.name if isinstance(action, ast.DropColumn) else getattr(action, "column", None)
        column = next((one for one in found.columns if one.name == named), None)
        if column is not None and isinstance(action, ast.SetType):
            check_type_change(c, found, column.position)
        elif column is not None and isinstance(action, ast.DropColumn):
            await drop_objects(c, [Address(found.id, "column", column.position)], cascade=action.cascade)
        found = (
            _with_attribute(c, found, action.column)
            if isinstance(action, ast.AddColumn)
            else _changed(c, found, action)
        )
        c.apply([found])
    return "ALTER TYPE"


def _changed(c: DdlContext, found: TypeDesc, action: ast.AlterAction) -> TypeDesc:
    columns = {column.name: column for column in found.columns}
    match action:
        case ast.DropColumn(name=name) if name in columns:
            del columns[name]
        case ast.DropColumn(name=name, if_exists=True):
            c.note(f'column "{name}" of relation "{found.name}" does not exist, skipping')
        case ast.RenameColumn(old=name) if name in columns:
            _must_be_free(found, action.new)
            columns[name] = replace(columns[name], name=action.new)
        case ast.SetType(column=name) if name in columns:
            columns[name] = _attribute(c, columns[name].position, name, action)
        case ast.DropColumn(name=name) | ast.RenameColumn(old=name) | ast.SetType(column=name):
            raise undefined_column(found.name, name)
    return replace(found, columns=tuple(columns.values()))


def sync_composite_fields(c: DdlContext, before: Catalog) -> None:
    """After a DDL statement, update the tables that have columns of a composite or row type that it changed.

    Each such column keeps a copy of its type's attributes in `ColumnDesc.fields`.
    """
    for old, new in c.changes_since(before):
        if isinstance(new, TableDesc | TypeDesc):
            columns = [
                replace(column, fields=stored_fields(c.catalog, column.type_oid, (new.id,)))
                for column in new.columns
                if column.type_oid >= ROW_TYPES
            ]
            if any(isinstance(c.catalog.by_id(owner), ViewDesc) for owner in row_types_in(columns)):
                raise FeatureNotSupportedError("columns of a view's row type are not supported", position=1)
            if isinstance(old, TableDesc | TypeDesc) and old.columns != new.columns:
                for user in c.catalog.with_columns_of_type(new.id):
                    if isinstance(user, TableDesc):
                        _refresh(c, user)


def _shape(column: ColumnDesc, path: tuple[int, ...] = ()) -> dict[tuple[int, ...], tuple[int, int]]:
    """Return the (type oid, typmod) of a column and of each nested field, keyed by the field's path of positions."""
    found = {path: (column.type_oid, column.typmod)}
    for field in column.fields:
        found |= _shape(field, (*path, field.position))
    return found


def _refresh(c: DdlContext, table: TableDesc) -> None:
    columns = tuple(
        replace(column, fields=stored_fields(c.catalog, column.type_oid)) for column in table.columns
    )
    if columns == table.columns:
        return
    c.check_no_pending_checks(table, "ALTER TABLE")
    keyed = {position for index in table.all_indexes for position in index.columns}
    for old, new in zip(table.columns, columns, strict=True):
        was = _shape(old)
        now = _shape(new)
        if was != now and (
            old.position in keyed or any(now.get(path, was[path]) != was[path] for path in was)
        ):
            name = format_type(old.type_oid)
            raise FeatureNotSupportedError(
                f'cannot alter type "{name}" because column "{table.name}.{old.name}" uses it'
            )
    c.apply([replace(table, columns=columns)])
