"""Wakes the ranges of a store a few at a time, so that no event wakes all of them at once (rule Z1).

A quiescent replica needs a turn in two cases. It is a follower whose leader is unknown or lost, and must campaign. Or
it leads, and a peer has returned that must catch up and be covered again. An event such as a failure only starts a
*sweep*, which finds those replicas over the following ticks. System ranges and those that a request needs do not wait
for it.

Invariants:

1. Every election that a timeout begins has a place here. Without a free one, its replica rests and is queued again.
2. A replica that needs a turn is queued, or lies ahead of the running sweep, or another sweep is due.
3. Urgent ranges have places of their own, so they never wait for the elections and catch-ups of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from txndb.clock import TimeSource
from txndb.cluster.replicas.store.slots import Slot
from txndb.encoding.keys import TABLES
from txndb.primitives.ids import NodeId, RangeId
from txndb.raft.types import Role

PLACES_MIN: Final = 2
PLACES_FIRST: Final = 16
PLACES_MAX: Final = 64
URGENT_PLACES_MIN: Final = 8
LATE_TICK_US: Final = 200_000
"""The number of places is halved when two ticks lie this far apart, or a turn times out. Otherwise it grows."""
TURN_US: Final = 1_000_000
CATCH_UP_US: Final = 30_000_000
"""A range gives up its place after `TURN_US`, or after this long while it leads and a follower is catching up."""
EXAMINED_MAX: Final = 500
"""How many replicas a sweep examines in one tick."""
GOLDEN_PERCENT: Final = 62
"""Each node begins its sweeps this far through the ranges after the previous node, so that they seldom compete."""


class WakeQueue:
    """Decides when the quiescent replicas of one store wake."""

    def __init__(
        self,
        *,
        node: NodeId,
        time: TimeSource,
        slots: Mapping[RangeId, Slot],
        process_outputs: Callable[[Slot], None],
    ) -> None:
        self._node = node
        self._time = time
        self._slots = slots
        self._process_outputs = process_outputs
        self.places = PLACES_FIRST
        self._ticked_us = time.monotonic_us()
        self._system: dict[Slot, None] = {}
        """All replicas of system ranges."""
        self._waiting_system: dict[Slot, None] = {}
        self._waiting_needed: dict[Slot, None] = {}
        self._unswept: list[Slot] = []
        self._is_sweep_due = False
        self._urgent: dict[Slot, int] = {}
        self._routine: dict[Slot, int] = {}
        """The turns that are under way, each with the time when it began."""

    @property
    def is_idle(self) -> bool:
        """Whether no replica waits for a turn."""
        return not (self._waiting_system or self._waiting_needed or self._unswept or self._is_sweep_due)

    def add(self, slot: Slot) -> None:
        """Note a new replica. It never changes its start key."""
        state = slot.replica.state
        if slot.replica.range_id == 1 or (state is not None and state.descriptor.start < TABLES):
            self._system[slot] = None

    def sweep(self) -> None:
        """Find the replicas that need a turn, because a peer has failed or returned, or this node has started."""
        self._is_sweep_due = True
        self._system = {slot: None for slot in self._system if not slot.gone}
        self._waiting_system.update((slot, None) for slot in self._system if slot.replica.needs_turn())
        self._start_urgent(self._time.monotonic_us())

    def hurry(self, slot: Slot) -> None:
        """Wake a quiescent follower before the others, because a request needs its range."""
        self._enqueue(slot)
        self._start_urgent(self._time.monotonic_us())

    def _enqueue(self, slot: Slot) -> None:
        (self._waiting_system if slot in self._system else self._waiting_needed)[slot] = None

    def admit(self, slot: Slot, now_us: int) -> bool:
        """Return whether a replica whose election timeout has passed may campaign. If not, it rests and is queued."""
        has_failed = slot.replica.raft.failed_elections > 0
        if not has_failed and (slot in self._urgent or slot in self._routine):
            return True
        self._urgent.pop(slot, None)
        self._routine.pop(slot, None)
        if slot in self._system or not has_failed:  # The latter was in use when it lost its leader.
            if slot in self._system or self._has_urgent_place():
                self._urgent[slot] = now_us
                return True
            self._enqueue(slot)
        elif self.is_idle and len(self._routine) < self.places:
            self._routine[slot] = now_us
            return True
        else:
            self._is_sweep_due = True
        slot.replica.rest()
        return False

    def on_tick(self) -> None:
        """Free the places of finished turns, and start others."""
        now_us = self._time.monotonic_us()
        is_late = now_us - self._ticked_us > LATE_TICK_US
        self._ticked_us = now_us
        has_timed_out = self._end_turns(now_us)
        if is_late or has_timed_out:
            self.places = max(PLACES_MIN, self.places // 2)
        elif self.is_idle:
            self.places = min(self.places + 1, PLACES_FIRST)
        else:
            self.places = min(self.places + 2, PLACES_MAX)
        self._start_urgent(now_us)
        # Urgent ranges that have no quorum may wait without end, so they only slow the sweep down.
        is_urgent_waiting = self._waiting_system or self._waiting_needed
        self._continue_sweep(now_us, PLACES_MIN if is_urgent_waiting else self.places)

    def _end_turns(self, now_us: int) -> bool:
        """Free the places of the turns that have ended, and return whether a peer has left one unanswered."""
        for slot, began_us in list(self._urgent.items()):
            if slot.gone or slot.replica.has_had_leader_since(began_us) or now_us - began_us > TURN_US:
                del self._urgent[slot]
        has_timed_out = False
        for slot, began_us in list(self._routine.items()):
            replica = slot.replica
            if slot.gone:
                del self._routine[slot]
                continue
            replica.end_turn(now_us)
            self._process_outputs(slot)
            is_quiescent = replica.raft.quiesced
            awaits_peers = replica.awaits_peers()
            patience_us = CATCH_UP_US if awaits_peers and not is_quiescent else TURN_US
            if now_us - began_us > patience_us or (is_quiescent and not awaits_peers):
                del self._routine[slot]
                has_timed_out |= awaits_peers
        return has_timed_out

    def _has_urgent_place(self) -> bool:
        return len(self._urgent) < max(URGENT_PLACES_MIN, self.places)

    def _start_urgent(self, now_us: int) -> None:
        while (waiting := self._waiting_system or self._waiting_needed) and self._has_urgent_place():
            slot = next(iter(waiting))
            del waiting[slot]
            raft = slot.replica.raft
            if (
                not slot.gone
                and raft.quiesced
                and (raft.role is not Role.LEADER or slot.replica.needs_turn())
            ):
                self._urgent[slot] = now_us
                self._begin_turn(slot, now_us)

    def _continue_sweep(self, now_us: int, places: int) -> None:
        if self._is_sweep_due and not self._unswept:
            self._is_sweep_due = False
            slots = list(self._slots.values())
            first = len(slots) * (self._node * GOLDEN_PERCENT % 100) // 100
            self._unswept = slots[first:] + slots[:first]
            self._unswept.reverse()
        for _ in range(min(EXAMINED_MAX, len(self._unswept))):
            slot = self._unswept[-1]
            if not slot.gone and slot.replica.needs_turn():
                if len(self._routine) >= places:
                    return
                self._routine[slot] = now_us
                self._begin_turn(slot, now_us)
            self._unswept.pop()

    def _begin_turn(self, slot: Slot, now_us: int) -> None:
        slot.replica.begin_turn(now_us)
        self._process_outputs(slot)
