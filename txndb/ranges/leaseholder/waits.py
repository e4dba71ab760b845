"""The requests that are *parked* (waiting) at a leaseholder, grouped by what they wait for.

When its wait ends, a parked request is dispatched again *from its beginning*. So every check is repeated after every
wait (L2), and there is only one code path to reason about. Requests that wait for locks are kept in the lock table
instead.

Invariants:

1. A request waits in only one place.
2. Every wait ends. A wait for another transaction or for the lease times out after `PARKED_US`, and the gateway retries
   until its own deadline. A wait for a new descriptor ends with the term at the latest. A timed delay ends when it has
   passed.

This module neither answers nor dispatches requests. It returns them to the leaseholder, which does.
"""

from __future__ import annotations

import heapq
from typing import Final

from txndb.clock import TimeSource
from txndb.primitives.ids import AttemptId
from txndb.ranges import api
from txndb.ranges.leaseholder.replies import DEFERRED, Deferred
from txndb.ranges.outputs import Handle, Outbox, WakeIn
from txndb.resources.limits import PARKED_US

LEASE_POLL_US: Final = 50_000
RECLAIM: Final = AttemptId(b"")
"""Requests wait for the end of a reclaim as for an attempt with this id."""

Parked = tuple[Handle, api.Request]

TimedWait = tuple[int, Parked]
"""A parked request with its deadline (monotonic)."""


class Waits:
    """Holds the requests that wait for the lease, another transaction, a descriptor or the clock, in one Raft term."""

    def __init__(self, time: TimeSource, out: Outbox) -> None:
        self._time = time
        self._out = out
        self.awaiting_lease: list[TimedWait] = []
        """The requests that wait for the lease. Callers may read this and the other public fields, but not
        change them.
        """
        self._for_descriptor: list[Parked] = []
        self.by_attempt: dict[bytes, list[TimedWait]] = {}
        """For each attempt, the requests that wait for its end."""
        self._delayed: list[tuple[int, int, Parked]] = []
        self._delay_order = 0
        self.deadline_us = 0
        """The earliest deadline (monotonic), or 0 if there is none."""

    # -- parking -------------------------------------------------------------------------------------------

    def for_lease(self, handle: Handle, request: api.Request) -> Deferred:
        """Park a request until the leaseholder may answer."""
        self.awaiting_lease.append((self._due_us(), (handle, request)))
        return DEFERRED

    def for_lease_renewal(self, handle: Handle, request: api.Request) -> Deferred:
        """Like `for_lease`, and poll for the lease even if no message arrives."""
        self.for_lease(handle, request)
        self._out.append(WakeIn(LEASE_POLL_US))
        return DEFERRED

    def for_attempt(self, attempt: AttemptId, handle: Handle, request: api.Request) -> Deferred:
        """Park a request until an attempt has ended here, or its proposal has applied."""
        self.by_attempt.setdefault(attempt, []).append((self._due_us(), (handle, request)))
        return DEFERRED

    def for_descriptor(self, handle: Handle, request: api.Request) -> Deferred:
        """Park a request until the proposed split or configuration has applied, or failed."""
        self._for_descriptor.append((handle, request))
        return DEFERRED

    def for_time(self, delay_us: int, handle: Handle, request: api.Request) -> Deferred:
        """Park a request for `delay_us`. The wait uses the monotonic clock, so a step does not prolong it."""
        self._delay_order += 1
        due_us = self._time.monotonic_us() + delay_us
        heapq.heappush(self._delayed, (due_us, self._delay_order, (handle, request)))
        self._out.append(WakeIn(delay_us))
        return DEFERRED

    def _due_us(self) -> int:
        """Return the deadline of a wait that begins now, and set a timer for it."""
        due_us = self._time.monotonic_us() + PARKED_US
        self.add_deadline(due_us)
        return due_us

    def add_deadline(self, due_us: int) -> None:
        """Schedule a check for overdue waits no later than `due_us` (monotonic)."""
        if not self.deadline_us or due_us < self.deadline_us:
            self.deadline_us = due_us
            self._out.append(WakeIn(due_us - self._time.monotonic_us()))

    def reasons(self) -> dict[Handle, str]:
        """Describe what each request waits for."""
        return {
            **{parked[0]: "lease wait" for _, parked in self.awaiting_lease},
            **{parked[0]: "split wait" for parked in self._for_descriptor},
            **{parked[0]: "writer wait" for waiting in self.by_attempt.values() for _, parked in waiting},
            **{parked[0]: "lease wait" for _, parked in self.by_attempt.get(RECLAIM, ())},
            **{parked[0]: "clock wait" for _, _, parked in self._delayed},
        }

    # -- resuming ------------------------------------------------------------------------------------------

    def take_for_lease(self) -> list[Parked]:
        """Remove and return the requests that wait for the lease."""
        waiting = self.awaiting_lease
        self.awaiting_lease = []
        return [parked for _, parked in waiting]

    def take_for_attempt(self, attempt: AttemptId) -> list[Parked]:
        """Remove and return the requests that wait for this attempt's end."""
        waiting = self.by_attempt.pop(attempt, None)
        return [parked for _, parked in waiting] if waiting else []

    def take_for_descriptor(self) -> list[Parked]:
        """Remove and return the requests that wait for a new descriptor."""
        waiting = self._for_descriptor
        self._for_descriptor = []
        return waiting

    def take_due(self) -> list[Parked]:
        """Remove and return the requests whose delay is over."""
        if not self._delayed:
            return []
        now_us = self._time.monotonic_us()
        ready: list[Parked] = []
        while self._delayed and self._delayed[0][0] <= now_us:
            ready.append(heapq.heappop(self._delayed)[2])
        return ready

    def take_lock_requests(self, attempt: AttemptId) -> list[Handle]:
        """Remove an attempt's lock requests that wait for a writer or for the clock, and return their reply handles."""

        def is_kept(parked: Parked) -> bool:
            _, request = parked
            return not isinstance(request, api.LockingRequest) or request.txn.attempt != attempt

        taken = [parked for _, _, parked in self._delayed if not is_kept(parked)]
        if taken:
            self._delayed = sorted(delay for delay in self._delayed if is_kept(delay[2]))
        for awaited, waiting in list(self.by_attempt.items()):
            taken += [parked for _, parked in waiting if not is_kept(parked)]
            waiting[:] = [(due_us, parked) for due_us, parked in waiting if is_kept(parked)]
            if not waiting:
                del self.by_attempt[awaited]
        return [handle for handle, _ in taken]

    def set_delay_timer(self) -> None:
        """Set a timer for the next delayed request. An earlier timer may have fired before the request was due."""
        if self._delayed:
            self._out.append(WakeIn(self._delayed[0][0] - self._time.monotonic_us()))

    # -- timing out ----------------------------------------------------------------------------------------

    def take_overdue(self, now_us: int, others_us: list[int]) -> list[Handle]:
        """Remove the requests that have timed out, return their reply handles, and recompute `deadline_us`.

        `others_us` holds further deadlines to take into account, those of lock waits, with 0 for none.
        """
        late: list[Handle] = []
        self.awaiting_lease, due_us = _split_overdue(self.awaiting_lease, now_us, late)
        dues = [*others_us, due_us]
        for attempt, waiting in list(self.by_attempt.items()):
            self.by_attempt[attempt], due_us = _split_overdue(waiting, now_us, late)
            dues.append(due_us)
            if not self.by_attempt[attempt]:
                del self.by_attempt[attempt]
        self.deadline_us = min((due_us for due_us in dues if due_us), default=0)
        return late

    def set_deadline_timer(self, now_us: int) -> None:
        """Set a timer for the next deadline."""
        if self.deadline_us:
            self._out.append(WakeIn(self.deadline_us - now_us))

    def handles(self) -> list[Handle]:
        """Return the reply handles of all waiting requests."""
        requests = self._for_descriptor + [parked for _, _, parked in self._delayed]
        for waiting in (self.awaiting_lease, *self.by_attempt.values()):
            requests += [parked for _, parked in waiting]
        return [handle for handle, _ in requests]

    def clear(self) -> None:
        """Drop all requests, because the term is over."""
        self.awaiting_lease = []
        self._for_descriptor = []
        self._delayed = []
        self.by_attempt = {}


def _split_overdue(waiting: list[TimedWait], now_us: int, late: list[Handle]) -> tuple[list[TimedWait], int]:
    """Return the requests that have not timed out, and their earliest deadline (0 if there are none).

    The reply handles of the requests that have timed out are appended to `late`.
    """
    late += [parked[0] for due_us, parked in waiting if due_us <= now_us]
    remaining = [(due_us, parked) for due_us, parked in waiting if due_us > now_us]
    return remaining, min((due_us for due_us, _ in remaining), default=0)
