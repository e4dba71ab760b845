"""SET, RESET and SHOW of parameters."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    RoleDesc,
    SearchConfigurationDesc,
    Setting,
)
from txndb.sql.catalog.name_lists import setting_text
from txndb.sql.catalog.names import split_name
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.setting_descriptions import describe_setting
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.tablespaces import BUILT_IN_TABLESPACES, check_default_tablespace
from txndb.sql.catalog.text_search import find_search_oid
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.acl.roles import must_manage
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.databases import store_template
from txndb.sql.ddl.role_names import find_role, must_not_be_reserved
from txndb.sql.parse import ast
from txndb.sql.session import modes
from txndb.sql.session.api import Result, text_columns
from txndb.sql.session.blocks.block import Block, reading
from txndb.sql.session.configuration.settings import (
    AUTHORIZATION,
    COMPATIBILITY,
    GUARDED,
    ROLE,
    display_name,
    warn_if_misleading,
)
from txndb.sql.session.ddl_attempts import DdlAttempt, run_in_turn
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.monitoring.audit import audit_line
from txndb.sql.session.parameters import DATABASE_VERSION_SETTINGS, TRANSACTION_PARAMETERS, FunctionParameters
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.types.search.configurations import built_in_oid


async def set_setting(
    session: Session, node: ast.SetParameter, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    name = node.name
    value = _set_value(node)
    if node.local and block is None:
        session.notice(
            "WARNING", SqlState.NO_ACTIVE_SQL_TRANSACTION, "SET LOCAL can only be used in transaction blocks"
        )
        return Result("SET")
    if name in TRANSACTION_PARAMETERS:
        await modes.set_parameter(session.transactions, block, name, value)
        return Result("SET")
    await _set(session, block, name, value, local=node.local)
    session.transactions.settings_changed()
    return Result("SET")


async def _set(session: Session, block: Block | None, name: str, value: str | None, *, local: bool) -> None:
    if name.lower() == "default_tablespace" and value and value not in BUILT_IN_TABLESPACES:
        with reading(session.services, block) as used:
            check_default_tablespace(await used.catalog_use.tracking_catalog(), value)
    if name.lower() == "default_text_search_config" and value and not built_in_oid("regconfig", value):
        value = await _qualified_configuration(session, block, value)
    async with session.context.using_newest_catalog(block) if name.lower() in GUARDED else nullcontext():
        session.context.settings.set_for(name, value, local=local)
    warn_if_misleading(name, value, session.context.locks.warn)


async def _qualified_configuration(session: Session, block: Block | None, value: str) -> str:
    """Return the name of a user's text search configuration with its schema. Raise 22023 if there is none."""
    try:
        parts = split_name(value)
    except SqlError:
        raise SETTINGS["default_text_search_config"].invalid(value) from None
    async with session.context.using_newest_catalog(block) as catalog:
        oid = find_search_oid(CatalogContext(catalog, session.context.info), "regconfig", parts)
        if oid is None:
            raise SETTINGS["default_text_search_config"].invalid(value)
        stored = catalog.by_id(oid)
        return qualified(catalog, stored) if isinstance(stored, SearchConfigurationDesc) else value


def _set_value(node: ast.SetParameter) -> str | None:
    return setting_text(node.name, node.values) if node.values else None


async def reset_setting(
    session: Session, node: ast.ResetParameter, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    settings = session.context.settings
    if node.name is None:
        settings.reset_all()
    elif node.name in TRANSACTION_PARAMETERS:
        await modes.set_parameter(session.transactions, block, node.name, None)
    else:
        await _set(session, block, node.name, None, local=False)
    session.transactions.settings_changed()
    return Result("RESET")


async def show_setting(
    session: Session, node: ast.ShowParameter, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    parameters = FunctionParameters(session.transactions)
    if node.name == "all":
        rows: list[tuple[Datum, ...]] = [
            (one.name, parameters.show(key), describe_setting(one.name))
            for key, one in SETTINGS.items()
            if one.is_listed
        ]
        return Result("SHOW", text_columns("name", "setting", "description"), rows)
    if node.name in ("in_hot_standby", "transaction_read_only") and not (block and block.started):
        await session.context.confirm_site_role()
    if node.name in DATABASE_VERSION_SETTINGS:
        async with session.context.using_newest_catalog(block):
            value = parameters.show(node.name)
    else:
        value = parameters.show(node.name)
    return Result("SHOW", text_columns(display_name(node.name)), [(value,)])


async def alter_settings(
    session: Session, node: ast.AlterSettings, source: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    """Run `ALTER DATABASE` or `ALTER ROLE` with SET or RESET.

    The change applies to sessions that begin afterwards. Admission control settings also apply to existing sessions.
    """
    tag = "ALTER DATABASE" if node.role is None else "ALTER ROLE"
    name = node.change.name
    value = _set_value(node.change) if isinstance(node.change, ast.SetParameter) else None

    async def change(used: Block) -> Result:
        used.write_txn(tag)
        await used.catalog_use.catch_up()
        return await run_in_turn(session.transactions, used, partial(try_change, used))

    async def try_change(used: Block, attempt: DdlAttempt) -> Result:
        c = await ddl_context(session, used, tag, attempt)
        await store_template(c, node.database or "")
        owner, role_id = _owner(c, node)

        def is_fixed(key: str) -> bool:
            """Policies often rely on a custom setting, so its default is as protected as a superuser's parameter."""
            is_custom = "." in key and key not in SETTINGS
            return not c.acl_checker.superuser and (is_custom or (key in GUARDED and key != ROLE))

        if name and (is_fixed(name.lower()) or name.lower() == AUTHORIZATION):
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied to set parameter "{name}"')
        kept = [
            s
            for s in owner.settings
            if s.role_id != role_id or (s.name != name.lower() if name else is_fixed(s.name))
        ]
        if name is not None and value is not None:
            checked = session.context.settings.check(name, value)
            warn_if_misleading(name, value, session.context.locks.warn)
            # Release 0.22 knows `none` only as `postgres15`.
            is_none = name.lower() == COMPATIBILITY and checked == "none"
            is_too_new = is_none and c.kv.version_in_use < Since.COMPATIBILITY_NONE
            kept.append(Setting(name.lower(), "postgres15" if is_too_new else value, role_id))
        c.apply([msgspec.structs.replace(owner, settings=tuple(kept))])
        session.services.disk_reserve.check(c, node, c.x.catalog, c.catalog)
        await attempt.settle(c.catalog)
        used.catalog_use.set_catalog(c.catalog)
        used.audited += (await audit_line(session.context, source.text),)
        return Result(tag)

    return await (session.transactions.autocommit(change) if block is None else change(block))


def _owner(c: DdlContext, node: ast.AlterSettings) -> tuple[DatabaseDesc | RoleDesc, int]:
    """Return the database or role in whose descriptor the setting is stored, after checking the user's permission.

    The second value is the role's id for `ALTER ROLE ... IN DATABASE`, and 0 otherwise.
    """
    role = find_role(c, node.role or "")
    if node.role is not None:
        must_not_be_reserved(role.name)
    if role.id != c.info.role_id:
        must_manage(c, role, "alter")
    if node.database is None:
        return role, 0
    database = c.catalog.database(node.database)
    if database is None:
        raise sql_error(SqlState.INVALID_CATALOG_NAME, f'database "{node.database}" does not exist')
    if node.role is None:
        c.acl_checker.must_own(database)
    return database, 0 if node.role is None else role.id
