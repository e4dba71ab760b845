"""Nodes that half work: deliberately broken variants, which stall or mislead during a lasting fault."""

from __future__ import annotations

from typing import Final

from txndb.cluster.loop_watch import LoopWatch
from txndb.cluster.replicas.store.disk_watch import DiskWatch
from txndb.cluster.wire.leader_checks import LeaderChecks
from txndb.sim.broken.variants import Variant

VARIANTS: Final[dict[str, list[Variant]]] = {
    "A1": [Variant(DiskWatch, "on_tick", lambda self: None)],
    "A2": [Variant(LeaderChecks, "check_long_calls", lambda self: None)],
    "A3": [Variant(LoopWatch, "on_tick", lambda self: None)],
}
