"""Raft: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import ReplicaId
from txndb.raft.core import Raft
from txndb.raft.types import NO_REPLICA, HardState, Ready, Role
from txndb.sim.broken.variants import Variant

_ready: Final = Raft.ready
_durable_indexes: Final = Raft._durable_indexes


def _ready_without_fsync(raft: Raft) -> Ready:
    """Let a Raft replica send its messages before the log entries and votes behind them are synced to disk."""
    ready = _ready(raft)
    ready.must_persist = False
    return ready


def _ready_as_if_durable(raft: Raft) -> Ready:
    """Let a leader treat its log entries as durable once it has sent them, before they are synced to disk."""
    ready = _ready(raft)
    if ready.sends_early:
        raft.stable = raft.last_index
        raft._maybe_commit()
    return ready


def _forget_the_vote(raft: Raft) -> HardState:
    """Persist neither the replica's vote nor its current term, so that it can vote twice after a restart.

    The term must be forgotten too, because the term alone would make the replica refuse a candidate that asks again.
    """
    raft._persisted = (raft.term, raft.vote)
    return HardState(raft._last_term, NO_REPLICA, raft.commit)


def _count_the_farthest(raft: Raft) -> dict[ReplicaId, int]:
    """Treat every voter as if it had replicated as much of the log as the most up-to-date voter."""
    held = _durable_indexes(raft)
    return dict.fromkeys(held, max(held.values()))


def _lease_by_hope(raft: Raft) -> int:
    """Treat the leader's lease as valid until it steps down, even without acknowledgements from a quorum."""
    if raft.role is not Role.LEADER or raft.commit < raft._term_start:
        return 0
    return max(raft._heartbeat_us, raft._now_us) + raft.options.election_max_us


def _count_withheld(raft: Raft) -> dict[ReplicaId, int]:
    """Break rule B9: count the entries that a spare follower will get later as if it had synced them."""
    indexes = {peer.replica: raft.last_index if peer.is_spare else peer.match for peer in raft._peers}
    return {**indexes, raft.id: raft.stable}


VARIANTS: Final[dict[str, list[Variant]]] = {
    "B5": [Variant(Raft, "ready", _ready_as_if_durable)],
    "B9": [Variant(Raft, "hurry", lambda raft: None)],
    "B9-quorum": [Variant(Raft, "_durable_indexes", _count_withheld)],
    "ack-before-persist": [Variant(Raft, "ready", _ready_without_fsync)],
    "ack-before-replication": [Variant(Raft, "_durable_indexes", _count_the_farthest)],
    "append-unchecked": [Variant(Raft, "_holds", lambda raft, index, term: index <= raft.last_index)],
    "commit-old-term-by-counting": [Variant(Raft, "_may_commit", lambda raft, index: True)],
    "stale-lease": [
        Variant(Raft, "lease_until_us", property(_lease_by_hope)),
        Variant(Raft, "_validate_lease", lambda raft: None),
    ],
    "vote-forgotten": [Variant(Raft, "_take_hard_state", _forget_the_vote)],
}
