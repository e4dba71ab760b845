"""The state of one attempt (try) of a read-write transaction, shared by the code that locks and commits for it.

Invariant: an attempt that has lost a lock stays wounded, and every later error gives the first reason (rule K7).
"""

from __future__ import annotations

import asyncio
from typing import TypeVar

from txndb.exceptions import InternalError, RetryError, reasons
from txndb.memory.budget import MemoryBudget, Reservation
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api
from txndb.resources.limits import NodeLimits
from txndb.txn.api import LockWaits, Validity
from txndb.txn.buffer.write_buffer import WriteBuffer
from txndb.txn.dispatch import unexpected_response
from txndb.txn.footprint import LockFootprint
from txndb.txn.state import CommitState
from txndb.txn.upgrades import UpgradeTracker
from txndb.txn.yield_state import YieldState

ResponseT = TypeVar("ResponseT", bound=api.Response)


class TimestampBounds:
    """The limits on an attempt's commit timestamp."""

    newest_seen = Timestamp(0)
    """The newest version that was read or overwritten. The commit timestamp must be higher (rule T5)."""
    snapshot_ts = Timestamp(0)
    """The transaction's snapshot under snapshot isolation, and otherwise 0 (rule I1)."""
    not_before = Timestamp(0)
    validity: Validity | None = None
    """The catalog lease, whose end moves while it is renewed (rule D3)."""

    @property
    def not_after(self) -> Timestamp:
        """The highest permitted commit timestamp (rule D1)."""
        return TIMESTAMP_MAX if self.validity is None else self.validity.not_after

    def observe(self, version: Timestamp) -> None:
        """Order the commit after a version."""
        if version > self.newest_seen:
            self.newest_seen = version


class Attempt:
    """One try of a read-write transaction: its buffered writes, locks, timestamp limits and commit state.

    If the commit has to restart, the same object continues under a new attempt id.
    """

    notes: WriteBuffer | None = None
    """See `Transaction.notes`."""
    reclaims_locks = False
    """Whether the gateway reports its locks to new leaders (rule Y3). Once cleared, this is never set again."""
    successor: api.TxnMeta | None = None
    """The next attempt, from before the leaseholders are told of it until it takes over (rule Y4)."""
    other_ids: tuple[bytes, ...] = ()
    """The ids of its predecessors and successors, under which a leaseholder may know its locks."""
    companion: Attempt | None = None
    """An attempt whose locks the commit validates too (rule K17)."""
    anchor = b""

    def __init__(
        self, meta: api.TxnMeta, limits: NodeLimits, memory: MemoryBudget, upgrades: UpgradeTracker
    ) -> None:
        self.meta = meta
        self.age = (meta.age_ts, meta.age_id)
        self.state = CommitState()
        self.buffer = WriteBuffer(limits, memory, meta.attempt)
        self.ingested_spans: set[tuple[bytes, bytes]] = set()
        """Spans that contain all keys that were written directly, instead of through the buffer."""
        self.footprint = LockFootprint()
        self.lock_memory: Reservation | None = None
        self.bounds = TimestampBounds()
        self.waits = LockWaits(limits.internal_lock_wait_us)
        self.yielding = YieldState(self.waits)
        self.upgrades = upgrades
        self.wound: api.Wounded | None = None
        """The reason why the attempt can only be rolled back."""
        self.cleanup: asyncio.Task[None] | None = None
        """The task that releases the locks after the attempt has ended."""
        self.is_awaited = False
        """Whether a leaseholder has reported that a request waits for this attempt's commit (rule M9)."""
        self.commit_wait_us = 0
        """The part of commit wait that did not overlap with replication."""
        self.committed_range_count = 0
        """The number of ranges that took part in the commit of its writes."""

    @property
    def can_commit(self) -> bool:
        """Whether the attempt is still running, and is not known to have lost a lock."""
        return self.wound is None and not self.state.has_ended

    def on_wound(self, reason: str, key: bytes = b"", winner: bytes = b"") -> None:
        """Record that a leaseholder has taken away this attempt's locks, so that its next request fails.

        The notice is ignored once a request that may commit has been sent, since only the recorded outcome counts then
        (rule M7). Likewise, only the validation of its reads counts once the attempt has yielded (rule K10).
        """
        if self.can_commit and not self.state.is_sealed and not self.yielding.read_ts:
            self.wound = api.Wounded(reason, key, winner)

    def check_not_wounded(self) -> None:
        """Raise `RetryError` if the attempt is known to have lost a lock."""
        if self.wound is not None:
            raise self.fail(self.wound.reason)

    def fail(self, reason: str, key: bytes = b"", winner: bytes = b"") -> RetryError:
        """Mark the attempt as wounded, and return the error to raise."""
        if self.wound is None:
            if reason == reasons.PAST_VALIDITY and self.bounds.validity is not None:
                reason = self.bounds.validity.end_reason()
                key = b""
            self.wound = api.Wounded(reason, key, winner)
        self.upgrades.note_abort()
        error = reasons.retry_error(self.wound.reason)
        if self.wound.winner:
            error.detail += f" The other transaction: {self.wound.winner.hex()}."
        error.key = self.wound.key
        return error

    def fail_after_yield(self) -> RetryError:
        """Fail an attempt that wants to write or to lock after it has yielded, and return the error to raise."""
        error = self.fail(reasons.WRITE_AFTER_YIELD, self.yielding.key)
        error.hint = "Retry the transaction. To keep the locks, read with FOR UPDATE or FOR SHARE."
        return error

    def expect(self, response: api.Response, expected: type[ResponseT]) -> ResponseT:
        """Like `dispatch.expect`, but fail the attempt if the response says that it was wounded."""
        if isinstance(response, expected):
            return response
        if isinstance(response, api.Wounded):
            raise self.fail(response.reason, response.key, response.winner)
        raise unexpected_response(response, expected)

    def check_catalog_lease(self, commit_ts: Timestamp) -> None:
        """Fail the attempt if the schema that it used may have changed by `commit_ts` (rule D1)."""
        if commit_ts > self.bounds.not_after:
            raise self.fail(reasons.PAST_VALIDITY)

    def free_memory(self) -> None:
        """Give the attempt's memory and scratch files back to the node, after it has ended."""
        self.buffer.close()
        if self.notes is not None:
            self.notes.close()
        self.yielding.stop_timer()
        self.footprint.cache.clear()
        if self.lock_memory is not None:
            self.lock_memory.close()

    def validate(self) -> None:
        """Raise `InternalError` if the attempt's state is illegal."""
        state = self.state
        state.validate()
        if self.cleanup is not None and not state.has_ended:
            raise InternalError(f"an attempt releases its locks in the phase {state.phase.name}")
        if state.is_sealed and not self.buffer.has_writes:
            raise InternalError(f"an attempt without writes uses the protocol {state.protocol.name}")
        if state.is_sealed and self.yielding.read_ts:
            raise InternalError("a transaction attempt commits writes after it has yielded its locks")
        if state.may_have_committed and self.waits.pending_request:
            raise InternalError(f"an attempt waits for a lock in the phase {state.phase.name}")
