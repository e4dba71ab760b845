"""Deadlock detection, which decides when a waiting transaction wounds (aborts) a younger lock holder (rule K9).

An older transaction wounds a younger holder as soon as the two are found to be deadlocked, and otherwise only after a
grace period.

The search follows Chandy, Misra and Haas, "Distributed Deadlock Detection" (1983). It starts at the younger holder and
follows who waits for whom. If that leads back to the older transaction, there is a cycle. Waits within this range are
followed at once, whenever a lock holder begins to wait. If they lead to a transaction that does not wait here, a
*probe* message goes to its gateway, and from there to the range where it waits (`txndb.cluster.locks.probes`). Probes
begin after `PROBE_US_MIN`, which is longer than most waits, and are repeated at growing intervals.

Nothing here affects safety. A lost probe delays the wound until the grace period ends at the latest. An outdated one
causes a wound that plain wound-wait would have caused too.
"""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import AttemptId
from txndb.ranges.api import Probe, TxnMeta
from txndb.ranges.locks import EntryState, LockEntry, LockTable, Waiter
from txndb.ranges.outputs import Outbox, SendProbe

PROBE_US_MIN: Final = 5_000
PROBE_US_MAX: Final = 100_000
SEEN_MAX: Final = 256
"""A probe that has been sent to this many attempts goes no further."""


class Deadlocks:
    """Finds and breaks deadlocks in one range's lock table.

    A call may wound holders and grant locks, so the caller must process the table's pending results after each one.
    """

    def __init__(self, locks: LockTable, out: Outbox) -> None:
        self._locks = locks
        self._out = out

    def on_wait(self, entry: LockEntry, now_us: int) -> int:
        """Start the grace period of a newly queued lock request, and break any deadlock that it creates in this range.

        Return the time at which to call `on_time`, or 0 if there is no need.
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
                    # A victim that is still being recalled must not choose a second one in the same cycle.
                    if waiter.entry not in locks.spared:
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
        """Continue a deadlock search from the probe's target, a transaction that is waiting for a lock in this range.

        If the waits lead back to the probe's origin, wound the holder that blocks the origin. Otherwise forward the
        probe.
        """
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
        """Wound each younger lock holder that is deadlocked with `waiter` within this range.

        Return whether other younger holders still block the waiter. If `may_probe` is set, send probes to find out
        whether they are deadlocked with it through other ranges.
        """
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
        if alive and waiter.entry.may_wound(holder) and locks.wound_or_spare(holder, waiter, key):
            locks.pump()

    def _reached_from(self, first: LockEntry) -> dict[LockEntry, None]:
        """Return the lock entries of the transactions that `first` waits for in this range, directly or indirectly.

        A request counts as waiting for those ahead of it in the queue only if no lock holder blocks it. Otherwise the
        waiters on a hot row would form a complete graph.
        """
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
        """Send a deadlock probe to each transaction in `reached` that may be waiting in another range.

        Transactions older than `origin` are skipped because they send their own probes, and committing ones because
        they never wait for a lock (K2).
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
