"""Tests of the engines on disk after crashes, file damage and failed writes.

A crash may lose only the most recent write batches, and never a batch that was synced (rule P3).
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from tests.support.skips import Capability, require
from tests.support.storage.engines import DISK_ENGINES, open_engine
from txndb.exceptions import CorruptionError, StoreError
from txndb.storage.engine import Engine, WriteBatch
from txndb.testing.jepsen.disk import SmallDisk

WRITER = """
import sys, threading
from itertools import count
from pathlib import Path
from tests.support.storage.engines import open_engine, write

engine = open_engine(sys.argv[1], Path(sys.argv[2]))
applied = int(engine.get(b"applied") or b"0")

def keep_syncing():
    while True:
        durable = applied
        engine.sync()
        print(durable, flush=True)

threading.Thread(target=keep_syncing).start()
for number in count(applied + 1):
    bulk = [("delete_range", b"bulk/", b"bulk0"), ("put", b"bulk/%06d" % number, bytes(200_000))]
    write(engine, ("put", b"batch/%06d" % number, bytes(40)), ("put", b"applied", b"%d" % number), *bulk)
    applied = number
"""
"""A program that writes batches, while another thread syncs them and prints the number of the last durable one."""


def _write(engine: Engine, number: int) -> None:
    """Write one batch that sets a unique key and updates a counter key, which simulates the applied index."""
    batch = WriteBatch()
    batch.put(b"batch/%06d" % number, bytes(40))
    batch.put(b"applied", b"%d" % number)
    engine.write(batch)


def _count_batches(name: str, path: Path) -> int:
    """Open the store at `path`, check that its write batches are numbered from 1 without gaps, and return how
    many there are.
    """
    engine = open_engine(name, path)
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
    return max([*path.glob("*.log"), *path.glob("*-wal")])


def _data_file(path: Path) -> Path:
    return max([*path.glob("*.sst"), *path.glob("*.db")])


def _flush(engine: Engine, path: Path) -> None:
    """Flush the memtable, and wait until RocksDB has deleted its old write-ahead log file.

    After that, the test can copy the directory without files changing under it.
    """
    engine.flush_memtables()
    while len(list(path.glob("*.log"))) > 1:
        os.sched_yield()


@pytest.mark.slow
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_p3_truncated_write_ahead_log_loses_only_the_most_recent_write_batches(
    name: str, tmp_path: Path
) -> None:
    source = tmp_path / "db"
    engine = open_engine(name, source)
    rng = Random(3)
    found = set()
    flushed = 0
    for number in range(1, 401):
        _write(engine, number)
        if name == "sqlite" and number % 5 == 0:
            engine.sync()  # Only this writes SQLite's log.
        if number == 250:
            engine.sync()
            _flush(engine, source)
            if name == "sqlite":  # Its log is emptied only when it is large, or at a close.
                engine.close()
                engine = open_engine(name, source)
            flushed = number
        if number % 25 == 0:
            copy = tmp_path / f"copy{number}"
            _copy_open_store(source, copy)
            log = _newest_log(copy)
            size = log.stat().st_size
            os.truncate(log, rng.randint(0, size))
            count = _count_batches(name, copy)
            assert flushed <= count <= number
            found.add(count)
    engine.close()
    assert len(found) > 8


@pytest.mark.slow
def test_p3_a_write_that_fills_the_buffer_is_synced_before_the_memtable_is_switched(tmp_path: Path) -> None:
    """A write that fills RocksDB's write buffer triggers `flush_memtables`, which makes all earlier writes durable."""
    from txndb.storage.rocks.engine import FORCED_FLUSH_BYTES

    source = tmp_path / "db"
    engine = open_engine("rocks", source)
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
    assert _count_batches("rocks", copy) == 1
    engine.close()


def test_p3_writes_between_sync_and_flush_are_synced_before_the_memtable_is_switched(tmp_path: Path) -> None:
    """A write that arrives between a sync and a memtable flush is also synced before RocksDB switches memtables."""
    source = tmp_path / "db"
    engine = open_engine("rocks", source)
    _write(engine, 1)
    engine.sync()
    _write(engine, 2)
    _flush(engine, source)
    _write(engine, 3)
    copy = tmp_path / "copy"
    _copy_open_store(source, copy)
    os.truncate(_newest_log(copy), 0)
    assert _count_batches("rocks", copy) == 2
    engine.close()


def test_rocksdb_uses_partitioned_indexes_and_filters(tmp_path: Path) -> None:
    """RocksDB must split each file's index and filter into small blocks.

    A single index block for two million rows would not fit in a shard of the block cache, so every seek would reread
    it.
    """
    engine = open_engine("rocks", tmp_path / "engine")
    _write(engine, 1)
    engine.close()
    options = max((tmp_path / "engine").glob("OPTIONS-*")).read_text()
    assert "index_type=kTwoLevelIndexSearch" in options
    assert "partition_filters=true" in options
    assert "pin_top_level_index_and_filter=true" in options


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_opening_a_damaged_store_raises_corruption_error_with_a_hint(name: str, tmp_path: Path) -> None:
    source = tmp_path / "db"
    engine = open_engine(name, source)
    _write(engine, 1)
    engine.sync()
    _flush(engine, source)
    engine.close()
    path = _data_file(source)
    damaged = bytearray(path.read_bytes())
    damaged[len(damaged) // 2 if name == "rocks" else 1_000] ^= (
        0xFF  # The engine reads this block when it opens.
    )
    path.write_bytes(damaged)
    with pytest.raises(CorruptionError, match=r"is damaged: Corruption: .*") as caught:
        open_engine(name, source)
    assert "\n" not in caught.value.message
    assert "Replace this node" in caught.value.hint


@pytest.mark.slow
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_damaged_block_raises_instead_of_ending_the_scan_early(name: str, tmp_path: Path) -> None:
    source = tmp_path / "db"
    engine = open_engine(name, source)
    batch = WriteBatch()
    rng = Random(1)
    for number in range(4000):
        batch.put(b"%06d" % number, rng.randbytes(100))
    engine.write(batch)
    engine.sync()
    _flush(engine, source)
    engine.close()
    path = _data_file(source)
    damaged = bytearray(path.read_bytes())
    damaged[len(damaged) // 2] ^= 0xFF
    path.write_bytes(damaged)
    engine = open_engine(name, source)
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
    engine = open_engine("rocks", tmp_path / "db")
    _write(engine, 1)
    engine.sync()
    # Deleting the files one by one would race with RocksDB, which deletes its first manifest in the background.
    (tmp_path / "db").rename(tmp_path / "moved")
    with pytest.raises(StoreError, match=r"the close of the store in .* failed: IO error"):
        engine.close()


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_read_of_a_damaged_block_calls_the_fatal_error_handler(name: str, tmp_path: Path) -> None:
    """Reading a corrupt block must stop the node. If only the SQL statement failed, the node would keep
    leading ranges that it cannot serve.
    """
    source = tmp_path / "db"
    engine = open_engine(name, source)
    batch = WriteBatch()
    for number in range(200):
        batch.put(b"%03d" % number, Random(number).randbytes(1_000))
    engine.write(batch)
    engine.sync()
    _flush(engine, source)
    engine.close()
    failures: list[BaseException] = []
    engine = open_engine(name, source, failures.append)
    with _data_file(source).open("r+b") as table:
        table.seek(
            1_000 if name == "rocks" else 2 * 8192
        )  # SQLite has the root of its tree in the third page.
        table.write(bytes(100))
    with pytest.raises(CorruptionError):
        engine.get(b"000")
    assert [type(failure) for failure in failures] == [CorruptionError]
    with pytest.raises(CorruptionError):
        list(engine.iterate(b"0", b"1"))
    assert len(failures) == 2
    engine.close()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_p3_killed_process_leaves_a_prefix_of_its_batches_with_all_synced_ones(
    name: str, tmp_path: Path
) -> None:
    _kill_writer(name, tmp_path, kills=2)


@pytest.mark.long(reason="Another test kills the same writer twice.")
@pytest.mark.process
@pytest.mark.parametrize("name", DISK_ENGINES)
def test_synced_batches_survive_many_kills(name: str, tmp_path: Path) -> None:
    _kill_writer(name, tmp_path, kills=25)


def _kill_writer(name: str, tmp_path: Path, *, kills: int) -> None:
    assert _count_batches(name, tmp_path) == 0
    rng = Random(1)
    for _ in range(kills):
        command = [sys.executable, "-c", WRITER, name, str(tmp_path)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=Path(__file__).parents[2]) as writer:
            assert writer.stdout is not None
            try:
                synced = {int(writer.stdout.readline())}
                wanted = rng.randint(2, 8)
                while len(synced) < wanted:
                    synced.add(int(writer.stdout.readline()))
            finally:
                writer.kill()
            synced.update(map(int, writer.stdout))
        count = _count_batches(name, tmp_path)
        assert count >= max(synced)
        with closing(open_engine(name, tmp_path)) as engine:
            assert list(engine.iterate(b"bulk/", b"bulk0")) == [(b"bulk/%06d" % count, bytes(200_000))]


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_p1_full_disk_fails_the_engine_for_good_and_loses_no_synced_batch(name: str, tmp_path: Path) -> None:
    require(Capability.MOUNTS)
    with closing(SmallDisk(tmp_path / "disk", 8 * 1024 * 1024)) as disk:
        path = disk.directory / "db"
        engine = open_engine(name, path)
        _write(engine, 1)
        engine.sync()
        disk.fill()
        synced = 1
        with pytest.raises(StoreError, match="No space left"):
            for number in range(2, 100_000):
                _write(engine, number)
                engine.sync()
                synced = number
        disk.release()
        with pytest.raises(StoreError):
            _write(engine, synced + 2)
        with pytest.raises(StoreError):
            engine.sync()
        with suppress(StoreError):  # RocksDB reports its failure once more.
            engine.close()
        del engine
        assert _count_batches(name, path) in (synced, synced + 1)
