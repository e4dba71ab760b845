"""CREATE, ALTER and DROP SUBSCRIPTION.

A statement that changes the publisher commits in steps, and holds no lock while it waits for the publisher.

Invariant: while a slot that CREATE SUBSCRIPTION has asked for may exist, a subscription names it (rule X28).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import SubscriptionDesc
from txndb.sql.commands.jobs import require_writable
from txndb.sql.commands.subscriptions.options import (
    OF_CREATE,
    SETTABLE,
    Options,
    changed_publications,
    distinct_publications,
)
from txndb.sql.commands.subscriptions.sequences import refresh_sequences, warn_about_sequences
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.subscriptions import check_subscription_name_free, find_subscription
from txndb.sql.job_types.subscriptions.definition import (
    check_unchanged,
    connected,
    other_system,
    remove,
    run_ddl_step,
    set_members,
    store,
)
from txndb.sql.parse.ast.replication import (
    AlterSubscription,
    CreateSubscription,
    DropSubscription,
    SubscriptionAction,
)
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.subscriptions.connection import PublisherError
from txndb.sql.subscriptions.conninfo import Conninfo
from txndb.sql.subscriptions.publisher import Publisher
from txndb.sql.subscriptions.state import JobState, Progress, Secrets
from txndb.sql.types.lsn import format_lsn

SUBSCRIPTIONS_MAX: Final = 100
_DETACH_HINT: Final = "To leave the slot alone, disable the subscription, and then SET (slot_name = NONE)."
_REFUSALS: Final = ("0A", "42", "53", "55")
"""The classes of errors after which the publisher has certainly created no slot."""
_LIST_CHANGES: Final = (
    SubscriptionAction.SET_PUBLICATION,
    SubscriptionAction.ADD_PUBLICATION,
    SubscriptionAction.DROP_PUBLICATION,
)
_OPTIONS_BY_ACTION: Final[dict[SubscriptionAction, tuple[str, ...]]] = {
    SubscriptionAction.SET: SETTABLE,
    SubscriptionAction.SKIP: ("lsn",),
    SubscriptionAction.REFRESH_PUBLICATION: ("copy_data",),
    **dict.fromkeys(_LIST_CHANGES, ("copy_data", "refresh")),
}


def _refuse_block(block: Block | None, what: str) -> None:
    if block is not None:
        raise sql_error(SqlState.ACTIVE_SQL_TRANSACTION, f"{what} cannot run inside a transaction block")


def _require_writable(session: Session, block: Block | None, tag: str) -> None:
    if block is None:
        require_writable(session, tag)
    else:
        block.write_txn(tag)


async def _published_tables(session: Session, publisher: Publisher) -> list[list[str]]:
    for name in await publisher.missing_publications():
        session.notice(
            "WARNING", SqlState.UNDEFINED_OBJECT, f'publication "{name}" does not exist on the publisher'
        )
    return await publisher.tables()


async def _read(name: str, c: DdlContext) -> tuple[SubscriptionDesc, Secrets]:
    subscription = find_subscription(c, name)
    return subscription, await JobState(subscription.job_number).read(c.txn, Secrets)


# --- CREATE


class _Creation:
    """The steps of one CREATE SUBSCRIPTION."""

    def __init__(self, session: Session, node: CreateSubscription) -> None:
        self._session = session
        options = Options(node.options, OF_CREATE)
        self._connects = options.flag("connect", default=True)
        if not self._connects:
            options.require_off(("enabled", "create_slot", "copy_data"), "connect = false", default=False)
        if not (slot_name := options.slot_name(node.name)):
            options.require_off(("enabled", "create_slot"), "slot_name = NONE", default=self._connects)
        self._creates_slot = options.flag("create_slot", default=self._connects)
        self._copies = options.flag("copy_data", default=self._connects)
        conninfo = Conninfo(node.connection)
        self._secrets = Secrets(conninfo.secrets)
        self._wanted = SubscriptionDesc(
            id=0,
            database_id=session.context.info.database_id,
            schema_id=0,
            name=node.name,
            connection=conninfo.without_secrets,
            publications=distinct_publications(node.publications),
            slot_name=slot_name,
            is_enabled=options.flag("enabled", default=self._connects),
            disable_on_error=options.flag("disable_on_error", default=False),
        )

    async def run(self, block: Block | None) -> None:
        session = self._session
        if self._creates_slot:
            _refuse_block(block, "CREATE SUBSCRIPTION ... WITH (create_slot = true)")
        if not self._connects:
            await run_ddl_step(session, block, partial(self._define, []))
            hint = "Create its slot, enable it, and run ALTER SUBSCRIPTION ... REFRESH PUBLICATION."
            session.notice("WARNING", SqlState.WARNING, "the subscription has no tables yet", hint)
            return
        await run_ddl_step(session, block, self._check)
        async with connected(session, self._wanted, self._secrets) as publisher:
            slot_name = self._wanted.slot_name
            tables = await _published_tables(session, publisher)
            if self._creates_slot and await publisher.confirmed_lsn(slot_name) is not None:
                raise sql_error(
                    SqlState.DUPLICATE_OBJECT,
                    f'replication slot "{slot_name}" already exists on the publisher',
                )
            subscription = await run_ddl_step(session, block, partial(self._define, tables))
            if self._creates_slot:
                await self._create_slot(publisher, subscription)

    async def _check(self, c: DdlContext) -> None:
        check_subscription_name_free(c, self._wanted.name)
        if len(c.catalog.tracking(None).subscriptions()) >= SUBSCRIPTIONS_MAX:
            raise sql_error(
                SqlState.CONFIGURATION_LIMIT_EXCEEDED,
                f"a cluster can have at most {SUBSCRIPTIONS_MAX} subscriptions",
            )

    async def _define(self, tables: list[list[str]], c: DdlContext) -> SubscriptionDesc:
        await self._check(c)
        is_enabled = self._wanted.is_enabled and not self._creates_slot
        subscription = c.owned(replace(self._wanted, id=await c.new_oid(), is_enabled=is_enabled))
        subscription = await store(self._session, c, subscription)
        JobState(subscription.job_number).put(c.txn, self._secrets)
        await set_members(c, subscription, tables, copy_data=self._copies)
        return subscription

    async def _create_slot(self, publisher: Publisher, subscription: SubscriptionDesc) -> None:
        session = self._session
        try:
            system_id = await publisher.system_id()
            lsn = await publisher.create_slot(subscription.slot_name)
            progress = Progress(lsn=lsn, system_id=system_id, has_new_slot=False)
            await run_ddl_step(session, None, partial(self._start, subscription, progress))
        except (TxndbError, asyncio.CancelledError) as error:
            if isinstance(error, PublisherError) and error.code.startswith(_REFUSALS):
                await run_ddl_step(session, None, partial(remove, session, subscription))
            else:
                message = (
                    f'subscription "{subscription.name}" remains, because its replication slot may exist'
                )
                session.notice("WARNING", SqlState.WARNING, message, "DROP SUBSCRIPTION removes both.")
            raise
        message = f'created replication slot "{subscription.slot_name}" on publisher'
        session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message)

    async def _start(self, subscription: SubscriptionDesc, progress: Progress, c: DdlContext) -> None:
        check_unchanged(c, subscription)
        await store(self._session, c, replace(subscription, is_enabled=self._wanted.is_enabled))
        JobState(subscription.job_number).put(c.txn, progress)


async def create_subscription(
    session: Session, node: CreateSubscription, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    _require_writable(session, block, "CREATE SUBSCRIPTION")
    await _Creation(session, node).run(block)
    return Result("CREATE SUBSCRIPTION")


# --- ALTER


async def alter_subscription(
    session: Session, node: AlterSubscription, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    _require_writable(session, block, "ALTER SUBSCRIPTION")
    action = node.action
    options = Options(node.options, _OPTIONS_BY_ACTION.get(action, ()))
    if action == SubscriptionAction.REFRESH_SEQUENCES:
        _refuse_block(block, "ALTER SUBSCRIPTION ... REFRESH SEQUENCES")
        async with connected(
            session, *await run_ddl_step(session, None, partial(_read, node.name))
        ) as publisher:
            await refresh_sequences(session, publisher)
    elif action == SubscriptionAction.REFRESH_PUBLICATION or options.flag(
        "refresh", default=action in _LIST_CHANGES
    ):
        await _refresh(session, node, block, copy_data=options.flag("copy_data", default=True))
    else:
        subscription = await run_ddl_step(session, block, partial(_alter, session, node, options))
        if action == SubscriptionAction.DISABLE:
            await warn_about_sequences(session, subscription)
    return Result("ALTER SUBSCRIPTION")


async def _refresh(
    session: Session, node: AlterSubscription, block: Block | None, *, copy_data: bool
) -> None:
    """Fetch the list of tables. Unlike PostgreSQL, this also works while the subscription is disabled."""
    before, secrets = await run_ddl_step(session, block, partial(_read, node.name))
    after = replace(before, publications=changed_publications(before, node))
    _refuse_block(block, "ALTER SUBSCRIPTION with refresh")
    async with connected(session, after, secrets) as publisher:
        tables = await _published_tables(session, publisher)

    async def change(c: DdlContext) -> None:
        check_unchanged(c, before)
        await set_members(c, await store(session, c, after), tables, copy_data=copy_data)

    await run_ddl_step(session, None, change)


def _altered(subscription: SubscriptionDesc, node: AlterSubscription, options: Options) -> SubscriptionDesc:
    match node.action:
        case SubscriptionAction.CONNECTION:
            return replace(subscription, connection=Conninfo(node.connection).without_secrets)
        case SubscriptionAction.ENABLE | SubscriptionAction.DISABLE:
            return replace(subscription, is_enabled=node.action == SubscriptionAction.ENABLE)
        case SubscriptionAction.SKIP:
            return replace(subscription, skip_lsn=options.skip_lsn())
        case SubscriptionAction.SET:
            return replace(
                subscription,
                slot_name=options.slot_name(subscription.slot_name),
                disable_on_error=options.flag("disable_on_error", default=subscription.disable_on_error),
            )
    return replace(subscription, publications=changed_publications(subscription, node))


async def _alter(
    session: Session, node: AlterSubscription, options: Options, c: DdlContext
) -> SubscriptionDesc:
    subscription = _altered(find_subscription(c, node.name), node, options)
    if subscription.is_enabled and not subscription.slot_name:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, "an enabled subscription must have a slot name"
        )
    subscription = await store(session, c, subscription)
    state = JobState(subscription.job_number)
    progress = await state.read(c.txn, Progress)
    if node.action == SubscriptionAction.CONNECTION:
        state.put(c.txn, Secrets(Conninfo(node.connection).secrets))
    elif "slot_name" in options.values:
        state.put(c.txn, replace(progress, has_new_slot=True))
    elif 0 < options.skip_lsn() < progress.lsn:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f"cannot skip {format_lsn(subscription.skip_lsn)}: the subscription is at {format_lsn(progress.lsn)}",
        )
    return subscription


# --- DROP


async def drop_subscription(
    session: Session, node: DropSubscription, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    _require_writable(session, block, "DROP SUBSCRIPTION")
    try:
        subscription, secrets = await run_ddl_step(session, block, partial(_read, node.name))
    except SqlError as error:
        if not (node.if_exists and error.code == SqlState.UNDEFINED_OBJECT):
            raise
        session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, f"{error.message}, skipping")
        return Result("DROP SUBSCRIPTION")
    if subscription.slot_name:
        _refuse_block(block, "DROP SUBSCRIPTION")
        try:
            async with connected(session, subscription, secrets) as publisher:
                subscription = await _drop_slot(session, subscription, publisher)
        except PublisherError as error:
            error.hint = _DETACH_HINT
            raise
    await warn_about_sequences(session, subscription)
    await run_ddl_step(session, block, partial(remove, session, subscription))
    return Result("DROP SUBSCRIPTION")


async def _drop_slot(
    session: Session, subscription: SubscriptionDesc, publisher: Publisher
) -> SubscriptionDesc:
    """Disable a subscription, and drop its slot unless an interrupted DROP SUBSCRIPTION already has."""
    system_id = await publisher.system_id()

    async def disable(c: DdlContext) -> SubscriptionDesc:
        check_unchanged(c, subscription)
        disabled = await store(session, c, replace(subscription, is_enabled=False))
        progress = await JobState(disabled.job_number).read(c.txn, Progress)
        if not progress.has_new_slot and progress.system_id != system_id:
            raise other_system(subscription, _DETACH_HINT)
        return disabled

    disabled = await run_ddl_step(session, None, disable)
    slot = f'replication slot "{subscription.slot_name}"'
    message = f"dropped {slot} on publisher"
    try:
        await publisher.drop_slot(subscription.slot_name)
    except PublisherError as error:
        if error.code != SqlState.UNDEFINED_OBJECT:
            raise
        message = f"{slot} does not exist on the publisher, skipping"
    session.notice("NOTICE", SqlState.SUCCESSFUL_COMPLETION, message)
    return disabled
