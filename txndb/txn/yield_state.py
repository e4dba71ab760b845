"""The state machine by which an attempt that has only read becomes a snapshot (rule K10).

    FORBIDDEN <--> ALLOWED --> YIELDED

`txndb.txn.locks.yielding` does the work of these steps.
"""

from __future__ import annotations

import asyncio
import enum

from txndb.exceptions import InternalError
from txndb.primitives.ids import Timestamp
from txndb.ranges.api import YieldPolicy
from txndb.ranges.contention import Conflict
from txndb.txn.api import LockWaits, ReaderLease


class YieldPhase(enum.StrEnum):
    """Whether an attempt keeps its locks when it is in another transaction's way."""

    FORBIDDEN = enum.auto()
    """It keeps them until it ends or is wounded."""
    ALLOWED = enum.auto()
    """It yields instead of being wounded, or when it has obstructed another transaction for its delay."""
    YIELDED = enum.auto()
    """It reads a snapshot, and releases its locks once its earlier reads are validated. This phase is final."""


class YieldState:
    """The phase of an attempt's yielding, and the data of that phase. Most attempts keep most of the defaults."""

    lease: ReaderLease | None = None
    """The catalog lease, within which the snapshot must lie."""
    after_us = 0
    timer: asyncio.TimerHandle | None = None
    """The delay, from the time that the attempt first obstructed a request."""
    conflict: Conflict | None = None
    """The first conflict in which the attempt was asked to yield."""

    read_ts = Timestamp(0)
    """The timestamp of the snapshot that the attempt has become, or 0 if it has not yielded."""
    key = b""
    """The key that another transaction needed, if that is why the attempt has yielded."""
    validation: asyncio.Task[None] | None = None

    def __init__(self, waits: LockWaits) -> None:
        self._waits = waits
        """Lock requests take the policy from here to the leaseholders."""

    @property
    def phase(self) -> YieldPhase:
        if self.read_ts:
            return YieldPhase.YIELDED
        return YieldPhase.ALLOWED if self._waits.yield_policy else YieldPhase.FORBIDDEN

    def allow(self, lease: ReaderLease, after_us: int) -> None:
        """Enter ALLOWED with a delay, or without one if it is 0. A negative delay means FORBIDDEN."""
        if self.read_ts:
            return
        if after_us != self.after_us:
            self.stop_timer()
            self.after_us = after_us
        self.lease = lease
        if after_us == 0:
            self._waits.yield_policy = YieldPolicy.INSTEAD_OF_WOUND
        else:
            self._waits.yield_policy = YieldPolicy.AFTER_DELAY if after_us > 0 else YieldPolicy.NEVER

    def forbid(self) -> None:
        """Enter FORBIDDEN."""
        if self.read_ts:
            raise InternalError("an attempt that has yielded cannot keep its locks")
        self._waits.yield_policy = YieldPolicy.NEVER

    def become_snapshot(self, read_ts: Timestamp, key: bytes, validation: asyncio.Task[None]) -> None:
        """Enter YIELDED."""
        if self.phase is not YieldPhase.ALLOWED:
            raise InternalError(f"an attempt cannot yield in the phase {self.phase.name}")
        self.read_ts = read_ts
        self.key = key
        self.validation = validation

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
