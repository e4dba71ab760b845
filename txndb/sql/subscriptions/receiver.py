"""Collects a replication stream into whole transactions, and sends the feedback (rules X20 and X21).

Invariants:
1. Only the position in the committed `Checkpoint` is confirmed. Feedback goes on while applying waits.
2. Reading pauses while the queue is full. A large transaction is kept in a scratch file.
3. `received_lsn` never passes a commit that is not completely received.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from txndb.exceptions import ProtocolError, TxndbError
from txndb.memory.budget import MemoryBudget
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.subscriptions.connection import Connection
from txndb.sql.subscriptions.pgoutput import (
    ROW_EVENTS,
    Begin,
    Commit,
    Relation,
    Truncate,
    changed_oid,
    parse_message,
)
from txndb.sql.subscriptions.state import Checkpoint
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.lsn import format_lsn

QUEUE_BYTES_MAX: Final = 1024 * 1024
MESSAGE_OVERHEAD_BYTES: Final = 150
RELATION_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit on the descriptions that one connection accumulates. A new connection starts without any."""
FEEDBACK_S: Final = 1.0
SILENT_US: Final = 900_000
"""Feedback asks for a reply only if the publisher has sent nothing for this long."""

SpooledChange = tuple[tuple[int, ...], bytes]
"""The numbers of a message's relations within its transaction, and the message."""


def _size_of(change: SpooledChange) -> int:
    return len(change[1]) + MESSAGE_OVERHEAD_BYTES


class SourceTransaction:
    """One of the publisher's transactions."""

    def __init__(self, commit_lsn: int, committed_us: int) -> None:
        self.commit_lsn = commit_lsn
        self.end_lsn = 0
        self.committed_us = committed_us
        """The time of its commit, by this node's clock."""
        self.relations: dict[Relation, int] = {}
        self.changes = Spool(_size_of)
        self.size_bytes = MESSAGE_OVERHEAD_BYTES
        self.truncates = False
        self.error: TxndbError | None = None
        """Why a part of it could not be received."""


class Receiver:
    """The `StreamHandler` of one connection."""

    def __init__(
        self,
        connection: Connection,
        checkpoint: Checkpoint,
        budget: MemoryBudget,
        wall_us: Callable[[], int],
        skip_lsn: int,
    ) -> None:
        self._connection = connection
        self._checkpoint = checkpoint
        self._budget = budget
        self._wall_us = wall_us
        self._skip_lsn = skip_lsn
        self._relations: dict[int, tuple[bytes, Relation]] = {}
        self._relation_bytes = 0
        self._open: SourceTransaction | None = None
        self.queue: deque[SourceTransaction] = deque()
        """The complete transactions that are not applied yet."""
        self._queued_bytes = 0
        self._has_room = asyncio.Event()
        self._has_news = asyncio.Event()
        self._error: TxndbError | None = None
        self.received_lsn = checkpoint.progress.lsn
        self.sent_us = 0
        self.received_us = 0

    @property
    def oldest(self) -> SourceTransaction | None:
        """The first transaction that is not applied yet."""
        return self.queue[0] if self.queue else self._open

    async def keep_receiving(self) -> None:
        """Fill the queue until the connection fails. `wait` reports the failure, once the queue is empty."""
        try:
            while True:
                while self._queued_bytes > QUEUE_BYTES_MAX:
                    self._has_room.clear()
                    await self._has_room.wait()
                await self._connection.receive(self)
                self.received_us = self._wall_us()
                self._has_news.set()
        except TxndbError as error:
            self._error = error
            self._has_news.set()

    async def keep_confirming(self) -> None:
        while True:
            is_silent = self._wall_us() - self.received_us >= SILENT_US
            self.confirm(wants_reply=is_silent and not self.queue)
            await asyncio.sleep(FEEDBACK_S)

    def confirm(self, *, wants_reply: bool = False) -> None:
        self._connection.confirm(self._checkpoint.progress.lsn, wants_reply=wants_reply)

    async def wait(self) -> None:
        """Wait for more messages."""
        if self._error is not None:
            raise self._error
        self._has_news.clear()
        await self._has_news.wait()

    def release_applied(self) -> None:
        """Drop the transactions that the checkpoint has passed, and confirm them."""
        while self.queue and self.queue[0].end_lsn <= self._checkpoint.progress.lsn:
            transaction = self.queue.popleft()
            transaction.changes.clear()
            self._queued_bytes -= transaction.size_bytes
        self._has_room.set()
        self.confirm()

    def close(self) -> None:
        """Delete the scratch files."""
        for transaction in filter(None, (*self.queue, self._open)):
            transaction.changes.clear()

    # --- messages

    def on_keepalive(self, lsn: int, sent_us: int, *, wants_reply: bool) -> None:
        self.sent_us = sent_us + UNIX_EPOCH_US
        if self._open is None:
            self.received_lsn = max(self.received_lsn, lsn)
        if wants_reply:
            self.confirm()

    def on_oversized(self, error: TxndbError) -> None:
        if (transaction := self._current()).commit_lsn != self._skip_lsn:
            transaction.error = error

    def on_payload(self, payload: bytes, sent_us: int) -> None:
        if payload[:1] in ROW_EVENTS:
            self._add_change((changed_oid(payload),), payload)
            return
        self.sent_us = sent_us + UNIX_EPOCH_US
        match message := parse_message(payload):
            case Begin():
                if self._open is not None:
                    raise ProtocolError(
                        "the publisher sent BEGIN before the COMMIT of the previous transaction"
                    )
                age_us = max(0, sent_us - message.commit_time_us)
                self._open = SourceTransaction(message.commit_lsn, max(1, self._wall_us() - age_us))
            case Commit():
                self._on_commit(message)
            case Relation():
                self._on_relation(message, payload)
            case Truncate():
                self._add_change(message.oids, payload)
                self._current().truncates = True

    def _current(self) -> SourceTransaction:
        if self._open is None:
            raise ProtocolError("the publisher sent a change or COMMIT without a preceding BEGIN")
        return self._open

    def _on_relation(self, relation: Relation, payload: bytes) -> None:
        if relation.oid in self._relations and self._relations[relation.oid][0] == payload:
            return
        self._relation_bytes += len(payload) + MESSAGE_OVERHEAD_BYTES
        if self._relation_bytes > RELATION_BYTES_MAX:
            raise ProtocolError(
                f"the publisher's Relation messages exceed the limit of {RELATION_BYTES_MAX} bytes"
            )
        self._relations[relation.oid] = payload, relation

    def _add_change(self, oids: tuple[int, ...], payload: bytes) -> None:
        transaction = self._current()
        if transaction.commit_lsn == self._skip_lsn:
            return
        used = transaction.relations
        try:
            change = tuple([used.setdefault(self._relations[oid][1], len(used)) for oid in oids]), payload
        except KeyError as error:
            raise ProtocolError(
                f"the publisher sent a change to relation OID {error} before its Relation message"
            ) from None
        transaction.changes.append(change, self._budget)
        transaction.size_bytes += _size_of(change)

    def _on_commit(self, commit: Commit) -> None:
        transaction = self._current()
        if not self.received_lsn <= transaction.commit_lsn == commit.commit_lsn < commit.end_lsn:
            raise ProtocolError(
                f"the publisher sent a COMMIT out of order: commit LSN {format_lsn(commit.commit_lsn)}, "
                f"end LSN {format_lsn(commit.end_lsn)}, BEGIN announced {format_lsn(transaction.commit_lsn)}, "
                f"already received up to {format_lsn(self.received_lsn)}"
            )
        transaction.end_lsn = commit.end_lsn
        self.received_lsn = commit.end_lsn
        self.queue.append(transaction)
        self._queued_bytes += transaction.size_bytes
        self._open = None
