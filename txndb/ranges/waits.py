"""Where a leaseholder's requests wait, by the reason they wait for.

A request is either answered at once, or kept here, and dispatched again *from its beginning* when the reason is gone;
so every check is made anew after every wait (L2), and there is one path to reason about. Requests that wait for locks
are in the lock table.

Invariants:
1. A request waits in one place.
2. Every wait has a bound. A wait for another attempt's end, or for the lease, is over after `PARKED_US`: the gateway
   asks again, until its own bound. A split in the making ends with the term at the latest, a delay by the clock.

It answers nobody and dispatches nothing; what it returns is the leaseholder's to deal with.
"""

from __future__ import annotations

import heapq

from txndb.clock import TimeSource
from txndb.ids import AttemptId
from txndb.limits import PARKED_US
from txndb.ranges import api
from txndb.ranges.outputs import Handle, Outbox, WakeIn

Parked = tuple[Handle, api.Request]

Bounded = tuple[int, Parked]
"""What waits until (monotonic) at most."""


class Waits:
    """The requests of one term of leadership that wait."""

    def __init__(self, time: TimeSource, out: Outbox) -> None:
        self._time = time
        self._out = out
        self.at_lease: list[Bounded] = []
        """Who waits for the lease; only to be looked at, as `at_end`."""
        self._for_split: list[Parked] = []
        self.at_end: dict[bytes, list[Bounded]] = {}
        """By attempt, who waits for its end."""
        self._delayed: list[tuple[int, int, Parked]] = []
        self._delay_order = 0
        self._sweep_us = 0
        """When the first bound is due (monotonic); 0: nothing is bounded."""

    # -- to wait -------------------------------------------------------------------------------------------

    def for_lease(self, handle: Handle, request: api.Request) -> None:
        """Until the leaseholder may answer."""
        self.at_lease.append((self._due_us(), (handle, request)))

    def for_end_of(self, attempt: AttemptId, handle: Handle, request: api.Request) -> None:
        """Until an attempt has ended here."""
        self.at_end.setdefault(attempt, []).append((self._due_us(), (handle, request)))

    def for_split(self, handle: Handle, request: api.Request) -> None:
        """Until a split that was proposed has applied, or failed."""
        self._for_split.append((handle, request))

    def for_time(self, delay_us: int, handle: Handle, request: api.Request) -> None:
        """Until the wall clock has moved on so far."""
        self._delay_order += 1
        due_us = self._time.wall_us() + delay_us
        heapq.heappush(self._delayed, (due_us, self._delay_order, (handle, request)))
        self._out.append(WakeIn(delay_us))

    def _due_us(self) -> int:
        """When a wait that begins now is over; it is looked at then."""
        due_us = self._time.monotonic_us() + PARKED_US
        self.look_at(due_us)
        return due_us

    def look_at(self, due_us: int) -> None:
        """Look for overdue waits then (monotonic), or before."""
        if not self._sweep_us or due_us < self._sweep_us:
            self._sweep_us = due_us
            self._out.append(WakeIn(due_us - self._time.monotonic_us()))

    def reasons(self) -> dict[Handle, str]:
        """What each waits for, in words."""
        return {
            **{parked[0]: "lease wait" for _, parked in self.at_lease},
            **{parked[0]: "split wait" for parked in self._for_split},
            **{parked[0]: "writer wait" for waiting in self.at_end.values() for _, parked in waiting},
            **{parked[0]: "clock wait" for _, _, parked in self._delayed},
        }

    # -- to go on ------------------------------------------------------------------------------------------

    def take_for_lease(self) -> list[Parked]:
        """Whoever waited for the lease."""
        waiting, self.at_lease = self.at_lease, []
        return [parked for _, parked in waiting]

    def take_for_end_of(self, attempt: AttemptId) -> list[Parked]:
        """Whoever waited for this attempt's end."""
        waiting = self.at_end.pop(attempt, None)
        return [parked for _, parked in waiting] if waiting else []

    def take_for_split(self) -> list[Parked]:
        """Whoever waited for the split."""
        waiting, self._for_split = self._for_split, []
        return waiting

    def take_due(self) -> list[Parked]:
        """Whose delay is over by the wall clock."""
        if not self._delayed:
            return []
        now_us = self._time.wall_us()
        ready: list[Parked] = []
        while self._delayed and self._delayed[0][0] <= now_us:
            ready.append(heapq.heappop(self._delayed)[2])
        return ready

    def wake_for_delays(self) -> None:
        """Ask to be called for the next delay: a clock that runs slower than the timer's has not arrived yet."""
        if self._delayed:
            self._out.append(WakeIn(self._delayed[0][0] - self._time.wall_us()))

    # -- to give up ----------------------------------------------------------------------------------------

    @property
    def is_bounded(self) -> bool:
        """Whether a bound is to be looked at."""
        return self._sweep_us > 0

    def is_overdue(self, now_us: int) -> bool:
        """Whether a bound is due."""
        return now_us >= self._sweep_us

    def take_overdue(self, now_us: int, next_us: int) -> list[Handle]:
        """Who has waited for too long. `next_us`: when the first wait for a lock is due (0: none)."""
        late: list[Handle] = []
        self.at_lease, due_us = _split_overdue(self.at_lease, now_us, late)
        dues = [next_us, due_us]
        for attempt, waiting in list(self.at_end.items()):
            self.at_end[attempt], due_us = _split_overdue(waiting, now_us, late)
            dues.append(due_us)
            if not self.at_end[attempt]:
                del self.at_end[attempt]
        self._sweep_us = min((due_us for due_us in dues if due_us), default=0)
        return late

    def wake_for_bounds(self, now_us: int) -> None:
        """Ask to be called when the next bound is due."""
        if self._sweep_us:
            self._out.append(WakeIn(self._sweep_us - now_us))

    def everyone(self) -> list[Handle]:
        """Who waits, for whatever reason."""
        found = self._for_split + [parked for _, _, parked in self._delayed]
        for waiting in (self.at_lease, *self.at_end.values()):
            found += [parked for _, parked in waiting]
        return [handle for handle, _ in found]

    def clear(self) -> None:
        """Nobody waits any more: the term is over."""
        self.at_lease, self._for_split, self._delayed, self.at_end = [], [], [], {}


def _split_overdue(waiting: list[Bounded], now_us: int, late: list[Handle]) -> tuple[list[Bounded], int]:
    """Those that may go on waiting, and when the first of them is due; the handles of the others go to `late`."""
    late += [parked[0] for due_us, parked in waiting if due_us <= now_us]
    left = [each for each in waiting if each[0] > now_us]
    return left, min((due_us for due_us, _ in left), default=0)
