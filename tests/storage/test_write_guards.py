"""Tests of two safeguards in the storage layer.

A replica that was replaced cannot write to the Raft log, and the storage engine syncs its write-ahead log before it
switches memtables.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.storage.engines import open_engine
from tests.support.storage.raft_log import new_disk, open_log
from txndb.exceptions import InternalError
from txndb.storage.engine import WriteBatch


def test_p5_log_handle_of_a_replaced_empty_replica_rejects_writes() -> None:
    """After a range gets a new replica on this node, the object through which the old replica wrote its log must refuse
    writes.
    """
    log = open_log(new_disk(), create=True)
    first = log.replica(1, 1)
    second = log.replica(1, 2)
    with pytest.raises(InternalError):
        first.set_hard_state(1, 1, 0)
    second.set_hard_state(1, 2, 0)
    assert log.replicas() == [(1, 2)]


def test_p3_engine_syncs_before_switching_memtables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a sync before the memtable switch, a crash could lose earlier batches from RocksDB's old write-ahead
    log.
    """
    engine = open_engine("rocks", tmp_path / "db")
    batch = WriteBatch()
    batch.put(b"k", b"v")
    engine.write(batch)
    order: list[str] = []

    class FlushRecorder:
        """Wraps the RocksDB handle and records its syncs and flushes."""

        def __init__(self, real: object) -> None:
            self.real = real

        def flush_wal(self, sync: bool) -> None:
            order.append("sync")
            self.real.flush_wal(sync)  # type: ignore[attr-defined]
            if (
                len(order) == 1
            ):  # The engine holds no lock now, so a write can come in, and needs another sync.
                late = WriteBatch()
                late.put(b"late", b"v")
                engine.write(late)

        def flush(self, wait: bool) -> None:
            order.append("switch")
            self.real.flush(wait)  # type: ignore[attr-defined]

        def __getattr__(self, name: str) -> object:
            return getattr(self.real, name)

    monkeypatch.setattr(engine, "_db", FlushRecorder(engine._db))
    engine.flush_memtables()
    engine.close()
    assert order == ["sync", "sync", "switch"]
