"""CREATE DATABASE, and the forms of ALTER DATABASE that rename one or change options such as CONNECTION LIMIT."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, RetryError, sql_error
from txndb.exceptions.retry_causes import RetryCause
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import DatabaseDesc, ExtensionDesc, copied, recorded
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.catalog.parameters import boolean, locale_encoding
from txndb.sql.catalog.tablespaces import REFERENCE_TABLESPACE
from txndb.sql.catalog.templates import BUILT_IN_TEMPLATES, TEMPLATE0, TEMPLATE1, TemplateSnapshot
from txndb.sql.catalog.without_effect import warning
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.collations import builtin_locale
from txndb.sql.ddl.objects.database_users import require_unused, wait_for_disconnects
from txndb.sql.ddl.objects.database_versions import (
    VERSION_OPTIONS,
    changed_versions,
    new_versions,
    with_versions,
)
from txndb.sql.ddl.options import given_options, record
from txndb.sql.ddl.placement.colocation import named_group
from txndb.sql.ddl.role_names import find_role
from txndb.sql.parse import ast
from txndb.sql.parse.ast.acl import Grant
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.keywords import words
from txndb.sql.types import icu
from txndb.sql.types.collations import DEFAULT, FULL_CASE_LOCALE, icu_locale
from txndb.sql.types.encodings import find_encoding
from txndb.sql.types.postgres_versions import POSTGRES_18

_ALTERABLE: Final = frozenset(("allow_connections", "connection_limit", "is_template"))
_FIXED: Final = words(
    """owner template encoding locale lc_collate lc_ctype icu_locale locale_provider collation_version tablespace oid
    strategy builtin_locale icu_rules"""
)
_OPTIONS: Final = _ALTERABLE | VERSION_OPTIONS | _FIXED
_CHOICES: Final = {"strategy": ("wal_log", "file_copy"), "locale_provider": ("libc", "icu", "builtin")}
_CLIENT_ENCODINGS: Final = words("BIG5 GB18030 GBK JOHAB SHIFT_JIS_2004 SJIS UHC")
_UTF8_NUMBER: Final = "6"
_COLLATION_OPTIONS: Final = words("locale lc_collate icu_locale locale_provider builtin_locale icu_rules")
_LOCALE_COLUMNS: Final = ("datcollate", "datctype", "datlocprovider", "daticulocale", "daticurules")
PERMANENT_DATABASES: Final = ("defaultdb", "postgres")
"""These databases can be neither dropped nor renamed, because clients connect to them by default."""


async def create_database(c: DdlContext, node: ast.CreateDatabase) -> str:
    given = given_options(node.options, _OPTIONS)
    if c.catalog.database(node.name) is not None:
        c.duplicate(SqlState.DUPLICATE_DATABASE, f'database "{node.name}"', node.if_not_exists)
        return "CREATE DATABASE"
    role = find_role(c, given.get("owner", ""))
    c.acl_checker.must_be_member(role)
    template = c.catalog.database(name := given.get("template", TEMPLATE1))
    if template is None and name not in BUILT_IN_TEMPLATES:
        raise sql_error(SqlState.INVALID_CATALOG_NAME, f'template database "{name}" does not exist')
    tablespace = given.get("tablespace")
    if named_group(c, tablespace) is not None or tablespace == REFERENCE_TABLESPACE:
        hint = f"Run ALTER DATABASE {node.name} SET default_tablespace afterwards."
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f'a database cannot be placed in tablespace "{tablespace}"',
            hint=hint,
        )
    for name, choices in _CHOICES.items():
        if given.get(name, choices[0]).lower() not in choices:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE
                if name == "strategy"
                else SqlState.INVALID_OBJECT_DEFINITION,
                f'invalid {name} "{given[name]}"',
            )
    if "oid" in given:
        c.warn(warning("definitions", "oid", "OID"))
    made = _with_access(_with_locale(c, DatabaseDesc(await c.new_oid(), node.name, role.id), given), given)
    made = with_versions(made, new_versions(c, template, given), given, template)
    if template is None:
        c.apply([made])
    else:
        await _create_from_template(c, template, made, given)
    return "CREATE DATABASE"


async def _create_from_template(
    c: DdlContext, template: DatabaseDesc, database: DatabaseDesc, given: dict[str, str]
) -> None:
    """Create a database that is still empty, and take the snapshot from which the caller fills it."""
    view = c.kv.snapshot()
    loaded = await c.read_catalog(view, c.catalog.tracking(None))
    catalog = loaded.tracking(None)
    if catalog.by_id(template.id) != template:
        raise RetryError("the catalog changed while the statement ran").with_cause(RetryCause.SCHEMA_CHANGE)
    has_large_objects = not await LargeObjectStore(template).is_empty(view)
    is_empty = not has_large_objects and all(
        isinstance(one, ExtensionDesc) for one in catalog.contents(template.id)
    )
    is_open_to_all = recorded(template).get("datistemplate")
    is_foreign = _has_taken_a_built_in_name(c, template)
    if is_empty and is_foreign:
        # Its owner must not choose the locale or the privileges of the databases of others.
        await _create_from_empty_template(c, template, database)
        return
    if is_foreign:
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE,
            f'database "{template.name}" cannot be copied because its owner is not a superuser',
            hint="Rename or drop it, or review its objects and make a superuser its owner.",
        )
    if not (is_open_to_all or c.acl_checker.owns(template)):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied to copy database "{template.name}"'
        )
    if _COLLATION_OPTIONS.isdisjoint(given):
        inherited = dict(copied(template.recorded, *_LOCALE_COLUMNS)) | recorded(database, "datctype")
        database = record(replace(database, collation=template.collation), **inherited)
    elif database.collation != template.collation and not is_empty:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "new collation is incompatible with the collation of the template database",
            hint="Use the same collation as in the template database, or use template0 as template.",
        )
    c.apply([database])
    c.unfilled = TemplateSnapshot(view, catalog, template, has_large_objects), database


def _has_taken_a_built_in_name(c: DdlContext, template: DatabaseDesc) -> bool:
    """Whether `template0` or `template1` belongs to another role, which is not a superuser.

    Any role with CREATEDB can take these names while they are free. It must not thereby put its functions and
    privileges into the databases of others.
    """
    return (
        template.name in BUILT_IN_TEMPLATES
        and template.owner_id != c.info.role_id
        and not c.acl_checker.of(template.owner_id).superuser
    )


async def _create_from_empty_template(c: DdlContext, template: DatabaseDesc, database: DatabaseDesc) -> None:
    """Create a database with its template's extensions."""
    extensions = [one for one in c.catalog.dependents(template.id) if isinstance(one, ExtensionDesc)]
    c.apply([database])
    for extension in extensions:
        c.apply([replace(extension, id=await c.new_oid(), database_id=database.id, listed=False)])


async def store_template(c: DdlContext, name: str) -> None:
    """Store `template0` or `template1` as an ordinary database, unless there is one of that name."""
    if name in BUILT_IN_TEMPLATES and not c.catalog.database(name):
        c.apply([replace(BUILT_IN_TEMPLATES[name], id=await c.new_oid())])


async def store_named_templates(c: DdlContext, node: ast.Statement) -> None:
    """Store the built-in templates that a statement is about to change."""
    match node:
        case ast.AlterDatabase():
            await store_template(c, node.name)
        case ast.Rename() | ast.Owner() | ast.Comment() if node.kind == ObjectKind.DATABASE:
            await store_template(c, node.name.name)
        case Grant(kind=ObjectKind.DATABASE) | ast.Drop(kind=ObjectKind.DATABASE, if_exists=False):
            for name in node.names:
                assert isinstance(name, ast.Name)
                await store_template(c, name.name)


def _with_locale(c: DdlContext, database: DatabaseDesc, given: dict[str, str]) -> DatabaseDesc:
    """Check the encoding and the locale, and give the database its default collation."""
    name = given.get("encoding", _UTF8_NUMBER)
    encoding = find_encoding("UTF8" if name == _UTF8_NUMBER else name)
    if encoding is None or encoding.name in _CLIENT_ENCODINGS:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"{name} is not a valid encoding name")
    collate, ctype = (given.get(part, given.get("locale")) for part in ("lc_collate", "lc_ctype"))
    for locale in filter(None, (collate, ctype)):
        if locale_encoding(locale) is None:
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'invalid locale name: "{locale}"')
        if locale_encoding(locale) not in ("", encoding.name):
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                f'encoding "{encoding.name}" does not match locale "{locale}"',
            )
    is_icu = given.get("locale_provider", "").lower() == "icu"
    locale = given.get("icu_locale", given.get("locale") or "und") if is_icu else icu_locale(collate or "C")
    if given.keys() & {"icu_locale", "icu_rules"} and not is_icu:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, "ICU locale cannot be specified unless locale provider is ICU"
        )
    if name_in_builtin := _builtin_locale_of(given):
        database = record(database, datlocprovider="b", daticulocale=name_in_builtin)
        locale = ""
    if locale:
        with_rules = icu.with_rules(locale, given.get("icu_rules"))
        database = replace(database, collation=replace(DEFAULT, locale=with_rules))
    if is_icu:
        database = record(
            database, datlocprovider="i", daticulocale=locale, daticurules=given.get("icu_rules")
        )
    if encoding.name == "UTF8":
        return record(database, datcollate=collate or None, datctype=ctype or None)
    if given.get("template") != TEMPLATE0:
        message = f"new encoding ({encoding.name}) is incompatible with the encoding of the template database (UTF8)"
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
    c.warn(warning("definitions", "encoding", f"ENCODING {encoding.name}"))
    return database


def _builtin_locale_of(given: dict[str, str]) -> str:
    """Return a new database's locale if its provider is `builtin`, and otherwise an empty text."""
    name = given.get("builtin_locale", given.get("locale"))
    if given.get("locale_provider", "").lower() != "builtin":
        if "builtin_locale" in given:
            message = "BUILTIN_LOCALE cannot be specified unless locale provider is builtin"
            raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message)
        return ""
    if name is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "LOCALE or BUILTIN_LOCALE must be specified")
    if name == FULL_CASE_LOCALE:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f"{name} is not supported as the locale of a database",
            hint="Use C.UTF-8, and COLLATE pg_unicode_fast where it is needed.",
        )
    return builtin_locale(name)


def _with_access(database: DatabaseDesc, given: dict[str, str]) -> DatabaseDesc:
    """Apply the options ALLOW_CONNECTIONS, IS_TEMPLATE and CONNECTION LIMIT of CREATE or ALTER DATABASE."""
    for name, column in (("allow_connections", "datallowconn"), ("is_template", "datistemplate")):
        if name in given:
            if boolean(given[name]) is None:
                raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires a Boolean value")
            database = record(database, **{column: boolean(given[name])})
    if (limit := given.get("connection_limit")) is not None:
        if not limit.removeprefix("-").isdecimal() or len(limit) > 10 or int(limit) >= 2**31:
            raise sql_error(SqlState.SYNTAX_ERROR, "connection_limit requires an integer value")
        if int(limit) < -1:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid connection limit: {limit}")
        database = record(database, datconnlimit=int(limit))
    return database


async def alter_database(c: DdlContext, node: ast.AlterDatabase) -> str:
    defaults = {"allow_connections": "true", "connection_limit": "-1", "is_template": "false"}
    defaults |= dict.fromkeys(VERSION_OPTIONS, str(POSTGRES_18.major))
    given = given_options(node.options, _ALTERABLE | VERSION_OPTIONS)
    given = {option.name: given.get(option.name, defaults[option.name]) for option in node.options}
    database = c.find_database(node.name)
    c.acl_checker.must_own(database)
    if database.id == c.info.database_id and boolean(given.get("allow_connections", "")) is False:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot disallow connections for current database")
    database = with_versions(database, changed_versions(c, database, given), given, database)
    c.apply([_with_access(database, given)])
    return "ALTER DATABASE"


async def rename_database(c: DdlContext, node: ast.Rename) -> str:
    database = c.find_database(node.name.name)
    if not c.acl_checker.has_attribute("createdb"):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied to rename database")
    if c.catalog.database(node.new) is not None:
        raise sql_error(SqlState.DUPLICATE_DATABASE, f'database "{node.new}" already exists')
    if database.id == c.info.database_id:
        raise FeatureNotSupportedError("current database cannot be renamed")
    if database.name in PERMANENT_DATABASES:
        raise sql_error(SqlState.OBJECT_IN_USE, f'database "{database.name}" cannot be renamed')
    await wait_for_disconnects(c.info, database)
    await require_unused(c, database, force=False)
    c.apply([replace(database, name=node.new)])
    return "ALTER DATABASE"
