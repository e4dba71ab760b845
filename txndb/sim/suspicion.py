"""Makes leaseholders treat live gateways as dead, so that transaction recovery races with their commits (rule M8).

Normally recovery starts only after a gateway has missed its heartbeats for seconds. Few commits are between their
prepares and their decision at such a moment, so without this patch the race would rarely be tested.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.housekeeping.background import BackgroundTasks
from txndb.primitives.ids import AttemptId
from txndb.sim.broken.variants import Variant

_tick = BackgroundTasks._tick


def _tick_and_suspect(self: BackgroundTasks) -> None:
    """Run the normal background tick, and then start recovery for half of the parallel commits in progress.

    Only a commit's anchor range, which stores its outcome, starts the recovery.
    """
    _tick(self)
    for slot in list(self._node.store.active.awake):
        state = slot.replica.state
        for attempt, record in list(state.prepares.items()) if state is not None else ():
            if record.listed_keys and attempt[-1] % 2 and slot.replica.leaseholder is not None:
                self._drop(slot.replica, AttemptId(attempt))


SUSPICIOUS: Final = (Variant(BackgroundTasks, "_tick", _tick_and_suspect),)
