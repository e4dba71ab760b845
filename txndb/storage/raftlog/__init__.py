"""A store's Raft log files. `RaftLog` manages them, `ReplicaLog` is one range's log, and `reconcile` repairs
differences from the engine after a crash.
"""

from txndb.storage.raftlog.log import Options, PendingFlush, RaftLog
from txndb.storage.raftlog.reconcile import (
    Action,
    AppliedState,
    CompleteReset,
    DeleteData,
    RaiseCommit,
    SetTruncation,
    apply_actions,
    reconcile,
)
from txndb.storage.raftlog.replica import ReplicaLog

__all__ = [
    "Action",
    "AppliedState",
    "CompleteReset",
    "DeleteData",
    "Options",
    "PendingFlush",
    "RaftLog",
    "RaiseCommit",
    "ReplicaLog",
    "SetTruncation",
    "apply_actions",
    "reconcile",
]
