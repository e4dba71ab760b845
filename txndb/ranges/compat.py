"""The requests and the quiescence of clusters of old versions. Nodes must support them during a rolling upgrade."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.raft.core import Raft
from txndb.raft.support import NEAR_US
from txndb.raft.types import Config
from txndb.ranges import api
from txndb.ranges.command import IngestCommand
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import EntryState, LockTable

FREE_ONLY: Final = 3
"""The lock mode by which gateways of cluster version 3 ask for EXCLUSIVE with the wait policy SKIP_LOCKED."""
QUIESCE_US: Final = 2_000_000
"""Below cluster version 22, a range may quiesce after this long without a request or an entry."""
DISTANT_AWAKE_US: Final = 30_000_000


def lock_mode(request: api.Get) -> int:
    """Return the mode in which a `Get` locks its keys: `FREE_ONLY` of cluster version 3 locks them exclusively."""
    return min(request.mode, EXCLUSIVE)


def ingest_lacks_locks(request: api.Ingest, locks: LockTable) -> bool:
    """Return whether an `Ingest` in the format of cluster version 2 lacks exclusive locks on its keys.

    Such a request has no timestamp, so the leaseholder chooses one. A delayed duplicate would then overwrite newer
    versions, and can be recognized only by its locks being gone.
    """
    if request.at:
        return False
    entry = locks.find(request.txn.attempt, request.token)
    if entry is None or entry.state is not EntryState.ACTIVE:
        return True
    return not entry.holds_all_exclusive([key for key, _ in request.writes])


def unencoded_ingest_command(
    request: api.Ingest, term: int, generation: int, at: Timestamp
) -> IngestCommand | None:
    """Return the command for an ingest of cluster version 2, whose replicas encode the versions themselves. Return None
    for any newer ingest."""
    return None if request.at else IngestCommand(term, generation, at, request.writes)


def add_voter(
    request: api.AddReplica,
    descriptor: RangeDescriptor,
    raft_config: Config,
    reconfigure: Callable[[Config], None],
    *,
    may_change: bool,
) -> api.Response:
    """Add a voter without making it a learner first, as clusters before version 3 do."""
    if not descriptor.contains(request.key):
        return api.Moved([descriptor])
    if descriptor.replica_on(request.node) is not None:
        return api.Ok()
    if descriptor.config != raft_config or descriptor.is_changing or not may_change:
        # A change is in the log, and perhaps committed, but not applied here yet. The next one must start from it.
        return api.Ok()
    added = make_replica_id(request.node, descriptor.next_sequence)
    reconfigure(Config(tuple(sorted((*descriptor.replicas, added)))))
    return api.Ok()


def may_quiesce_without_lease(raft: Raft, written_ts: Timestamp, earliest: Timestamp) -> bool:
    """Return whether an idle range may quiesce below cluster version 22, where its next request must wake it.

    That costs a round trip to a quorum, so a range whose quorum is distant stays awake for longer after a write.
    """
    return written_ts <= earliest - make_timestamp(DISTANT_AWAKE_US) or raft.is_quorum_within(NEAR_US)
