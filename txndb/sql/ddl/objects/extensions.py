"""CREATE and ALTER EXTENSION."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PG_CATALOG_OID, ExtensionDesc, TypeDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.types import new_type_place
from txndb.sql.functions.extensions import EXTENSIONS, PLPGSQL, Extension
from txndb.sql.parse import ast


def find_extension(c: DdlContext, name: ast.Name, *, if_exists: bool = False) -> ExtensionDesc | None:
    """Return an installed extension. If it is missing, raise 42704, or send a notice with `if_exists`."""
    if name.schema is not None:
        raise sql_error(SqlState.SYNTAX_ERROR, "extension name cannot be qualified")
    found = c.catalog.extension(c.info.database_id, name.name)
    if found is None:
        c.missing(SqlState.UNDEFINED_OBJECT, f'extension "{name.name}"', if_exists)
    return found


def _schema_id(c: DdlContext, name: str) -> int:
    return PG_CATALOG_OID if name == "pg_catalog" else c.find_schema(name).id


async def create_extension(c: DdlContext, node: ast.CreateExtension) -> str:
    available = EXTENSIONS.get(node.name)
    if available is None:
        hint = f"The available extensions are {', '.join(EXTENSIONS)}."
        raise FeatureNotSupportedError(f'extension "{node.name}" is not available', hint=hint)
    if c.catalog.extension(c.info.database_id, node.name):
        c.duplicate(SqlState.DUPLICATE_OBJECT, f'extension "{node.name}"', node.if_not_exists)
        return "CREATE EXTENSION"
    if c.kv.version_in_use < available.cluster_version:
        raise FeatureNotSupportedError(
            f'extension "{node.name}" cannot be installed before all members of the cluster run this release'
        )
    if not available.trusted:
        c.acl_checker.must_be_superuser(f'create extension "{node.name}"')
    versions = available.versions
    version = versions[-1] if node.version is None else node.version
    if version not in versions:
        message = (
            f'extension "{node.name}" has no installation script nor update path for version "{version}"'
        )
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
    if not available.is_relocatable:
        if node.schema not in (None, "pg_catalog"):
            raise FeatureNotSupportedError(
                f'extension "{node.name}" must be installed in schema "pg_catalog"'
            )
        node = replace(node, schema="pg_catalog")
    schema = node.schema or next((s for s in c.info.effective_path(c.catalog) if s != c.info.temporary), None)
    if schema is None:
        raise sql_error(SqlState.INVALID_SCHEMA_NAME, "no schema has been selected to create in")
    for name in available.requires:
        await _require(c, name, node)
    place = c.info.database_id, _schema_id(c, schema)
    _check_member_schema(available, place[1])
    c.apply([c.owned(ExtensionDesc(await c.new_oid(), *place, node.name, version, available.comment))])
    return "CREATE EXTENSION"


async def _require(c: DdlContext, name: str, node: ast.CreateExtension) -> None:
    """Check that an extension is installed, or install it if the statement has CASCADE."""
    if c.catalog.extension(c.info.database_id, name):
        return
    if not node.cascade:
        hint = "Use CREATE EXTENSION ... CASCADE to install required extensions too."
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'required extension "{name}" is not installed', hint=hint)
    c.note(f'installing required extension "{name}"')
    await create_extension(c, replace(node, name=name, version=None))


def _check_member_schema(extension: Extension, schema_id: int) -> None:
    if extension.domains and schema_id == PG_CATALOG_OID:
        raise FeatureNotSupportedError(f'extension "{extension.name}" cannot be in the schema pg_catalog')


async def update_extension(c: DdlContext, node: ast.UpdateExtension) -> str:
    found = find_extension(c, node.name)
    assert found is not None
    available = EXTENSIONS[found.name]
    versions = available.versions
    version = versions[-1] if node.version is None else node.version
    if version == found.version:
        c.note(f'version "{version}" of extension "{found.name}" is already installed')
    elif version in versions[versions.index(found.version) :]:
        c.apply([replace(found, version=version)])
    else:
        path = f'from version "{found.version}" to version "{version}"'
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'extension "{found.name}" has no update path {path}'
        )
    return "ALTER EXTENSION"


def move_extension(c: DdlContext, node: ast.Rename) -> None:
    """Run ALTER EXTENSION … SET SCHEMA."""
    found = find_extension(c, node.name)
    schema_id = _schema_id(c, node.new)
    assert found is not None
    if not EXTENSIONS[found.name].is_relocatable and schema_id != found.schema_id:
        raise FeatureNotSupportedError(f'extension "{found.name}" does not support SET SCHEMA')
    if schema_id != found.schema_id:
        _check_member_schema(EXTENSIONS[found.name], schema_id)
        c.apply([replace(found, schema_id=schema_id)])
        for member in c.catalog.users_of(found.database_id, found.name):
            if isinstance(member, TypeDesc) and member.extension == found.name:
                new_type_place(c, ast.Name((node.new, member.name)))
                c.apply([replace(member, schema_id=schema_id)])


async def comment_extension(c: DdlContext, name: ast.Name, text: str) -> None:
    found = find_extension(c, name)
    assert found is not None
    if text != found.comment:
        stored_id = await c.new_oid() if found.id == PLPGSQL.id else found.id
        c.apply([replace(found, id=stored_id, comment=text)])
