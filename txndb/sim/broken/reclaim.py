"""Lock reclaim: deliberately broken variants that tests must detect."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from txndb.primitives.ids import AttemptId, NodeId
from txndb.ranges import api
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.recalls import Recalls
from txndb.ranges.locks import LockEntry, LockTable, Waiter
from txndb.ranges.outputs import Handle
from txndb.sim.broken.variants import Variant
from txndb.txn.locks import reporting
from txndb.txn.reported_spans import ReportedSpans

_drop = Locking.drop
_wound_or_spare = LockTable.wound_or_spare
_revoke_all_but = Recalls.revoke_all_but
_park_until_recalled = Locking.park_until_recalled


def _drop_without_recall(self: Locking, entry: LockEntry) -> None:
    entry.is_recalled = True
    _drop(self, entry)


def _wound_without_recall(self: LockTable, holder: LockEntry, request: Waiter, key: bytes) -> bool:
    holder.is_recalled = True
    return _wound_or_spare(self, holder, request, key)


def _spare_silent_nodes(self: Recalls, spared: Collection[NodeId]) -> None:
    """Break rule Y2: a node that has missed one reclaim may report its locks in the next."""
    _revoke_all_but(self, [NodeId(node) for node in range(1, 20)])


def _recover_without_recall(self: Locking, attempt: AttemptId, handle: Handle, request: api.Request) -> bool:
    return isinstance(request, api.OnePhase) and _park_until_recalled(self, attempt, handle, request)


VARIANTS: Final[dict[str, tuple[Variant, ...]]] = {
    "Y1": (Variant(reporting, "report", lambda attempts, ranges: {}),),
    "Y2": (
        Variant(Locking, "drop", _drop_without_recall),
        Variant(LockTable, "wound_or_spare", _wound_without_recall),
    ),
    "Y2-revoke": (Variant(Recalls, "revoke_all_but", _spare_silent_nodes),),
    "Y3": (Variant(ReportedSpans, "voids", lambda self, since_count, request, response: False),),
    "Y4": (Variant(Locking, "park_until_recalled", _recover_without_recall),),
}
