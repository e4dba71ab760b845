"""The privilege checks of DDL statements.

Two kinds of checks are made elsewhere. `target_schema_id` checks CREATE on the schema of a new object, and privileges
on other objects that a statement mentions are checked where those are looked up. The checks here ignore a missing
object, which the statement itself reports.
"""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.collations import user_collation
from txndb.sql.catalog.acl.lists import CREATE, MAINTAIN, USAGE, Owned
from txndb.sql.catalog.dependencies import definitions_in
from txndb.sql.catalog.descriptors import MAINTAIN_ID, Descriptor, FunctionDesc, SchemaDesc, TypeDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.lookup import must_own_named, schema_id_of
from txndb.sql.ddl.objects.text_search import SEARCH_KINDS, maybe_search_object
from txndb.sql.ddl.objects.types import maybe_type
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.types.core import USER_TYPES, type_owner


def check_comment(c: DdlContext, node: ast.Comment) -> None:
    if node.kind not in (
        ObjectKind.COLUMN,
        ObjectKind.LARGE_OBJECT,
    ):  # These are checked when they are looked up.
        must_own(c, node.kind, node.on or node.name)


def check_create(c: DdlContext, node: ast.Statement) -> None:
    c.acl_checker.must_have(c.database, CREATE)


def check_createdb(c: DdlContext, node: ast.Statement) -> None:
    if not c.acl_checker.has_attribute("createdb"):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied to create database")


def _no_relation(c: DdlContext, kind: ObjectKind, name: ast.Name) -> Owned | None:
    here = c.info.database_id
    match kind:
        case ObjectKind.SCHEMA:
            return c.catalog.schema(name.name, here)
        case ObjectKind.DATABASE:
            return c.catalog.database(name.name)
        case ObjectKind.TABLESPACE:
            return c.catalog.tablespace(name.name)
        case ObjectKind.EXTENSION:
            return c.catalog.extension(here, name.name)
        case ObjectKind.COLLATION:
            return user_collation(c.statement(), name)
        case ObjectKind.SEARCH_CONFIGURATION | ObjectKind.SEARCH_DICTIONARY:
            return maybe_search_object(c, kind, name)
        case ObjectKind.PUBLICATION:
            return c.catalog.publication(here, name.name)
        case ObjectKind.SUBSCRIPTION:
            return c.catalog.subscription(here, name.name)
    return maybe_type(c, name)


def must_own(c: DdlContext, kind: ObjectKind, name: ast.Name, *, or_its_schema: bool = False) -> None:
    """Raise 42501 unless the user owns the named object or, with `or_its_schema`, its schema."""
    if c.acl_checker.superuser:
        return
    if kind in (
        ObjectKind.SCHEMA,
        ObjectKind.DATABASE,
        ObjectKind.TABLESPACE,
        ObjectKind.EXTENSION,
        ObjectKind.TYPE,
        ObjectKind.DOMAIN,
        ObjectKind.COLLATION,
        *SEARCH_KINDS,
        ObjectKind.PUBLICATION,
        ObjectKind.SUBSCRIPTION,
    ):
        found = _no_relation(c, kind, name)
        if found is not None and not (or_its_schema and owns_schema(c, getattr(found, "schema_id", 0))):
            c.acl_checker.must_own(found)
    elif not (or_its_schema and owns_schema(c, schema_id_of(c.catalog, c.info, name))):
        must_own_named(c.catalog, c.info, name)


def must_maintain(c: DdlContext, node: ast.Reindex | ast.Refresh) -> None:
    """Raise 42501 unless the user may run REINDEX or REFRESH."""
    if isinstance(node, ast.Refresh) or not node.is_for_many_tables:
        must_own_named(c.catalog, c.info, node.name, or_have=MAINTAIN)
    elif not c.acl_checker.acts_for(MAINTAIN_ID):
        must_own(c, node.kind, ast.Name((node.name.name or c.info.database,)))


def owns_schema(c: DdlContext, schema_id: int) -> bool:
    """Whether the user owns the schema, and so may drop any object in it."""
    schema = c.catalog.by_id(schema_id)
    return isinstance(schema, SchemaDesc) and c.acl_checker.owns(schema)


def must_create_in(c: DdlContext, schema_id: int, role_id: int = 0) -> None:
    """Require CREATE on the schema of an object that is renamed, moved or given a new owner."""
    schema = c.catalog.by_id(schema_id)
    if isinstance(schema, SchemaDesc) and schema.name != c.info.temporary and not c.acl_checker.superuser:
        c.acl_checker.of(role_id or c.info.role_id).must_have(schema, CREATE)


def must_allow_results(c: DdlContext, before: Catalog) -> None:
    """Check the privileges that a statement's catalog changes since `before` require, after it has run.

    The user needs USAGE on each newly used type, and CREATE on the schema of each renamed or moved object.
    """
    if c.info.acl_checker(before).superuser:
        return
    for was, now in c.changes_since(before):
        if now is None:
            continue
        used_ids = _types_of(now) - _types_of(was)
        used_ids |= _used_by_expressions(now) - _used_by_expressions(was)
        for used in map(c.catalog.by_id, sorted(used_ids)):
            if isinstance(used, TypeDesc) and used.range_id:  # A multirange has the privileges of its range.
                used = c.catalog.by_id(used.range_id)
            if isinstance(used, TypeDesc):
                c.acl_checker.must_have(used, USAGE)
        schema_id = getattr(now, "schema_id", 0)
        if was is not None and (was.name, getattr(was, "schema_id", 0)) != (now.name, schema_id):
            must_create_in(c, schema_id)


def _types_of(found: Descriptor | None) -> set[int]:
    parts = (
        (*found.arguments, found.result) if isinstance(found, FunctionDesc) else getattr(found, "columns", ())
    )
    typed = [(part.domain_id, part.type_oid) for part in parts]
    if isinstance(found, TypeDesc):
        typed += [(found.domain_id, found.base_oid), (0, found.subtype_oid)]
    return {domain_id or type_owner(oid) for domain_id, oid in typed if domain_id or oid >= USER_TYPES}


def _used_by_expressions(found: Descriptor | None) -> set[int]:
    return {used_id for definition in definitions_in(found) for used_id in definition.used_ids}
