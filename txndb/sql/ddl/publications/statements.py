"""CREATE and ALTER PUBLICATION."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PUBLISHED_ACTIONS, PublicationDesc, PublishedSchema, SchemaDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.publications.members import ListedTable, define_member, listed_schemas, listed_tables
from txndb.sql.parse import ast
from txndb.sql.parse.ast.replication import (
    AlterPublicationObjects,
    AlterPublicationOptions,
    CreatePublication,
    ListChange,
    PublicationObject,
)

_BOOLEANS: Final = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


def own_publication(c: DdlContext, name: str) -> PublicationDesc:
    """Return the named publication. Raise 42704 if there is none, or 42501 unless the user owns it."""
    publication = c.catalog.publication(c.info.database_id, name)
    if publication is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'publication "{name}" does not exist')
    c.acl_checker.must_own(publication)
    return publication


def _check_name_free(c: DdlContext, name: str) -> None:
    if c.catalog.publication(c.info.database_id, name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'publication "{name}" already exists')


async def create_publication(c: DdlContext, node: CreatePublication) -> str:
    if node.all_tables:
        c.acl_checker.must_be_superuser("create FOR ALL TABLES publication")
    _check_name_free(c, node.name)
    publication = PublicationDesc(
        id=await c.new_oid(),
        database_id=c.info.database_id,
        schema_id=0,
        name=node.name,
        all_tables=node.all_tables,
    )
    publication = _with_options(c.owned(publication), node.options)
    _store(c, await _with_objects(c, publication, node.objects))
    return "CREATE PUBLICATION"


async def alter_options(c: DdlContext, node: AlterPublicationOptions) -> str:
    _store(c, _with_options(own_publication(c, node.name), node.options))
    return "ALTER PUBLICATION"


async def alter_objects(c: DdlContext, node: AlterPublicationObjects) -> str:
    publication = own_publication(c, node.name)
    if publication.all_tables:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'publication "{node.name}" is defined as FOR ALL TABLES',
            detail="Tables and schemas cannot be added to it or dropped from it.",
        )
    match node.change:
        case ListChange.ADD:
            publication = await _with_objects(c, publication, node.objects)
        case ListChange.SET:
            publication = await _with_objects(c, replace(publication, tables=(), schemas=()), node.objects)
        case ListChange.DROP:
            publication = _without_tables(publication, listed_tables(c, node.objects))
            publication = _without_schemas(publication, listed_schemas(c, node.objects))
    _store(c, publication)
    return "ALTER PUBLICATION"


def rename_publication(c: DdlContext, node: ast.Rename) -> None:
    publication = own_publication(c, node.name.name)
    _check_name_free(c, node.new)
    c.apply([replace(publication, name=node.new)])


def _store(c: DdlContext, publication: PublicationDesc) -> None:
    """Store a publication, unless one of its column lists or row filters would be ignored."""
    for member in publication.tables:
        if not (member.columns or member.row_filter):
            continue
        table = table_of(c.catalog, member.table_id)
        if member.columns and publication.schemas:
            detail = "A publication with TABLES IN SCHEMA cannot have column lists."
        elif table.strategy and not publication.via_root:
            detail = "For a partitioned table, this requires publish_via_partition_root."
        else:
            continue
        what = "column list" if member.columns else "WHERE clause"
        message = f'cannot use {what} for relation "{table.name}" in publication "{publication.name}"'
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message, detail=detail)
    c.apply([publication])


# --- options


def _with_options(publication: PublicationDesc, options: Sequence[ast.StorageParameter]) -> PublicationDesc:
    seen: set[str] = set()
    for option in options:
        if option.name in seen:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=option.pos)
        seen.add(option.name)
        if option.name == "publish":
            publication = replace(publication, actions=_parse_actions(option.value))
        elif option.name == "publish_via_partition_root":
            publication = replace(publication, via_root=_parse_boolean(option))
        elif option.name == "publish_generated_columns":
            if (value := (option.value or "").lower()) not in ("none", "stored"):
                message = f'invalid value for publication parameter "{option.name}": "{option.value or ""}"'
                raise sql_error(
                    SqlState.SYNTAX_ERROR, message, detail='Valid values are "none" and "stored".'
                )
            publication = replace(publication, sends_generated=value == "stored")
        else:
            raise sql_error(SqlState.SYNTAX_ERROR, f'unrecognized publication parameter: "{option.name}"')
    return publication


def _parse_boolean(option: ast.StorageParameter) -> bool:
    value = True if option.value is None else _BOOLEANS.get(option.value.lower())
    if value is None:
        raise sql_error(SqlState.SYNTAX_ERROR, f"{option.name} requires a Boolean value")
    return value


def _parse_actions(text: str | None) -> tuple[str, ...]:
    if text is None:
        raise sql_error(SqlState.SYNTAX_ERROR, "publish requires a parameter")
    words = [word.strip().lower() for word in text.split(",")] if text.strip() else []
    for word in words:
        if word not in PUBLISHED_ACTIONS:
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'unrecognized value for publication option "publish": "{word}"'
            )
    return tuple(action for action in PUBLISHED_ACTIONS if action in words)


# --- members


async def _with_objects(
    c: DdlContext, publication: PublicationDesc, objects: Sequence[PublicationObject]
) -> PublicationDesc:
    new_schemas = listed_schemas(c, objects)
    if new_schemas:
        c.acl_checker.must_be_superuser("publish TABLES IN SCHEMA")
    already = f'is already member of publication "{publication.name}"'
    tables = list(publication.tables)
    for listed in listed_tables(c, objects):
        tables.append(define_member(c, await c.new_oid(), listed))
        if publication.member(listed.table.id) is not None:
            raise sql_error(SqlState.DUPLICATE_OBJECT, f'relation "{listed.table.name}" {already}')
    schemas = list(publication.schemas)
    for schema in new_schemas:
        if publication.has_schema(schema.id):
            raise sql_error(SqlState.DUPLICATE_OBJECT, f'schema "{schema.name}" {already}')
        schemas.append(PublishedSchema(await c.new_oid(), schema.id))
    return replace(publication, tables=tuple(tables), schemas=tuple(schemas))


def _without_tables(publication: PublicationDesc, listed: Sequence[ListedTable]) -> PublicationDesc:
    members = {member.table_id: member for member in publication.tables}
    for table, item in listed:
        if item.columns:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "column list must not be specified in ALTER PUBLICATION ... DROP"
            )
        if members.pop(table.id, None) is None:
            raise sql_error(
                SqlState.UNDEFINED_OBJECT, f'relation "{table.name}" is not part of the publication'
            )
        if item.where is not None:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "cannot use a WHERE clause when removing a table from a publication"
            )
    return replace(publication, tables=tuple(members.values()))


def _without_schemas(publication: PublicationDesc, schemas: Sequence[SchemaDesc]) -> PublicationDesc:
    members = {member.schema_id: member for member in publication.schemas}
    for schema in schemas:
        if members.pop(schema.id, None) is None:
            raise sql_error(
                SqlState.UNDEFINED_OBJECT,
                f'tables from schema "{schema.name}" are not part of the publication',
            )
    return replace(publication, schemas=tuple(members.values()))
