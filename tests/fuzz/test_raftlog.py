"""Tests that opening a corrupt Raft log either recovers the synced entries, or fails without modifying any file.

The tests flip, overwrite, zero, copy or truncate bytes of a closed log. The log tells corruption from a torn write by
later flush headers, which record that earlier flushes were synced (rule P6). If the damage destroys the last flushes
together with all those headers, it cannot be detected, and the log seems to end earlier. The recovered entries must
then be a prefix of the original ones.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.fuzz.budget import budget
from tests.support.storage.log_model import STORE_ID, TINY, entry
from txndb.exceptions import CorruptionError, StoreError
from txndb.sim.machine.disk import SimDisk
from txndb.storage.raftlog import RaftLog
from txndb.storage.raftlog.format import segment_name

pytestmark = pytest.mark.fuzz

ENTRIES = 40
TAIL_BYTES = 500
"""The size of the log's tail in which damage can go undetected.

The last write of entries lies within this many bytes of the end, and so does the header that marks it as synced.
"""


def disk_with_log() -> SimDisk:
    """Return a simulated disk with a closed Raft log: synced entries of three ranges, in several segment files."""
    disk = SimDisk(Random(1))
    log = RaftLog.open(disk, STORE_ID, create=True, rand_bytes=Random(7).randbytes, options=TINY)
    for index in range(1, ENTRIES + 1):
        for range_id in (1, 2, 3):
            replica = log.replica(range_id, 1)
            replica.append([entry(range_id, index, 1)])
            if index % 5 == 0:
                replica.set_hard_state(1 + index // 5, 2, index)
        pending = log.begin_flush()
        assert pending is not None
        pending.run()
        log.end_flush(pending)
    pending = log.begin_flush(attest=True)
    assert pending is not None
    pending.run()
    log.end_flush(pending)
    log.close()
    return disk


def damage(disk: SimDisk, rng: Random) -> bool:
    """Corrupt one Raft log segment file. Return whether the last entries may now be lost without detection."""
    names = [name for name in disk.list() if name.endswith(".log")]
    name = rng.choice(names)
    is_last = name == max(names)
    file = disk.open(name)
    data = bytearray(file.pread(file.size(), 0))
    at = rng.randrange(len(data))
    size = rng.randrange(1, min(200, len(data) - at) + 1)
    kind = rng.randrange(5)
    near_end = is_last and (kind == 4 or at + size > len(data) - TAIL_BYTES)
    if kind == 0:
        data[at] ^= 1 << rng.randrange(8)
    elif kind == 1:
        data[at : at + size] = rng.randbytes(size)
    elif kind == 2:
        data[at : at + size] = bytes(size)
    elif kind == 3:
        source = rng.randrange(len(data))
        piece = data[source : source + size]
        data[at : at + len(piece)] = piece
    else:
        del data[at:]
    disk.unlink(name)
    replaced = disk.create(name)
    replaced.pwrite(bytes(data), 0)
    replaced.fdatasync()
    disk.sync_dir()
    return near_end and kind != 0


def contents(disk: SimDisk) -> dict[str, bytes]:
    files = {}
    for name in disk.list():
        file = disk.open(name)
        files[name] = file.pread(file.size(), 0)
    return files


@budget(150, by_seed=True)
@given(st.integers(0, 2**32))
def test_opening_a_corrupt_raft_log_either_recovers_the_synced_entries_or_fails(seed: int) -> None:
    rng = Random(seed)
    disk = disk_with_log()
    end_lost = [damage(disk, rng) for _ in range(rng.randrange(1, 3))]
    before = contents(disk)
    try:
        log = RaftLog.open(disk, STORE_ID, create=False, rand_bytes=Random(8).randbytes, options=TINY)
    except (CorruptionError, StoreError) as error:
        assert str(error)
        assert contents(disk) == before, "the failed open modified the log"
        return
    for range_id in (1, 2, 3):
        replica = log.replica(range_id, 1)
        last = replica.last_index()
        assert last == ENTRIES or any(end_lost)
        assert [e.data for e in replica.entries(1, last + 1)] == [
            entry(range_id, index, 1).data for index in range(1, last + 1)
        ]
    log.validate()


@budget(60)
@given(
    st.lists(
        st.tuples(st.sampled_from([segment_name(n) for n in range(4)]), st.binary(max_size=300)), max_size=4
    )
)
def test_raft_log_fails_to_open_if_its_segment_files_contain_random_bytes(
    files: list[tuple[str, bytes]],
) -> None:
    disk = SimDisk(Random(1))
    for name, data in dict(files).items():
        file = disk.create(name)
        file.pwrite(data, 0)
        file.fdatasync()
    disk.sync_dir()
    try:
        RaftLog.open(disk, STORE_ID, create=False, rand_bytes=Random(8).randbytes, options=TINY)
    except (CorruptionError, StoreError) as error:
        assert str(error)
    else:
        raise AssertionError("random bytes were accepted as a log")
