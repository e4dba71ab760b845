"""Columnar copies: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.columnar.attempts import Attempts, Job, Result
from txndb.cluster.columnar.copy import Copy
from txndb.cluster.columnar.pieces import Piece
from txndb.cluster.columnar.reads import LocalReads
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges import api
from txndb.ranges.leaseholder.dispatch import HANDLERS
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.outputs import Handle
from txndb.sim.broken.variants import Variant
from txndb.sql.columnar import exchanges
from txndb.sql.columnar.exchanges import Exchanges, Inputs, KeyPairs
from txndb.sql.columnar.relations import Key, Relation
from txndb.sql.plan.logical import JoinKind
from txndb.storage.engine import Op

_record = Copy.record
_applied = LocalReads._applied
_for_join = Exchanges.for_join
_elsewhere = Attempts._elsewhere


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


def _broadcast_left(
    self: Exchanges, kind: JoinKind, left: Relation, right: Relation, pairs_of: KeyPairs
) -> Inputs:
    """Break rule U3: broadcast the left input of a left join, so that each task adds its unmatched rows."""
    if kind == JoinKind.LEFT and right.division is not None:
        return self.stored(left), right
    return _for_join(self, kind, left, right, pairs_of)


def _uncast(key: Key) -> str:
    """Break rule U4: hash each key in the type that it happens to have."""
    return key.sql


async def _whole_stage_elsewhere(
    self: Attempts, job: Job, pieces: list[Piece], tried: frozenset[NodeId]
) -> list[Result]:
    """Break rule U5: replace a task by new runs for all pieces of its stage, and accept those besides the others."""
    return await _elsewhere(self, job, job.pieces, tried)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "U3": [Variant(Exchanges, "for_join", _broadcast_left)],
    "U4": [Variant(exchanges, "_hashed_sql", _uncast)],
    "U5": [Variant(Attempts, "_elsewhere", _whole_stage_elsewhere)],
    "V2": [Variant(Copy, "record", _record_once_built)],
    "V3": [Variant(HANDLERS, api.ReadIndex, _read_index_at_once)],
    "V3-applied": [Variant(LocalReads, "_applied", _any_index)],
}
