"""Constructors for a range's replicated state and for the Raft log entries that tests apply to it."""

from __future__ import annotations

from tests.support.storage.versioned import migrated
from txndb.primitives.ids import AttemptId, NodeId, RangeId, Timestamp, make_attempt_id
from txndb.raft.types import KIND_NORMAL, Entry
from txndb.ranges.api import TxnMeta
from txndb.ranges.command import (
    Command,
    encode_command,
)
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.state import RAFT_INITIAL_INDEX, RangeState, bootstrap_batch
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import VersionedEngine

TERM = 6
REPLICA = make_replica_id(NodeId(1), 1)


def attempt(number: int) -> AttemptId:
    return make_attempt_id(Timestamp(number), NodeId(1), 1, number)


def meta(number: int) -> TxnMeta:
    return TxnMeta(attempt(number), Timestamp(number), bytes(attempt(number)), NodeId(1), 1)


def bootstrap_engine(start: bytes = b"a", end: bytes = b"z") -> VersionedEngine:
    engine = migrated(MemoryEngine())
    batch = WriteBatch()
    bootstrap_batch(batch, RangeDescriptor(RangeId(1), start, end, (REPLICA,), 1, 2), REPLICA, Timestamp(0))
    engine.write(batch)
    return engine


def load(engine: VersionedEngine) -> RangeState:
    state = RangeState.load(engine, RangeId(1))
    assert state is not None
    return state


def entry(index: int, command: Command, term: int = TERM) -> Entry:
    return Entry(RAFT_INITIAL_INDEX + 1 + index, term, KIND_NORMAL, encode_command(command))
