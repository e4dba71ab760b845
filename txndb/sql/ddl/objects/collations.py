"""CREATE and ALTER COLLATION, the collations of columns, and the collation versions that indexes record."""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.collations import find_collation, user_collation
from txndb.sql.binder.scope import must_be_here, target_schema_id
from txndb.sql.catalog.descriptors import CollationDesc, ColumnDesc, TableDesc, TypeDesc, collation_of
from txndb.sql.catalog.key_versions import with_local_key_version
from txndb.sql.catalog.parameters import boolean
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.options import given_options, record
from txndb.sql.parse import ast
from txndb.sql.parse.ast.statements import CreateCollation, RefreshCollation
from txndb.sql.types import icu
from txndb.sql.types.collations import (
    BUILTIN_LOCALES,
    DEFAULT,
    INDETERMINATE,
    Collation,
    built_in,
    icu_locale,
)
from txndb.sql.types.core import NAME, SqlType, type_by_oid

T = TypeVar("T", ColumnDesc, TypeDesc)
_OPTIONS: Final = frozenset(
    ("locale", "lc_collate", "lc_ctype", "provider", "deterministic", "version", "rules")
)


async def create_collation(c: DdlContext, node: CreateCollation) -> str:
    must_be_here(c.info, node.name)
    schema_id = target_schema_id(c.catalog, c.info, node.name)
    name = node.name.name
    if node.source is None:
        source = _defined(node)
    elif (source := find_collation(c.statement(), node.source)).name == DEFAULT.name:
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, 'collation "default" cannot be copied')
    if c.catalog.collation(c.info.database_id, name, schema_id) is not None:
        c.duplicate(SqlState.DUPLICATE_OBJECT, f'collation "{name}"', node.if_not_exists)
    else:
        made = CollationDesc(
            await c.new_oid(),
            c.info.database_id,
            schema_id,
            name,
            source.locale,
            source.deterministic,
            builtin_locale=source.builtin_locale,
        )
        c.apply([c.owned(made)])
    return "CREATE COLLATION"


def _defined(node: CreateCollation) -> Collation:
    """Return the collation that the options ask for."""
    given = given_options(node.options, _OPTIONS)
    provider = given.get("provider", "libc").lower()
    deterministic = boolean(given.get("deterministic", "true"))
    if provider not in ("icu", "libc", "builtin"):
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, f"unrecognized collation provider: {provider}")
    if deterministic is None:
        raise sql_error(SqlState.SYNTAX_ERROR, "deterministic requires a Boolean value")
    name = given.get("locale", given.get("lc_collate") if provider == "libc" else None)
    if name is None:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f'parameter "{"lc_collate" if provider == "libc" else "locale"}" must be specified',
        )
    if provider == "icu":
        return Collation(
            locale=icu.with_rules(name or "und", given.get("rules")), deterministic=deterministic
        )
    if "rules" in given:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, "ICU rules cannot be specified unless locale provider is ICU"
        )
    if not deterministic:
        raise FeatureNotSupportedError("nondeterministic collations not supported with this provider")
    if provider == "builtin":
        return Collation(builtin_locale=builtin_locale(name))
    if icu_locale(name) and built_in(name) is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'could not create locale "{name}"')
    return Collation(locale=icu_locale(name))


def builtin_locale(name: str) -> str:
    """Return the usual spelling of a locale of the provider `builtin`, or raise 42809."""
    if name not in BUILTIN_LOCALES:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'invalid locale name "{name}" for builtin provider')
    return BUILTIN_LOCALES[name]


def own_collation(c: DdlContext, name: ast.Name) -> CollationDesc:
    """Look up a user-defined collation by name. Raise 42704 if there is none, or 42501 if it is built in."""
    find_collation(c.statement(), name)
    if (found := user_collation(c.statement(), name)) is None:
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied: "{name.name}" is a built-in collation'
        )
    return found


def rename_collation(c: DdlContext, node: ast.Rename) -> None:
    found = own_collation(c, node.name)
    name, schema_id = (found.name, c.find_schema(node.new).id) if node.schema else (node.new, found.schema_id)
    if c.catalog.collation(c.info.database_id, name, schema_id) not in (None, node.schema and found):
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'collation "{name}" already exists')
    c.apply([replace(found, name=name, schema_id=schema_id)])


async def refresh_collation(c: DdlContext, node: RefreshCollation) -> str:
    """Run ALTER COLLATION … REFRESH VERSION, which only sends a notice.

    Collation versions are stored with each index rather than with the collation, and REINDEX refreshes them.
    """
    find_collation(c.statement(), node.name)
    c.note("version has not changed")
    return "ALTER COLLATION"


def named_collation(
    c: DdlContext, name: ast.Name | None, type_oid: int, *, located: bool = True
) -> Collation | None:
    """Look up the collation that a COLLATE clause names, and check that the type is collatable. Return None without a
    clause.
    """
    if name is None:
        return None
    type_ = type_by_oid(type_oid)
    position = name.pos * located
    found = find_collation(c.statement(), name, position)
    if not type_.is_collatable:
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, f"collations are not supported by type {type_}", position=position
        )
    return found


def with_collation(c: DdlContext, desc: T, collation: Collation | None) -> T:
    """Return a column or domain descriptor with its collation set.

    If `collation` is None, the collation of its domain applies, or else the database's default. A built-in collation
    that does not affect the sort order is only recorded as an option, which `collation_of` reads.
    """
    type_ = type_by_oid(desc.type_oid if isinstance(desc, ColumnDesc) else desc.base_oid)
    if collation is not None and collation.fields:
        collation = None
    if collation == INDETERMINATE:
        raise sql_error(
            SqlState.INDETERMINATE_COLLATION,
            f'no collation was derived for column "{desc.name}" with collatable type {type_}',
        )
    default = c.catalog.default_collation(c.info.database_id)
    domain = c.catalog.by_id(desc.domain_id)
    if collation is None and isinstance(domain, TypeDesc):
        collation = collation_of(domain)
    elif collation is None and type_.is_collatable and type_.oid != NAME.oid:
        collation = default
    is_plain = collation is None or not (
        collation.locale or collation.id or collation.builtin_locale or default
    )
    field = "attcollation" if isinstance(desc, ColumnDesc) else "typcollation"
    desc = record(desc, **{field: collation.oid if collation and is_plain else None})
    return replace(desc, collation=None if collation is None or is_plain else collation.implicit)


def column_for(c: DdlContext, position: int, name: str, type_: SqlType) -> ColumnDesc:
    """Return a column descriptor that can store values of `type_`, with that type's modifier and collation."""
    return with_collation(c, ColumnDesc(position, name, type_.oid, type_.typmod), type_.collation)


def record_collation_versions(c: DdlContext, before: Catalog) -> None:
    """Store the current collation versions in each index that this statement built, since its keys depend on them."""
    for old, table in c.changes_since(before):
        if isinstance(table, TableDesc) and any(column.collation for column in table.columns):
            known = {index.id for index in old.all_indexes} if isinstance(old, TableDesc) else ()
            for index in table.all_indexes:
                if index.id not in known:
                    table = table.with_index(with_local_key_version(table, index))
            c.apply([table])
