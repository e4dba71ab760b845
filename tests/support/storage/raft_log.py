"""Opens and writes a Raft log on a simulated disk."""

from __future__ import annotations

from random import Random

from tests.support.storage.log_model import STORE_ID, TINY, entry
from txndb.sim.machine.disk import SimDisk
from txndb.storage.raftlog import (
    RaftLog,
)
from txndb.storage.raftlog.replica import ReplicaLog


def new_disk(seed: object = 0) -> SimDisk:
    return SimDisk(Random(f"disk {seed}"))


def open_log(disk: SimDisk, *, create: bool = False, store_id: bytes = STORE_ID) -> RaftLog:
    return RaftLog.open(disk, store_id, create=create, rand_bytes=Random(7).randbytes, options=TINY)


def flush(log: RaftLog, *, attest: bool = False) -> None:
    pending = log.begin_flush(attest=attest)
    assert pending is not None
    pending.run()
    log.end_flush(pending)


def append(log: RaftLog, range_id: int, first: int, last: int, term: int = 1) -> ReplicaLog:
    replica = log.replica(range_id, 1)
    replica.append([entry(range_id, index, term) for index in range(first, last + 1)])
    return replica
