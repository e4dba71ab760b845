"""Columnar copies: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.columnar.copy import Copy
from txndb.cluster.columnar.reads import LocalReads
from txndb.primitives.ids import RangeId
from txndb.ranges import api
from txndb.ranges.leaseholder.dispatch import HANDLERS
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.outputs import Handle
from txndb.sim.broken.variants import Variant
from txndb.storage.engine import Op

_record = Copy.record
_applied = LocalReads._applied


def _record_once_built(self: Copy, op: Op) -> None:
    """Break rule V2: do not track writes that happen while a columnar copy is being built."""
    if self.is_built:
        _record(self, op)


def _read_index_at_once(parts: Parts, request: api.ReadIndex, handle: Handle) -> api.Response:
    """Break rule V3: the leaseholder answers a read index request without waiting for committing transactions."""
    moved = parts.boundaries.check_span(request.start, request.end)
    return moved or api.AppliedIndex(parts.state.range_id, parts.state.applied_index)


def _any_index(self: LocalReads, range_id: RangeId, index: int) -> object:
    """Break rule V3: a follower does not wait until it has applied the read index."""
    return _applied(self, range_id, 0)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "V2": [Variant(Copy, "record", _record_once_built)],
    "V3": [Variant(HANDLERS, api.ReadIndex, _read_index_at_once)],
    "V3-applied": [Variant(LocalReads, "_applied", _any_index)],
}
