"""Tests of RocksDB after crashes and file damage.

A crash may lose only the most recent write batches, and never a batch that was synced (rule P3).
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from txndb.errors import CorruptionError, StoreError
from txndb.storage.engine import WriteBatch
from txndb.storage.rocks import FORCED_FLUSH_BYTES, RocksEngine


def _write(engine: RocksEngine, number: int) -> None:
    """Write one batch that sets a unique key and updates a counter key, which simulates the applied index."""
    batch = WriteBatch()
    batch.put(b"batch/%06d" % number, bytes(40))
    batch.put(b"applied", b"%d" % number)
    engine.write(batch)


def _count_batches(path: Path) -> int:
    """Open the RocksDB store at `path`, check that its write batches are numbered from 1 without gaps, and return how
    many there are.
    """
    engine = RocksEngine(str(path))
    keys = [key for key, _ in engine.iterate(b"batch/", b"batch0")]
    assert keys == [b"batch/%06d" % i for i in range(1, len(keys) + 1)]
    assert int(engine.get(b"applied") or b"0") == len(keys)
    engine.close()
    return len(keys)


def _copy_open_store(source: Path, copy: Path) -> None:
    copy.mkdir()
    for path in source.iterdir():
        if path.name != "LOCK":
            with suppress(FileNotFoundError):  # RocksDB deletes obsolete files in the background.
                shutil.copy(path, copy)


def _newest_log(path: Path) -> Path:
    return max(path.glob("*.log"))


def _flush(engine: RocksEngine, path: Path) -> None:
    """Flush RocksDB's memtable, and wait until its old write-ahead log file is deleted.

    After that, the test can copy the directory without files changing under it.
    """
    engine.flush_memtables()
    while len(list(path.glob("*.log"))) > 1:
        os.sched_yield()


def test_p3_truncated_write_ahead_log_loses_only_the_most_recent_write_batches(tmp_path: Path) -> None:
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    rng = Random(3)
    found = set()
    flushed = 0
    for number in range(1, 401):
        _write(engine, number)
        if number == 250:
            engine.sync()
            _flush(engine, source)
            flushed = number
        if number % 25 == 0:
            copy = tmp_path / f"copy{number}"
            _copy_open_store(source, copy)
            log = _newest_log(copy)
            size = log.stat().st_size
            os.truncate(log, rng.randint(0, size))
            count = _count_batches(copy)
            assert flushed <= count <= number
            found.add(count)
    engine.close()
    assert len(found) > 8


def test_p3_a_write_that_fills_the_buffer_is_synced_before_the_memtable_is_switched(tmp_path: Path) -> None:
    """A write that fills RocksDB's write buffer triggers `flush_memtables`, which makes all earlier writes durable."""
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    big = WriteBatch()
    for number in range(2 + FORCED_FLUSH_BYTES // 1_000_000):
        big.put(b"big/%03d" % number, bytes(1_000_000))
    _write(engine, 1)
    engine.write(big)
    assert not engine.needs_flush()
    while len(list(source.glob("*.log"))) > 1:
        os.sched_yield()
    _write(engine, 2)
    copy = tmp_path / "copy"
    _copy_open_store(source, copy)
    os.truncate(_newest_log(copy), 0)
    assert _count_batches(copy) == 1
    engine.close()


def test_p3_writes_between_sync_and_flush_are_synced_before_the_memtable_is_switched(tmp_path: Path) -> None:
    """A write that arrives between a sync and a memtable flush is also synced before RocksDB switches memtables."""
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    _write(engine, 1)
    engine.sync()
    _write(engine, 2)
    _flush(engine, source)
    _write(engine, 3)
    copy = tmp_path / "copy"
    _copy_open_store(source, copy)
    os.truncate(_newest_log(copy), 0)
    assert _count_batches(copy) == 2
    engine.close()


def test_rocksdb_uses_partitioned_indexes_and_filters(tmp_path: Path) -> None:
    """RocksDB must split each file's index and filter into small blocks.

    A single index block for two million rows would not fit in a shard of the block cache, so every seek would reread
    it.
    """
    engine = RocksEngine(str(tmp_path / "engine"))
    _write(engine, 1)
    engine.close()
    options = max((tmp_path / "engine").glob("OPTIONS-*")).read_text()
    assert "index_type=kTwoLevelIndexSearch" in options
    assert "partition_filters=true" in options
    assert "pin_top_level_index_and_filter=true" in options


def test_opening_a_damaged_store_raises_corruption_error_with_a_hint(tmp_path: Path) -> None:
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    _write(engine, 1)
    engine.sync()
    _flush(engine, source)
    engine.close()
    path = next(source.glob("*.sst"))
    damaged = bytearray(path.read_bytes())
    damaged[len(damaged) // 2] ^= 0xFF
    path.write_bytes(damaged)
    with pytest.raises(CorruptionError, match=r"is damaged: Corruption: .*") as caught:
        RocksEngine(str(source))
    assert "\n" not in caught.value.message
    assert "Replace this node" in caught.value.hint


def test_opening_a_store_twice_reports_that_it_is_in_use(tmp_path: Path) -> None:
    engine = RocksEngine(str(tmp_path / "db"))
    with pytest.raises(StoreError, match="is in use by another process"):
        RocksEngine(str(tmp_path / "db"))
    engine.close()


def test_damaged_block_raises_instead_of_ending_the_scan_early(tmp_path: Path) -> None:
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    batch = WriteBatch()
    rng = Random(1)
    for number in range(4000):
        batch.put(b"%06d" % number, rng.randbytes(100))
    engine.write(batch)
    engine.sync()
    _flush(engine, source)
    engine.close()
    path = next(source.glob("*.sst"))
    damaged = bytearray(path.read_bytes())
    damaged[len(damaged) // 2] ^= 0xFF
    path.write_bytes(damaged)
    engine = RocksEngine(str(source))
    for reverse in (False, True):
        scan = engine.iterate(b"0", b"1", reverse=reverse)
        with pytest.raises(CorruptionError, match="is damaged: Corruption"):
            list(scan)
    with pytest.raises(CorruptionError, match="is damaged: Corruption"):
        for number in range(4000):
            assert engine.get(b"%06d" % number) is not None
    for step in (1, 7, -1):
        with pytest.raises(CorruptionError, match="is damaged: Corruption"):
            list(engine.get_all([b"%06d" % number for number in range(4000)[::step]]))
    engine.close()


def test_io_error_during_close_raises_store_error(tmp_path: Path) -> None:
    engine = RocksEngine(str(tmp_path / "db"))
    _write(engine, 1)
    engine.sync()
    # Deleting the files one by one would race with RocksDB, which deletes its first manifest in the background.
    (tmp_path / "db").rename(tmp_path / "moved")
    with pytest.raises(StoreError, match=r"the close of the store in .* failed: IO error"):
        engine.close()


def test_read_of_a_damaged_block_calls_the_fatal_error_handler(tmp_path: Path) -> None:
    """Reading a corrupt RocksDB block must stop the node. If only the SQL statement failed, the node would keep
    leading ranges that it cannot serve.
    """
    source = tmp_path / "db"
    engine = RocksEngine(str(source))
    batch = WriteBatch()
    for number in range(200):
        batch.put(b"%03d" % number, Random(number).randbytes(1_000))
    engine.write(batch)
    engine.sync()
    _flush(engine, source)
    engine.close()
    failures: list[BaseException] = []
    engine = RocksEngine(str(source), failures.append)
    with next(source.glob("*.sst")).open("r+b") as table:
        table.seek(1_000)
        table.write(bytes(100))
    with pytest.raises(CorruptionError):
        engine.get(b"000")
    assert [type(failure) for failure in failures] == [CorruptionError]
    with pytest.raises(CorruptionError):
        list(engine.iterate(b"0", b"1"))
    assert len(failures) == 2
    engine.close()
