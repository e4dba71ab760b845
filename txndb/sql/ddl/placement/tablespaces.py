"""CREATE, ALTER and DROP TABLESPACE. A tablespace is a group of co-located tables (rules N1 and N8)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from txndb.encoding.keys import GROUP_INDEX_ID
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, Descriptor, TablespaceDesc
from txndb.sql.catalog.parameters import STORAGE_PARAMETERS
from txndb.sql.catalog.tablespaces import (
    BUILT_IN_TABLESPACES,
    REFERENCE_TABLESPACE,
    find_tablespace,
    reference_tables,
)
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.role_names import find_role
from txndb.sql.parse import ast
from txndb.sql.parse.ast.objects import BUCKET_COUNT
from txndb.sql.parse.ast.statements import AlterTablespace, CreateTablespace

DEFAULT_BUCKET_COUNT: Final = 32


async def create_tablespace(c: DdlContext, node: CreateTablespace) -> str:
    if not c.acl_checker.superuser:
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE,
            f'permission denied to create tablespace "{node.name}"',
            hint="Must be superuser to create a tablespace.",
        )
    if node.location:
        raise FeatureNotSupportedError(
            "a tablespace cannot have a location",
            hint="A tablespace is a group of co-located tables. Use CONFIGURE ZONE to choose its nodes.",
        )
    if node.name == REFERENCE_TABLESPACE:
        _accept_reference_tablespace(c, node)
        return "CREATE TABLESPACE"
    _check_name_free(c, node.name)
    owner = find_role(c, node.owner or "")
    bucket_count = _bucket_count(node.options)
    c.apply([c.owned(TablespaceDesc(await c.new_oid(), node.name, bucket_count), owner.id)])
    return "CREATE TABLESPACE"


def _accept_reference_tablespace(c: DdlContext, node: CreateTablespace) -> None:
    """Accept the statement that pg_dumpall prints for the built-in tablespace of reference tables (rule N9)."""
    if node.options or (node.owner and find_role(c, node.owner).id != ROOT_ROLE_ID):
        raise FeatureNotSupportedError(f'tablespace "{node.name}" is built in, and takes no owner or options')
    c.note(f'tablespace "{node.name}" is built in, skipping')


def _check_name_free(c: DdlContext, name: str) -> None:
    if name.startswith("pg_"):
        detail = 'The prefix "pg_" is reserved for system tablespaces.'
        raise sql_error(SqlState.RESERVED_NAME, f'unacceptable tablespace name "{name}"', detail=detail)
    if name in BUILT_IN_TABLESPACES or c.catalog.tablespace(name) is not None:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'tablespace "{name}" already exists')


def _bucket_count(options: Sequence[tuple[str, str]], *, reset: bool = False) -> int:
    for name, _ in options:
        if name != BUCKET_COUNT:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized parameter "{name}"')
    if len(options) > 1:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'parameter "{BUCKET_COUNT}" specified more than once'
        )
    if reset or not options:
        return DEFAULT_BUCKET_COUNT
    return int(STORAGE_PARAMETERS[BUCKET_COUNT].parse(options[0][1]))


async def alter_tablespace(c: DdlContext, node: AlterTablespace) -> str:
    found = find_tablespace(c.catalog, node.name)
    c.acl_checker.must_own(found)
    bucket_count = _bucket_count(node.options, reset=node.reset)
    if bucket_count != found.bucket_count:
        hint = "Create another tablespace, and move the tables there with SET TABLESPACE."
        _must_be_empty(found.name, c.catalog.dependents(found.id), hint)
        c.apply([replace(found, bucket_count=bucket_count)])
    return "ALTER TABLESPACE"


def rename_tablespace(c: DdlContext, node: ast.Rename) -> None:
    found = find_tablespace(c.catalog, node.name.name)
    _check_name_free(c, node.new)
    c.apply([replace(found, name=node.new)])


def drop_tablespace(c: DdlContext, name: str, *, if_exists: bool) -> None:
    if if_exists and name not in BUILT_IN_TABLESPACES and c.catalog.tablespace(name) is None:
        c.note(f'tablespace "{name}" does not exist, skipping')
        return
    hint = "Drop its tables, or move them with SET TABLESPACE."
    if name == REFERENCE_TABLESPACE:
        # `pg_dumpall --clean` prints this statement.
        c.acl_checker.must_be_superuser(f'drop tablespace "{name}"')
        _must_be_empty(name, reference_tables(c.catalog), hint)
        c.note(f'tablespace "{name}" is built in, skipping')
        return
    found = find_tablespace(c.catalog, name)
    _must_be_empty(name, c.catalog.dependents(found.id), hint)
    # The collector treats all keys of the group as one dropped index. It then lets the buckets merge.
    c.discard_keys(IndexLocation(found.id, GROUP_INDEX_ID))
    c.apply([], [found.id])


def _must_be_empty(name: str, tables: Sequence[Descriptor], hint: str) -> None:
    if tables:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'tablespace "{name}" is not empty', hint=hint
        )
