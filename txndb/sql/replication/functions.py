"""The SQL functions for replication slots and log positions.

A function changes its slot in the caller's transaction, unless that is read-only. So the changes that a statement has
consumed are not lost when the server retries the statement.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait, yield_point
from txndb.sql.catalog.slots import Slot, put_slot, read_slot
from txndb.sql.catalog.virtual import CatalogContext, SessionEvalContext
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import Row
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.replication import slots
from txndb.sql.replication.commands import failover_error
from txndb.sql.replication.feed import Window
from txndb.sql.replication.plugin import Options, PluginContext
from txndb.sql.replication.positions import current_lsn, done_us, end_of, xid_of
from txndb.sql.replication.stream import Stream, StreamServices, Transaction
from txndb.sql.types.core import BOOL, BYTEA, INT4, NAME, PG_LSN, RECORD, TEXT, VOID, XID
from txndb.sql.types.lsn import format_lsn, from_datum, to_datum
from txndb.txn.api import Txn

T = TypeVar("T")
OPTION_ARGUMENTS_MAX: Final = 16
ROW_OVERHEAD_BYTES: Final = 250
WINDOW_BYTES_MIN: Final = 64 * 1024


class SlotFunctions:
    """The implementations of the functions on one node."""

    def __init__(self, services: StreamServices) -> None:
        self._services = services
        self._kv = services.kv

    def definitions(self) -> Iterator[CatalogFunction]:
        for name in ("pg_current_wal_lsn", "pg_current_wal_insert_lsn", "pg_current_wal_flush_lsn"):
            yield CatalogFunction(name, (), PG_LSN, self._current_lsn, volatility="v")
        function = partial(CatalogFunction, volatility="v", writes=True)
        creating = partial(function, optional=2, columns=((NAME, "slot_name"), (PG_LSN, "lsn")))
        yield creating(
            "pg_create_logical_replication_slot",
            (NAME, NAME, BOOL, BOOL, BOOL),
            RECORD,
            self._create,
            optional=3,
            parameters="slot_name plugin temporary=false twophase=false failover",
        )
        yield creating(
            "pg_copy_logical_replication_slot",
            (NAME, NAME, BOOL, NAME),
            RECORD,
            self._copy,
            parameters="src_slot_name dst_slot_name temporary plugin",
        )
        yield function("pg_drop_replication_slot", (NAME,), VOID, self._drop)
        columns = ((NAME, "slot_name"), (PG_LSN, "end_lsn"))
        yield function(
            "pg_replication_slot_advance",
            (NAME, PG_LSN),
            RECORD,
            self._advance,
            columns=columns,
            parameters="slot_name upto_lsn",
        )
        for verb in ("get", "peek"):
            for noun, data_type in (("changes", TEXT), ("binary_changes", BYTEA)):
                yield function(
                    f"pg_logical_slot_{verb}_{noun}",
                    (NAME, PG_LSN, INT4, *[TEXT] * OPTION_ARGUMENTS_MAX),
                    RECORD,
                    partial(self._changes, consumes=verb == "get", is_binary=data_type is BYTEA),
                    optional=OPTION_ARGUMENTS_MAX,
                    columns=((PG_LSN, "lsn"), (XID, "xid"), (data_type, "data")),
                    strict=False,
                    with_env=True,
                )

    def _current_lsn(self, context: CatalogContext) -> Datum:
        if context.info.on_standby:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                "recovery is in progress",
                hint="WAL control functions cannot be executed during recovery.",
            )
        return to_datum(current_lsn(self._kv))

    def _run(self, context: CatalogContext, work: Callable[[Txn], Awaitable[T]]) -> T:
        async def run() -> T:
            block = context.info.running
            if block is None or block.txn is None:
                return await slots.commit_alone(self._kv, work)
            block.forbid_yield()
            return await work(block.txn)

        slots.check_may_use_slots(context)
        return wait(run())

    def _create(
        self,
        context: CatalogContext,
        name: str,
        plugin: str,
        is_temporary: bool = False,
        two_phase: bool = False,
        failover: bool = False,
    ) -> list[Row]:
        if failover:
            raise failover_error()
        if two_phase:
            raise FeatureNotSupportedError("the decoding of prepared transactions is not supported")

        async def create(txn: Txn) -> Slot:
            return await slots.create_slot(
                self._kv,
                context.info,
                txn,
                name=name,
                plugin=plugin,
                position=current_lsn(self._kv),
                is_temporary=is_temporary,
            )

        return [(name, to_datum(self._run(context, create).confirmed_lsn))]

    def _copy(
        self,
        context: CatalogContext,
        source_name: str,
        name: str,
        is_temporary: bool | None = None,
        plugin: str = "",
    ) -> list[Row]:
        async def copy(txn: Txn) -> Slot:
            source = await read_slot(txn, source_name)
            if source is None or source.database_id != context.info.database_id:
                message = f'replication slot "{source_name}" does not exist in this database'
                raise sql_error(SqlState.UNDEFINED_OBJECT, message)
            source.check_valid()
            return await slots.create_slot(
                self._kv,
                context.info,
                txn,
                name=name,
                plugin=plugin or source.plugin,
                position=source.confirmed_lsn,
                is_temporary=source.is_temporary if is_temporary is None else is_temporary,
            )

        return [(name, to_datum(self._run(context, copy).confirmed_lsn))]

    def _drop(self, context: CatalogContext, name: str) -> str:
        self._run(context, partial(slots.drop_slot, context.info, name))
        return ""

    def _advance(self, context: CatalogContext, name: str, target: Datum) -> list[Row]:
        position = from_datum(target)
        if not position:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid target WAL LSN")

        async def advance(txn: Txn) -> Slot:
            slot = await slots.lock_for_reading(self._kv, context.info, name, txn)
            if position < slot.confirmed_lsn:
                raise sql_error(
                    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                    f"cannot advance replication slot to {format_lsn(position)}, "
                    f"minimum is {format_lsn(slot.confirmed_lsn)}",
                )
            slot = slots.confirmed_up_to(self._kv, slot, position)
            put_slot(txn, slot)
            return slot

        return [(name, to_datum(self._run(context, advance).confirmed_lsn))]

    def _changes(
        self,
        env: SessionEvalContext,
        name: str | None,
        upto_lsn: Datum,
        rows_max: int | None,
        *arguments: str,
        consumes: bool,
        is_binary: bool,
    ) -> Spool[Row]:
        if name is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "slot name must not be null")
        if len(arguments) % 2 or None in arguments:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "options must be pairs of a name and a value")
        options = Options(list(zip(arguments[::2], arguments[1::2], strict=True)))

        async def read(txn: Txn) -> Spool[Row]:
            slot = await slots.lock_for_reading(self._kv, env.session.info, name, txn)
            stream = Stream(self._services, PluginContext(env), slot, options)
            if stream.plugin.is_binary and not is_binary:
                raise FeatureNotSupportedError(
                    f'output plugin "{slot.plugin}" produces binary output, but this function expects text',
                    hint="Use pg_logical_slot_get_binary_changes or pg_logical_slot_peek_binary_changes.",
                )
            present = current_lsn(self._kv)
            result = _ChangeRows(self._services, rows_max, is_binary=is_binary)
            limit = 0 if upto_lsn is None else from_datum(upto_lsn)
            await result.read(stream, min(limit or present, present), txn.check)
            slot = replace(
                slot,
                sent_transactions=slot.sent_transactions + result.transaction_count,
                sent_bytes=slot.sent_bytes + result.size_bytes,
            )
            put_slot(
                txn,
                replace(slot, confirmed_lsn=max(slot.confirmed_lsn, stream.position)) if consumes else slot,
            )
            return result.rows

        return self._run(env.session, read)


class _ChangeRows:
    """Collects a stream's messages as rows. As in PostgreSQL, the limit is tested after each whole transaction."""

    def __init__(self, services: StreamServices, rows_max: int | None, *, is_binary: bool) -> None:
        self._budget = services.budget
        self._rows_max = rows_max
        self._is_binary = is_binary
        self.rows: Spool[Row] = Spool(lambda row: len(row[2]) + ROW_OVERHEAD_BYTES)
        self.transaction_count = 0
        self.size_bytes = 0

    def _wants_more(self) -> bool:
        return not self._rows_max or len(self.rows) < self._rows_max

    async def read(self, stream: Stream, position: int, check_slot: Callable[[], Awaitable[None]]) -> None:
        end = end_of(done_us(position))
        wanted_bytes = (
            WINDOW_BYTES_MIN + ROW_OVERHEAD_BYTES * self._rows_max if self._rows_max else sys.maxsize
        )
        while stream.resolved_ts < end and self._wants_more():
            await stream.open()
            await stream.advance(Window(end, wanted_bytes=wanted_bytes), check_slot, self._add)
            wanted_bytes *= 4

    async def _add(self, transaction: Transaction) -> bool:
        xid = xid_of(transaction.commit_us)
        shown_lsn = 0
        for lsn, content in transaction.messages():
            shown_lsn = lsn or shown_lsn
            self.rows.append(
                (to_datum(shown_lsn), xid, content if self._is_binary else content.decode()), self._budget
            )
            self.size_bytes += len(content)
            yield_point()
        self.transaction_count += 1
        return self._wants_more()
