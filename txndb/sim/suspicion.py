"""Leaseholders that suspect gateways at once, so that recovery races with the commits of live gateways (rule M8).

A gateway that misses its heartbeats for seconds has the same effect, but a run has few commits between their prepares
and their decision at such a moment.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.housekeeping.background import BackgroundTasks
from txndb.ids import AttemptId
from txndb.sim.broken.variants import Variant

_tick = BackgroundTasks._tick


def _tick_and_suspect(self: BackgroundTasks) -> None:
    """Recover every second parallel commit that is found prepared at its anchor."""
    _tick(self)
    for slot in list(self._node.store.flush_loop.awake):
        state = slot.replica.state
        for attempt, record in list(state.prepares.items()) if state is not None else ():
            if record.listed_keys and attempt[-1] % 2 and slot.replica.leaseholder is not None:
                self._drop(slot.replica, AttemptId(attempt))


SUSPICIOUS: Final = (Variant(BackgroundTasks, "_tick", _tick_and_suspect),)
