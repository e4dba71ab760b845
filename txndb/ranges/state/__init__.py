"""The replicated state of a range: the data and records that every replica computes from its log.

Applying is deterministic: the same entries give the same engine bytes on every replica, whatever the node, the time
and the batch boundaries. Effects and the applied index go into one engine batch, so recovery replays from
the applied index. Only the versions of ingests reach the engine later (`pending_ingests`).

Invariants (`RangeState.validate` checks the last two):
1. `max_applied_ts` >= every version written here (rule T4).
2. A command of another term or generation changes nothing (rule C1).
3. An attempt has at most one outcome; a decision applies only while its prepare record exists (rule M5).
4. A prepare record's writes lie inside the descriptor.
5. A frozen range has no prepare or decision record, and no command changes it but the thaw (rule G14).

`core` holds the state, whose stored form is defined in `records`. `apply` passes each command to its handler in
`transactions`, `ingests`, `splits_merges` or `maintenance`. None of them knows about locks, leases or clocks. Each
handler declares the traits of its command, which `handlers` defines.
"""

from txndb.ranges.state.apply import HANDLERS, apply_entries
from txndb.ranges.state.core import RangeState
from txndb.ranges.state.effects import Effect, Verdict
from txndb.ranges.state.lifecycle import (
    RAFT_INITIAL_INDEX,
    RAFT_INITIAL_TERM,
    bootstrap_batch,
    delete_records,
    delete_state,
    put_marker,
    read_marker,
)
from txndb.ranges.state.prepared import PreparedAttempt
from txndb.ranges.state.records import (
    UNBOUNDED,
    Applied,
    CarryingPrepareRecord,
    DecisionRecord,
    ListingPrepareRecord,
    UninitializedMarker,
    read_applied,
    read_settings,
)

__all__ = [
    "HANDLERS",
    "RAFT_INITIAL_INDEX",
    "RAFT_INITIAL_TERM",
    "UNBOUNDED",
    "Applied",
    "CarryingPrepareRecord",
    "DecisionRecord",
    "Effect",
    "ListingPrepareRecord",
    "PreparedAttempt",
    "RangeState",
    "UninitializedMarker",
    "Verdict",
    "apply_entries",
    "bootstrap_batch",
    "delete_records",
    "delete_state",
    "put_marker",
    "read_applied",
    "read_marker",
    "read_settings",
]
