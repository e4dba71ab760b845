"""CREATE DATABASE, and the form of ALTER DATABASE that changes options such as CONNECTION LIMIT."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import DatabaseDesc, ExtensionDesc
from txndb.sql.catalog.parameters import boolean, locale_encoding
from txndb.sql.catalog.tablespaces import REFERENCE_TABLESPACE
from txndb.sql.catalog.without_effect import warning
from txndb.sql.ddl.collations import builtin_locale
from txndb.sql.ddl.colocation import named_group
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.options import given_options, record
from txndb.sql.ddl.role_names import find_role
from txndb.sql.parse import ast
from txndb.sql.parse.keywords import words
from txndb.sql.types import icu
from txndb.sql.types.collations import DEFAULT, FULL_CASE_LOCALE, icu_locale
from txndb.sql.types.encodings import find_encoding

_ALTERABLE: Final = frozenset(("allow_connections", "connection_limit", "is_template"))
_OPTIONS: Final = _ALTERABLE | words(
    """owner template encoding locale lc_collate lc_ctype icu_locale locale_provider collation_version tablespace oid
    strategy builtin_locale icu_rules"""
)
_CHOICES: Final = {"strategy": ("wal_log", "file_copy"), "locale_provider": ("libc", "icu", "builtin")}
_CLIENT_ENCODINGS: Final = words("BIG5 GB18030 GBK JOHAB SHIFT_JIS_2004 SJIS UHC")
_UTF8_NUMBER: Final = "6"


async def create_database(c: DdlContext, node: ast.CreateDatabase) -> str:
    given = given_options(node.options, _OPTIONS)
    if c.catalog.database(node.name) is not None:
        c.duplicate(SqlState.DUPLICATE_DATABASE, f'database "{node.name}"', node.if_not_exists)
        return "CREATE DATABASE"
    role = find_role(c, given.get("owner", ""))
    c.acl_checker.must_be_member(role)
    template = c.catalog.database(name := given.get("template", "template1"))
    if template is None and name not in ("template0", "template1"):
        raise sql_error(SqlState.INVALID_CATALOG_NAME, f'template database "{name}" does not exist')
    contents = c.catalog.dependents(template.id) if template else []
    extensions = [one for one in contents if isinstance(one, ExtensionDesc)]
    if len(extensions) < len(contents):
        hint = "Use BACKUP DATABASE, and RESTORE with new_db_name."
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "copying a template database is not supported", hint=hint
        )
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
    made = DatabaseDesc(await c.new_ids(1 + len(extensions)), node.name, role.id)
    c.apply([_with_access(c, _with_locale(c, made, given), given)])
    numbered = enumerate(extensions, made.id + 1)
    c.apply([replace(one, id=at, database_id=made.id, listed=False) for at, one in numbered])
    return "CREATE DATABASE"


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
        database = record(c, database, datlocprovider="b", daticulocale=name_in_builtin)
        locale = ""
    if locale and not is_icu and (c.kv.version_in_use < Since.COLLATIONS or not icu.is_installed()):
        c.warn(warning("definitions", "locale", f'locale "{collate}"'))
    elif locale:
        c.needs("databases with an ICU locale", version=Since.COLLATIONS)
        with_rules = icu.with_rules(locale, given.get("icu_rules"))
        database = replace(database, collation=replace(DEFAULT, locale=with_rules))
    if is_icu:
        database = record(
            c, database, datlocprovider="i", daticulocale=locale, daticurules=given.get("icu_rules")
        )
    if encoding.name == "UTF8":
        return record(c, database, datcollate=collate or None, datctype=ctype or None)
    if given.get("template") != "template0":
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


def _with_access(c: DdlContext, database: DatabaseDesc, given: dict[str, str]) -> DatabaseDesc:
    """Apply the options ALLOW_CONNECTIONS, IS_TEMPLATE and CONNECTION LIMIT of CREATE or ALTER DATABASE."""
    for name, column in (("allow_connections", "datallowconn"), ("is_template", "datistemplate")):
        if name in given:
            if boolean(given[name]) is None:
                raise sql_error(SqlState.SYNTAX_ERROR, f"{name} requires a Boolean value")
            database = record(c, database, **{column: boolean(given[name])})
    if (limit := given.get("connection_limit")) is not None:
        if not limit.removeprefix("-").isdecimal() or len(limit) > 10 or int(limit) >= 2**31:
            raise sql_error(SqlState.SYNTAX_ERROR, "connection_limit requires an integer value")
        if int(limit) < -1:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid connection limit: {limit}")
        database = record(c, database, datconnlimit=int(limit))
    if c.kv.version_in_use < Since.RECORDED_OPTIONS:
        for name in sorted(given.keys() & _ALTERABLE):
            c.warn(f"{name.upper()} has no effect before all members of the cluster run this release")
    return database


async def alter_database(c: DdlContext, node: ast.AlterDatabase) -> str:
    c.needs("changes of a database's options", node.pos, Since.RECORDED_OPTIONS)
    defaults = {"allow_connections": "true", "connection_limit": "-1", "is_template": "false"}
    given = given_options(node.options, _ALTERABLE)
    given = {option.name: given.get(option.name, defaults[option.name]) for option in node.options}
    database = c.find_database(node.name)
    c.acl_checker.must_own(database)
    if database.id == c.info.database_id and boolean(given.get("allow_connections", "")) is False:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "cannot disallow connections for current database")
    c.apply([_with_access(c, database, given)])
    return "ALTER DATABASE"
