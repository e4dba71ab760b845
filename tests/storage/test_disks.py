"""`OsDisk` and `SimDisk` behave alike without faults, and `SimDisk` simulates crashes and I/O errors."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from txndb.exceptions import CorruptionError, StoreError
from txndb.raft import Entry
from txndb.server.disk.files import OsDisk
from txndb.sim.machine.disk import PAGE_BYTES, PowerLostError, SimDisk
from txndb.storage.disk import Disk
from txndb.storage.raftlog import RaftLog


@pytest.fixture(params=["os", "sim"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Disk:
    return OsDisk(str(tmp_path / "a" / "log")) if request.param == "os" else SimDisk(Random(1))


def test_file_reads_return_the_written_bytes(disk: Disk) -> None:
    file = disk.create("one")
    file.pwrite(b"hello", 3)
    file.pwrite(b"HE", 3)
    file.fdatasync()
    assert (file.size(), file.pread(100, 0), file.pread(2, 4)) == (8, b"\x00\x00\x00HEllo", b"El")
    assert file.pread(5, 8) == file.pread(5, 80) == b""
    file.close()
    with pytest.raises(OSError):
        file.pread(1, 0)
    with pytest.raises(FileExistsError):
        disk.create("one")
    again = disk.open("one")
    assert again.pread(100, 0) == b"\x00\x00\x00HEllo"
    again.close()


def test_files_can_be_listed_renamed_and_unlinked(disk: Disk) -> None:
    for name in ("b", "a"):
        file = disk.create(name)
        file.pwrite(name.encode(), 0)
        file.close()
    assert disk.list() == ["a", "b"]
    disk.rename("a", "b")
    disk.sync_dir()
    file = disk.open("b")
    assert (disk.list(), file.pread(9, 0)) == (["b"], b"a")
    file.close()
    disk.unlink("b")
    assert disk.list() == [] and disk.free_bytes() > 0
    for call in (lambda: disk.open("b"), lambda: disk.unlink("b"), lambda: disk.rename("b", "c")):
        with pytest.raises(FileNotFoundError):
            call()


def test_raft_log_on_a_real_disk_reopens_and_detects_corruption(tmp_path: Path) -> None:
    disk = OsDisk(str(tmp_path / "log"))
    store_id = b"s" * 16
    with pytest.raises(StoreError):
        RaftLog.open(disk, store_id, create=False, rand_bytes=os.urandom)
    log = RaftLog.open(disk, store_id, create=True, rand_bytes=os.urandom)
    entries = [Entry(i, 1, 0, b"%d" % i) for i in range(1, 101)]
    for entry in entries:
        log.replica(1, 1).append([entry])
        pending = log.begin_flush()
        assert pending is not None
        pending.run()
        log.end_flush(pending)
    log.close()
    log = RaftLog.open(disk, store_id, create=False, rand_bytes=os.urandom)
    assert log.replica(1, 1).entries(1, 101) == entries
    assert log.replica(1, 1).entries(3, 101, bytes_max=5) == entries[2:7]
    log.close()
    path = tmp_path / "log" / "0000000000000001.log"
    data = bytearray(path.read_bytes())
    data[200] ^= 1
    path.write_bytes(data)
    with pytest.raises(CorruptionError):
        RaftLog.open(disk, store_id, create=False, rand_bytes=os.urandom)


def _state_after_crash(seed: int, *, synced: bool) -> tuple[set[str], bytes | None]:
    disk = SimDisk(Random(seed))
    file = disk.create("f")
    file.pwrite(b"a" * 2 * PAGE_BYTES, 0)
    file.fdatasync()
    disk.sync_dir()
    file.pwrite(b"b" * 2 * PAGE_BYTES, PAGE_BYTES)
    disk.create("g")
    if synced:
        file.fdatasync()
        disk.sync_dir()
    disk.crash()
    with pytest.raises(OSError):
        file.pread(1, 0)
    return set(disk.list()), disk.open("f").pread(9 * PAGE_BYTES, 0)


def test_simulated_crash_keeps_synced_data() -> None:
    for seed in range(20):
        names, data = _state_after_crash(seed, synced=True)
        assert names == {"f", "g"} and data == b"a" * PAGE_BYTES + b"b" * 2 * PAGE_BYTES


def test_simulated_crash_loses_keeps_or_tears_unsynced_writes() -> None:
    outcomes = [_state_after_crash(seed, synced=False) for seed in range(60)]
    assert {frozenset(names) for names, _ in outcomes} == {frozenset({"f"}), frozenset({"f", "g"})}
    contents = [data for _, data in outcomes if data is not None]
    assert all(data[:PAGE_BYTES] == b"a" * PAGE_BYTES for data in contents)
    second = [data[PAGE_BYTES : 2 * PAGE_BYTES] for data in contents]
    assert b"a" * PAGE_BYTES in second and b"b" * PAGE_BYTES in second
    assert any(b"a" in page and b"b" in page for page in second)
    assert len({len(data) for data in contents}) > 1
    assert outcomes == [_state_after_crash(seed, synced=False) for seed in range(60)]


def test_data_stays_readable_after_a_failed_sync_but_may_be_lost_in_a_crash() -> None:
    lost = 0
    for seed in range(20):
        disk = SimDisk(Random(seed))
        file = disk.create("f")
        disk.sync_dir()
        file.pwrite(b"x" * 100, 0)
        disk.fail_next("sync")
        with pytest.raises(OSError):
            file.fdatasync()
        file.fdatasync()  # The second sync succeeds without writing anything.
        assert file.pread(100, 0) == b"x" * 100
        disk.kill()
        assert disk.open("f").pread(100, 0) == b"x" * 100
        disk.crash()
        lost += disk.open("f").pread(100, 0) != b"x" * 100
    assert 0 < lost < 20


def test_simulated_disk_raises_when_full_and_after_a_scheduled_crash() -> None:
    disk = SimDisk(Random(1), capacity_bytes=1000)
    file = disk.create("f")
    file.pwrite(bytes(900), 0)
    with pytest.raises(OSError) as caught:
        file.pwrite(bytes(200), 900)
    assert caught.value.errno == errno.ENOSPC
    disk.crash_at_operation = disk.operations + 1
    with pytest.raises(PowerLostError):
        file.fdatasync()
    with pytest.raises(PowerLostError):
        disk.list()
    disk.crash()
    assert disk.list() in ([], ["f"])


def test_free_disk_space_excludes_space_reserved_for_engine_compaction(tmp_path: Path) -> None:
    """A RocksDB compaction writes new SST files before it deletes the old ones. Unless disk space is reserved for
    that, a compaction could fill the disk and stop the node.
    """
    (tmp_path / "engine").mkdir()
    (tmp_path / "engine" / "1.sst").write_bytes(bytes(50_000_000))
    alone = OsDisk(str(tmp_path / "log")).free_bytes()
    reserve_for = OsDisk(str(tmp_path / "log"), reserve_for=str(tmp_path / "engine")).free_bytes()
    assert 40_000_000 < alone - reserve_for < 60_000_000


def test_short_write_is_continued_until_done_or_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a nearly full disk, `os.pwrite` writes as many bytes as fit, and only the next call fails with ENOSPC."""
    file = OsDisk(str(tmp_path)).create("one")
    whole = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: whole(fd, data[:2], offset))
    file.pwrite(b"hello", 3)
    assert file.pread(100, 0) == b"\0\0\0hello"

    def full(fd: int, data: bytes, offset: int) -> int:
        if offset > 3:
            raise OSError(errno.ENOSPC, "full")
        return whole(fd, data[:2], offset)

    monkeypatch.setattr(os, "pwrite", full)
    with pytest.raises(OSError, match="full"):
        file.pwrite(b"hello", 3)
    file.close()


def test_free_disk_space_check_caches_the_size_of_the_engine_directory(tmp_path, monkeypatch):
    """`free_bytes` caches the size of the storage engine's directory. Otherwise every commit would make one system
    call per file in that directory.
    """
    listed, scandir, now_s = [], os.scandir, 0.0
    monkeypatch.setattr(os, "scandir", lambda path: listed.append(path) or scandir(path))
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    disk = OsDisk(str(tmp_path / "log"), reserve_for=str(tmp_path))
    for _ in range(100):
        disk.free_bytes()
    assert len(listed) == 1
    now_s += 1
    disk.free_bytes()
    assert len(listed) == 2


def test_cached_size_of_the_engine_directory_is_renewed_when_a_small_disk_fills_quickly(
    tmp_path, monkeypatch
):
    space = SimpleNamespace(f_bavail=100, f_frsize=1_000_000)
    monkeypatch.setattr(os, "statvfs", lambda path: space)
    monkeypatch.setattr("time.monotonic", lambda: 0.0)
    (tmp_path / "engine").mkdir()
    disk = OsDisk(str(tmp_path / "log"), reserve_for=str(tmp_path / "engine"))
    assert disk.free_bytes() == 100_000_000
    (tmp_path / "engine" / "1.sst").write_bytes(bytes(5_000_000))
    space.f_bavail -= 5
    assert disk.free_bytes() == 90_000_000
