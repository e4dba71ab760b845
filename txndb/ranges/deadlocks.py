"""Decides when a lock request wounds younger holders: in a deadlock, or after its grace period (rule K9).

The probes follow Chandy, Misra and Haas, "Distributed Deadlock Detection" (1983).

The oldest transaction of a cycle waits for a younger holder, and wounds it when the waits lead from that holder back to
itself. Waits within the range are followed at once, whenever a holder begins to wait. Where they lead to a transaction
that does not wait here, a probe goes to its gateway, and from there to the range where it does
(`txndb.cluster.probes`). Probes begin after `PROBE_US_MIN`, which most waits do not last, and are renewed at growing
intervals.

Nothing here affects safety. A lost probe costs time, at most the grace, and an outdated one costs a wound that plain
wound-wait would have dealt too.
"""

from __future__ import annotations

from typing import Final

from txndb.ids import AttemptId
from txndb.ranges.api import Probe, TxnMeta
from txndb.ranges.locks import EntryState, LockEntry, LockTable, Waiter
from txndb.ranges.outputs import Outbox, SendProbe

PROBE_US_MIN: Final = 5_000
PROBE_US_MAX: Final = 100_000
SEEN_MAX: Final = 256
"""A probe that has been sent to this many attempts goes no further."""


class Deadlocks:
    """The search for deadlocks in one lock table. After every call, its driver drains the table."""

    def __init__(self, locks: LockTable, out: Outbox) -> None:
        self._locks = locks
        self._out = out

    def on_wait(self, entry: LockEntry, now_us: int) -> int:
        """Start the grace period of a request that was just queued, and break the cycles that it closes in this
        range. Return when to call `on_time`, or 0.
        """
        locks = self._locks
        due_us = 0
        for waiter in locks.waiters_of(entry):
            if waiter.grace_us and not waiter.since_us:
                waiter.since_us = now_us
                due_us = self._schedule(waiter, now_us, any(map(entry.may_wound, locks.holders(waiter))))
        if entry.points or entry.spans:
            reached = self._reached_from(entry)
            if entry in reached:
                for waiter in [queued for queued in locks.queue if queued.entry in reached]:
                    self._examine(waiter, may_probe=False)
        return due_us

    @staticmethod
    def _schedule(waiter: Waiter, now_us: int, waits_for_younger: bool) -> int:
        """Set when a waiter is next examined. Waiters that could wound no holder, like most in the queue of a hot
        row, share one timer.
        """
        if waits_for_younger:
            due_us = now_us + min(max(now_us - waiter.since_us, PROBE_US_MIN), PROBE_US_MAX)
        else:
            due_us = now_us - now_us % PROBE_US_MAX + PROBE_US_MAX
        waiter.probe_us = min(due_us, waiter.since_us + waiter.grace_us)
        return waiter.probe_us

    def on_time(self, now_us: int) -> int:
        """End grace periods, and send the probes that are due. Returns when to call again, or 0."""
        locks = self._locks
        expired = False
        for waiter in [queued for queued in locks.queue if queued.grace_us and queued.probe_us <= now_us]:
            if now_us - waiter.since_us >= waiter.grace_us:
                waiter.grace_us = 0
                expired = True
            else:
                self._schedule(waiter, now_us, self._examine(waiter, may_probe=True))
        if expired:
            locks.pump()
        due_us = min([queued.probe_us for queued in locks.queue if queued.grace_us], default=0)
        return due_us and max(due_us, now_us + PROBE_US_MIN)

    def on_probe(self, probe: Probe) -> None:
        """Follow the waits of the probe's target, which its gateway has said to wait here."""
        locks = self._locks
        target = locks.entries.get(probe.target.attempt)
        origin = locks.entries.get(probe.origin.attempt)
        if target is None:
            return
        reached = self._reached_from(target)
        if origin is not None and (origin is target or origin in reached) and locks.waiters_of(origin):
            for waiter in locks.waiters_of(origin):
                for holder, key in locks.holders(waiter).items():
                    if holder.attempt == probe.holder:
                        self._wound(waiter, holder, key)
        else:
            self._send(probe.origin, probe.holder, list(reached), probe.seen)

    def _examine(self, waiter: Waiter, *, may_probe: bool) -> bool:
        """Wound the younger holders from which the waits lead back to this waiter, and probe the others. Returns
        whether there are any others."""
        entry = waiter.entry
        waits_for_younger = False
        for holder, key in self._locks.holders(waiter).items():
            if entry.may_wound(holder):
                reached = self._reached_from(holder)
                if entry in reached:
                    self._wound(waiter, holder, key)
                    continue
                waits_for_younger = True
                if may_probe:
                    self._send(entry.txn, holder.attempt, [holder, *reached], ())
        return waits_for_younger

    def _wound(self, waiter: Waiter, holder: LockEntry, key: bytes) -> None:
        locks = self._locks
        alive = waiter in locks.queue and locks.entries.get(holder.attempt) is holder
        if alive and waiter.entry.may_wound(holder):
            locks.wound(holder, waiter.entry, key)
            locks.pump()

    def _reached_from(self, first: LockEntry) -> dict[LockEntry, None]:
        """Return the entries that `first` waits for here, directly or not. The queue counts only for a request that no
        holder blocks: the waits of a hot row would otherwise be a complete graph."""
        locks = self._locks
        reached: dict[LockEntry, None] = {}
        todo = [first]
        while todo:
            for waiter in locks.waiters_of(todo.pop()):
                for entry in locks.holders(waiter) or [ahead.entry for ahead in locks.ahead_of(waiter)]:
                    if entry not in reached:
                        reached[entry] = None
                        todo.append(entry)
        return reached

    def _send(
        self, origin: TxnMeta, holder: AttemptId, reached: list[LockEntry], seen: tuple[AttemptId, ...]
    ) -> None:
        """Send a probe to the transactions that may wait in another range. A transaction that is older than the
        origin sends its own probes, and a committing one waits for no lock (K2).
        """
        age = (origin.age_ts, origin.age_id)
        waiters_of = self._locks.waiters_of
        targets = [
            entry
            for entry in reached
            if entry.state is EntryState.ACTIVE
            and entry.age >= age
            and entry.attempt not in seen
            and not waiters_of(entry)
        ]
        if targets and len(seen) < SEEN_MAX:
            seen += tuple(entry.attempt for entry in targets)
            for target in targets:
                self._out.append(SendProbe(Probe(origin, holder, target.txn, seen)))
