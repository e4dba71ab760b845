"""Asks the transactions that have only read to *yield*: to release their locks and continue as snapshots (rule K10).

The lock table spares such a reader where it would wound another holder. Its gateway then gets an urgent request, and
the reader is wounded only if the gateway refuses, or if the locks are still held after `YIELD_WAIT_US`.

A reader that yields after a delay is also told whenever it obstructs a request. Its gateway measures the delay, since
the reader may obstruct requests in several ranges. Messages can be lost, so both kinds are repeated.

Nothing here affects safety: a reader loses its locks only by releasing them or by an ordinary wound.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final, NamedTuple

from txndb.primitives.ids import AttemptId
from txndb.ranges.api import YieldPolicy
from txndb.ranges.locks import LockEntry, LockRequest, LockTable, Waiter
from txndb.ranges.outputs import AskToYield, Outbox

YIELD_WAIT_US: Final = 500_000
"""How long a reader has to yield before it is wounded. It needs two round trips, which may cross regions."""
ASK_AGAIN_US: Final = 100_000

_yield_policy_of = attrgetter("yield_policy")


class _PostponedWound(NamedTuple):
    """A wound that `waiter` inflicts at `due_us` (monotonic), unless the reader has released `key` by then."""

    waiter: Waiter
    key: bytes
    due_us: int


class Readers:
    """Sends the requests to yield for one range's lock table.

    A call may wound holders and grant locks, so the caller must process the table's pending results after each one.
    """

    def __init__(self, locks: LockTable, out: Outbox) -> None:
        self._locks = locks
        self._out = out
        self._postponed: dict[LockEntry, _PostponedWound] = {}

    def ask_spared(self, reader: LockEntry, waiter: Waiter, key: bytes, now_us: int) -> None:
        """Ask a reader that the lock table has just spared to yield at once."""
        if reader not in self._postponed:
            self._postponed[reader] = _PostponedWound(waiter, key, now_us + YIELD_WAIT_US)
            self._ask(reader, waiter, key, now_us, is_urgent=True)

    def has_reader_with_delay(self) -> bool:
        """Whether any transaction in this range wants to know of the requests that it obstructs."""
        return YieldPolicy.AFTER_DELAY in map(_yield_policy_of, self._locks.entries.values())

    def report_obstruction(self, request: LockRequest, now_us: int) -> None:
        """Tell the readers with a delay that hold a lock which `request` needs, or that are queued ahead of it."""
        for blocker, key in self._locks.obstacles(request).items():
            if blocker.yield_policy == YieldPolicy.AFTER_DELAY and now_us >= blocker.next_yield_request_us:
                self._ask(blocker, request, key, now_us, is_urgent=False)

    def _ask(
        self, reader: LockEntry, request: LockRequest, key: bytes, now_us: int, *, is_urgent: bool
    ) -> None:
        reader.next_yield_request_us = now_us + ASK_AGAIN_US
        self._out.append(AskToYield(reader.txn, key, is_urgent, request.conflict_with(reader, key)))

    def on_refusal(self, attempt: AttemptId) -> None:
        """Treat a transaction that cannot yield like any other holder, and wound it if it was spared."""
        locks = self._locks
        reader = locks.entries.get(attempt)
        if reader is None:
            return
        reader.yield_policy = YieldPolicy.NEVER
        wound = self._postponed.pop(reader, None)
        if wound is not None and wound.waiter in locks.queue and wound.waiter.entry.may_wound(reader):
            locks.wound_or_spare(reader, wound.waiter, wound.key)
        locks.pump()

    def on_time(self, now_us: int) -> int:
        """Repeat the requests, and wound the readers that have not yielded in time. Return when to call again, or 0."""
        locks = self._locks
        for reader, wound in list(self._postponed.items()):
            if locks.entries.get(reader.attempt) is not reader:
                del self._postponed[reader]
            elif now_us >= wound.due_us:
                self.on_refusal(reader.attempt)
            elif now_us >= reader.next_yield_request_us:
                self._ask(reader, wound.waiter, wound.key, now_us, is_urgent=True)
        may_obstruct = bool(locks.queue) and self.has_reader_with_delay()
        if may_obstruct:
            for waiter in locks.queue:
                self.report_obstruction(waiter, now_us)
        return now_us + ASK_AGAIN_US if may_obstruct or self._postponed else 0
