"""Ends the grace of lock requests: when a request is part of a deadlock, or has waited long enough (rule K9).

Chandy, Misra, Haas, "Distributed Deadlock Detection" (1983) for probes that chase the waits.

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
        """A request of the entry was queued. Start its grace, and break the cycles that it closes here. Returns when to
        call `on_time`, or 0."""
        locks = self._locks
        due_us = 0
        for waiter in locks.waiters_of(entry):
            if waiter.grace_us and not waiter.since_us:
                waiter.since_us = now_us
                due_us = self._schedule(waiter, now_us, any(map(entry.may_wound, locks.holders(waiter))))
        if entry.points or entry.spans:
            reached = self._reached_from(entry)
            if entry in reached:
                for waiter in [one for one in locks.queue if one.entry in reached]:
                    self._examine(waiter, may_probe=False)
        return due_us

    @staticmethod
    def _schedule(waiter: Waiter, now_us: int, spares: bool) -> int:
        """Set when a waiter is next examined. Those that spare no holder, as most in the queue of a hot row, share one
        timer."""
        if spares:
            due_us = now_us + min(max(now_us - waiter.since_us, PROBE_US_MIN), PROBE_US_MAX)
        else:
            due_us = now_us - now_us % PROBE_US_MAX + PROBE_US_MAX
        waiter.probe_us = min(due_us, waiter.since_us + waiter.grace_us)
        return waiter.probe_us

    def on_time(self, now_us: int) -> int:
        """End graces, and send the probes that are due. Returns when to call again, or 0."""
        locks = self._locks
        expired = False
        for waiter in [one for one in locks.queue if one.grace_us and one.probe_us <= now_us]:
            if now_us - waiter.since_us >= waiter.grace_us:
                waiter.grace_us = 0
                expired = True
            else:
                self._schedule(waiter, now_us, self._examine(waiter, may_probe=True))
        if expired:
            locks.pump()
        due_us = min([one.probe_us for one in locks.queue if one.grace_us], default=0)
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
        spares = False
        for holder, key in self._locks.holders(waiter).items():
            if entry.may_wound(holder):
                reached = self._reached_from(holder)
                if entry in reached:
                    self._wound(waiter, holder, key)
                    continue
                spares = True
                if may_probe:
                    self._send(entry.txn, holder.attempt, [holder, *reached], ())
        return spares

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
                for entry in locks.holders(waiter) or [one.entry for one in locks.ahead_of(waiter)]:
                    if entry not in reached:
                        reached[entry] = None
                        todo.append(entry)
        return reached

    def _send(
        self, origin: TxnMeta, holder: AttemptId, reached: list[LockEntry], seen: tuple[AttemptId, ...]
    ) -> None:
        """Send a probe to those that may wait in another range. One that is older than the origin has probes of its
        own, and one that is committing waits for no lock (K2)."""
        age = (origin.age_ts, origin.age_id)
        waiters_of = self._locks.waiters_of
        targets = [
            one
            for one in reached
            if one.state is EntryState.ACTIVE
            and one.age >= age
            and one.attempt not in seen
            and not waiters_of(one)
        ]
        if targets and len(seen) < SEEN_MAX:
            seen += tuple(one.attempt for one in targets)
            for target in targets:
                self._out.append(SendProbe(Probe(origin, holder, target.txn, seen)))
