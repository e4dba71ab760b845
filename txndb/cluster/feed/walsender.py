"""Runs START_REPLICATION: streams a slot's changes over a connection, and takes the consumer's feedback.

Five tasks run side by side, so that none waits for another. They send changes, send keepalives, read the feedback,
store the confirmed position, and check that the slot can be reached. The first to end stops the others.

Invariants:
1. A keepalive never passes a commit that is not completely sent (rule X8).
2. While the consumer does not read, nothing more is decoded or buffered for it.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from txndb.exceptions import ProtocolError, SessionTimeoutError, TxndbError, UnavailableError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.pgwire.replication import (
    COPY_BOTH_RESPONSE,
    Keepalive,
    StatusUpdate,
    XLogData,
    parse_consumer_message,
)
from txndb.primitives.ids import make_timestamp
from txndb.sql.bridge import bridged
from txndb.sql.catalog.slots import STOPPING, Slot
from txndb.sql.replication.claim import Claim
from txndb.sql.replication.commands import StartReplication
from txndb.sql.replication.feed import Window
from txndb.sql.replication.plugin import PluginContext
from txndb.sql.replication.positions import LSNS_PER_S, commit_lsn, current_lsn, end_lsn
from txndb.sql.replication.stream import Stream, Transaction
from txndb.sql.session.session import Session
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.encodings import UTF8, find_encoding
from txndb.sql.types.lsn import format_lsn

KEEPALIVE_S: Final = 1.0
QUIET_S: Final = 2.0
"""A stream that has been current for this long without a transaction sleeps until something changes."""
SLEEP_SHARE: Final = 0.25
SLEEP_S_MAX: Final = 5.0
"""It still advances its position, after that share of the time for which it has been quiet, or after this long."""
FLUSH_BYTES: Final = 64 * 1024
CATCH_UP_US: Final = 10_000_000
"""A longer window is read as background work."""
FUTURE_START_MAX: Final = LSNS_PER_S
"""How far a start position may lie ahead of this node's clock, because another node may have reported it."""


class Connection(Protocol):
    """The consumer's connection. See `txndb.server.pg.stream.PgStream`."""

    queue: deque[frontend.FrontendMessage | Malformed]
    out: list[bytes]
    writing_paused: bool
    gone: bool

    async def next(self) -> frontend.FrontendMessage | Malformed: ...
    def flush(self) -> None: ...
    async def drain(self) -> None: ...
    def join_copy_data(self, *, is_on: bool) -> None: ...


async def start_replication(connection: Connection, session: Session, command: StartReplication) -> None:
    """Stream until the consumer sends CopyDone."""
    services = session.services
    if command.start_lsn > current_lsn(services.kv) + FUTURE_START_MAX:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"requested starting point {format_lsn(command.start_lsn)} is ahead of the current position",
        )
    claim = Claim(services.kv, session.context.info, command.name)
    streaming = asyncio.create_task(_stream_slot(connection, session, command, claim))
    try:
        await asyncio.shield(streaming)
    except asyncio.CancelledError:
        if (
            claim.use.state != STOPPING
        ):  # A consumer that disconnects must not interrupt the storing of its position.
            streaming.cancel()
        await asyncio.gather(streaming, return_exceptions=True)
        raise
    connection.out.append(backend.COPY_DONE)
    connection.out.append(backend.command_complete("COPY 0"))


async def _stream_slot(
    connection: Connection, session: Session, command: StartReplication, claim: Claim
) -> None:
    try:
        slot = await claim.acquire()
        encoding = find_encoding(session.parameters["client_encoding"])
        context = PluginContext(session.env, encoding if encoding is not None and encoding.codec else UTF8)
        stream = Stream(session.services, context, slot, command.options, command.start_lsn)
        claim.use.sent_lsn = stream.position
        await stream.open()
        await WalSender(connection, session, claim, stream).run(slot)
    finally:
        await claim.release()


def _fatal(error: TxndbError) -> SessionTimeoutError:
    """Return an error that ends the connection."""
    return SessionTimeoutError(error.code, error.message)


class WalSender:
    """The state of one running stream."""

    def __init__(self, connection: Connection, session: Session, claim: Claim, stream: Stream) -> None:
        self._connection = connection
        self._session = session
        self._services = session.services
        self._claim = claim
        self._use = claim.use
        self._stream = stream
        self._last_commit_lsn = 0
        self._unflushed_bytes = 0
        self._timeout_s = session.context.timeouts.wal_sender_s
        self._heard_s = self._quiet_since_s = asyncio.get_running_loop().time()

    async def run(self, slot: Slot) -> None:
        self._connection.join_copy_data(is_on=False)
        self._connection.out.append(COPY_BOTH_RESPONSE)
        work = (
            self._read_feedback(),
            self._send_keepalives(),
            self._send_changes(),
            self._claim.keep_storing(slot),
            self._claim.keep_checking(),
        )
        tasks = list(map(asyncio.create_task, work))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            next(task for task in tasks if task.done()).result()
        finally:
            self._use.state = STOPPING
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._take_last_feedback()
            self._connection.join_copy_data(is_on=True)

    # --- sending

    async def _send_changes(self) -> None:
        while True:
            try:
                await self._send_window()
            except UnavailableError:  # The stream waits for a range for as long as its consumer does.
                await asyncio.sleep(KEEPALIVE_S)
                self._end_quiet()
            self._use.sent_lsn = self._stream.position
            self._send_keepalive()

    async def _send_window(self) -> None:
        stream = self._stream
        scheduler = self._services.scheduler
        since = stream.resolved_ts
        window = await self._next_window()
        end = window.end
        is_behind = end - since > make_timestamp(CATCH_UP_US)
        self._use.state = "catchup" if is_behind else "streaming"
        self._use.awaited_ranges = window.awaited_ranges
        tenant = scheduler.background if is_behind else self._session.context.flow.tenant
        await scheduler.run_for(tenant, partial(self._advance, window), holds_locks=True)
        if is_behind or not since < end == stream.resolved_ts:
            self._end_quiet()

    async def _next_window(self) -> Window:
        spans = await self._stream.open()
        quiet_s = asyncio.get_running_loop().time() - self._quiet_since_s
        self._use.is_sleeping = quiet_s >= QUIET_S
        sleep_s = min(SLEEP_SHARE * quiet_s, SLEEP_S_MAX) if self._use.is_sleeping else 0
        try:
            return await self._services.feed.next_window(spans, self._stream.resolved_ts, sleep_s)
        finally:
            self._use.is_sleeping = False

    def _end_quiet(self) -> None:
        self._quiet_since_s = asyncio.get_running_loop().time()

    async def _advance(self, window: Window) -> None:
        await bridged(self._stream.advance(window, self._claim.check, self._send_transaction))

    async def _send_transaction(self, transaction: Transaction) -> bool:
        connection = self._connection
        use = self._use
        now_us = self._services.wall_us() - UNIX_EPOCH_US
        self._last_commit_lsn = commit_lsn(transaction.commit_us)
        use.unconfirmed_lsn = use.unconfirmed_lsn or self._last_commit_lsn
        for lsn, content in transaction.messages():
            if self._unflushed_bytes >= FLUSH_BYTES or connection.writing_paused:
                self._flush()
                await (connection.drain() if connection.writing_paused else asyncio.sleep(0))
            message = backend.copy_lines((XLogData(lsn, now_us, content).encode(),))
            connection.out.append(message)
            self._unflushed_bytes += len(message)
            self._claim.sent_bytes += len(content)
        self._claim.sent_transactions += 1
        self._end_quiet()
        use.sent_lsn = end_lsn(transaction.commit_us)
        return True

    def _flush(self) -> None:
        self._unflushed_bytes = 0
        self._connection.flush()

    def _send_keepalive(self, *, wants_reply: bool = False) -> None:
        if not self._connection.writing_paused:
            keepalive = Keepalive(self._use.sent_lsn, self._services.wall_us() - UNIX_EPOCH_US, wants_reply)
            self._connection.out.append(backend.copy_lines((keepalive.encode(),)))
        self._flush()

    async def _send_keepalives(self) -> None:
        """Send keepalives also during scans and stalls, and disconnect a consumer that stays silent."""
        timeout_s = self._timeout_s or math.inf
        while True:
            silent_s = asyncio.get_running_loop().time() - self._heard_s
            if silent_s > timeout_s and not self._connection.queue:
                raise SessionTimeoutError(
                    SqlState.CONNECTION_FAILURE, "terminating connection due to wal_sender_timeout"
                )
            self._send_keepalive(wants_reply=silent_s > timeout_s / 2)
            await asyncio.sleep(min(KEEPALIVE_S, timeout_s / 4))

    # --- receiving

    async def _read_feedback(self) -> None:
        while not isinstance(message := await self._connection.next(), frontend.CopyDone):
            self._heard_s = asyncio.get_running_loop().time()
            if isinstance(message, frontend.Terminate):
                self._connection.queue.appendleft(message)
                return
            if isinstance(message, Malformed):
                raise _fatal(message.error)
            if not isinstance(message, frontend.CopyData):
                raise _fatal(
                    ProtocolError(f"unexpected message during replication: {type(message).__name__}")
                )
            try:
                self._on_status(parse_consumer_message(message.data))
            except ProtocolError as error:
                raise _fatal(error) from None

    def _take_last_feedback(self) -> None:
        """Handle the feedback that a consumer sent just before it disconnected."""
        queue = self._connection.queue
        with suppress(ProtocolError):
            while (
                self._connection.gone and queue and isinstance(message := queue.popleft(), frontend.CopyData)
            ):
                self._on_status(parse_consumer_message(message.data))

    def _on_status(self, status: StatusUpdate | None) -> None:
        if status is None:
            return
        use = self._use
        use.reply_us = self._services.wall_us()
        use.written_lsn = status.written_lsn
        use.applied_lsn = status.applied_lsn
        # A position in the future must not go on confirming as time passes.
        present = end_lsn(self._services.kv.clock.time.now_us())
        use.flushed_lsn = max(use.flushed_lsn, min(status.flushed_lsn, max(present, use.sent_lsn)))
        if use.unconfirmed_lsn:
            is_current = use.flushed_lsn >= self._last_commit_lsn - 1  # That is the LSN of the last change.
            use.unconfirmed_lsn = 0 if is_current else max(use.unconfirmed_lsn, use.flushed_lsn)
        if status.wants_reply:
            self._send_keepalive()
