"""The directory of an otherwise idle RocksDB engine shrinks after its data is deleted."""

from __future__ import annotations

import threading
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.support.waiting import wait_until
from txndb.storage.engine import WriteBatch
from txndb.storage.rocks import options as rocks_options
from txndb.storage.rocks import space as rocks_space
from txndb.storage.rocks.engine import RocksEngine
from txndb.storage.rocks.space import GARBAGE_BYTES_MIN

DATA_BYTES = 3 * GARBAGE_BYTES_MIN // 2


def load_and_delete(path: Path, value_bytes: int, *, as_span: bool) -> RocksEngine:
    rng = Random(1)
    load, deletion = WriteBatch(), WriteBatch()
    load.put(b"kept", b"v")
    for number in range(DATA_BYTES // value_bytes):
        load.put(b"%06d" % number, rng.randbytes(value_bytes))
        deletion.delete(b"%06d" % number)
    if as_span:
        deletion = WriteBatch()
        deletion.delete_range(b"0", b"9")
    with closing(RocksEngine(str(path))) as engine:
        engine.write(load)
    engine = RocksEngine(str(path))
    assert engine.disk_bytes() > 0.9 * DATA_BYTES and not engine.needs_flush()
    engine.write(deletion)
    return engine


@pytest.mark.slow
def test_disk_space_is_reclaimed_after_point_and_range_deletions(tmp_path: Path) -> None:
    """The cases run together, because RocksDB measures the age of its files on the real clock."""
    load_and_delete(tmp_path / "restarted", 1000, as_span=False).close()
    engines = [
        load_and_delete(tmp_path / "rows", 1000, as_span=False),
        load_and_delete(tmp_path / "records", 500_000, as_span=False),
        load_and_delete(tmp_path / "span", 1000, as_span=True),
        RocksEngine(str(tmp_path / "restarted")),
    ]

    def has_shrunk() -> bool:
        for engine in engines:  # This is what a node does in each tick.
            engine.is_behind()
            if engine.needs_sync():
                engine.sync()
            if engine.needs_flush():
                engine.flush_memtables()
        return sum(path.stat().st_size for path in tmp_path.rglob("*")) < DATA_BYTES // 4

    with ExitStack() as stack:
        for engine in engines:
            stack.callback(engine.close)
        wait_until(has_shrunk)
        for engine in engines:
            assert list(engine.iterate(b"", b"z")) == [(b"kept", b"v")]


def test_obsolete_sst_files_are_not_deleted_on_the_thread_that_closes_the_last_iterator(
    tmp_path: Path,
) -> None:
    """Deleting large files takes seconds. If that blocked the event loop, the node would lose its leases."""
    batch = WriteBatch()
    batch.put(b"first", b"value")
    batch.put(b"last", b"value")

    with closing(RocksEngine(str(tmp_path))) as engine:
        engine.write(batch)
    with closing(RocksEngine(str(tmp_path))) as engine:
        old_files = list(tmp_path.glob("*.sst"))
        reader = engine.iterate(b"a", b"z")
        next(reader)
        engine.write(batch)
        engine._db.compact_range(None, None)
        del reader
        wait_until(lambda: not any(path.exists() for path in old_files))
    log = (tmp_path / "LOG").read_text().splitlines()
    deleting_threads = {int(line.split()[1]) for line in log if ".sst immediately" in line}
    assert deleting_threads and not deleting_threads & {threading.get_ident(), threading.get_native_id()}


def test_small_share_of_deleted_data_is_reclaimed_only_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rocks_space, "GARBAGE_BYTES_MIN", 10)
    database = Mock(**{"live_files.return_value": [], "property_int_value.return_value": 1 << 30})
    reader = Mock(**{"iterate.return_value": [(b"key", bytes(100))]})
    reclaimer = rocks_space.SpaceReclaimer(database, lambda: 0.0, rocks_options.OptionChanges(database))
    reclaimer.count_span(reader, b"a", b"z")
    assert not reclaimer.is_due()
    reclaimer.hurry()
    assert reclaimer.is_due()


def test_option_that_a_compaction_may_revert_is_set_again_when_rocksdb_is_idle():
    made = []
    work = {"rocksdb.num-running-compactions": 1}
    changes = rocks_options.OptionChanges(
        SimpleNamespace(property_int_value=work.get, set_options=made.append)
    )
    for ttl_s in (1, 2):
        changes.request("ttl", ttl_s)
        changes.make_one()
    assert not changes.are_due()
    work.clear()
    assert changes.are_due()
    changes.make_one()
    assert made == [{"ttl": "1"}, {"ttl": "2"}, {"ttl": "2"}] and not changes.are_due()
