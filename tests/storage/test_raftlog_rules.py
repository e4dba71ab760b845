"""Tests of the durability rules P1 to P7 in `docs/architecture/storage.md`. Test names start with the rule's id.

A test with "canary" in its name disables the code that enforces a rule, and checks that simulated crashes then cause a
detectable failure.
"""

from __future__ import annotations

import contextlib
import sys
from random import Random

import pytest
from msgspec.structs import replace

from tests.support.storage.log_model import TINY, Driver, entry, run_until_crash
from tests.support.storage.raft_log import append, flush, new_disk, open_log
from txndb.exceptions import CorruptionError, DiskFullError, InternalError, StoreError, TxndbError
from txndb.sim.broken import without
from txndb.sim.machine.disk import PowerLostError, SimDisk
from txndb.storage.raftlog import (
    AppliedState,
    CompleteReset,
    DeleteData,
    RaftLog,
    RaiseCommit,
    SetTruncation,
    apply_actions,
    reconcile,
)
from txndb.storage.raftlog.format import FLUSH_HEADER_BYTES, SEGMENT_HEADER_BYTES, segment_name
from txndb.storage.raftlog.log import PendingFlush

CANARY_SEEDS = 12


def count_failing_seeds(name: str = "canary", *, kill_first: bool = False) -> int:
    """Return the number of seeds in which crashes leave the log with missing, spurious or unreadable records.

    With `kill_first`, each power loss is preceded by a process kill and a recovery from the page cache.
    """
    found = 0
    for seed in range(CANARY_SEEDS):
        rng = Random(f"{name} {seed}")
        driver = Driver(rng, SimDisk(rng))
        try:
            for _ in range(25):
                driver.disk.crash_at_operation = driver.disk.operations + rng.randrange(1, 80)
                run_until_crash(driver, rng.randrange(1, 60))
                if kill_first:
                    driver.disk.kill()
                    driver.recover()
                driver.disk.crash()
                driver.recover()
        except (AssertionError, TxndbError, OSError):
            found += 1
    return found


@pytest.mark.slow
def test_raft_log_survives_random_crashes_with_all_persistence_rules_enabled() -> None:
    assert count_failing_seeds() == 0


# ---- P1


def test_p1_write_is_durable_only_after_its_own_flush_ends() -> None:
    """A write that is queued while a flush is in flight waits for the next flush."""
    log = open_log(new_disk(), create=True)
    before = log.durable
    append(log, 1, 1, 3)
    pending = log.begin_flush()
    assert pending is not None and log.begin_flush() is None
    append(log, 1, 4, 4)
    pending.run()
    assert log.durable == before
    log.end_flush(pending)
    assert log.durable == before + 1 and log.has_queued()
    flush(log)
    assert log.durable == before + 2 and not log.has_queued()


@pytest.mark.parametrize("fault", ["write", "short_write", "sync"])
def test_p1_log_is_unusable_after_a_failed_write_or_sync(fault: str) -> None:
    disk = new_disk(fault)
    log = open_log(disk, create=True)
    append(log, 1, 1, 3)
    flush(log)
    append(log, 1, 4, 6)
    disk.fail_next(fault)
    pending = log.begin_flush()
    assert pending is not None
    with pytest.raises(StoreError):
        pending.run()
    with pytest.raises(InternalError):
        log.end_flush(pending)
    with pytest.raises(StoreError):
        log.begin_flush()


def test_p1_restart_after_a_failed_sync_makes_cached_records_durable() -> None:
    """After a failed sync, a restarted process reads the records from the page cache and acts on them. A later power
    loss must not lose them.
    """
    kept = 0
    for seed in range(30):
        disk = new_disk(seed)
        log = open_log(disk, create=True)
        append(log, 1, 1, 5)
        disk.fail_next("sync")
        pending = log.begin_flush()
        assert pending is not None
        with pytest.raises(StoreError):
            pending.run()
        disk.kill()
        seen = open_log(disk).replica(1, 1).last_index()
        disk.crash()
        assert open_log(disk).replica(1, 1).last_index() == seen
        kept += seen == 5
    assert kept == 30


def test_p1_commit_index_is_persisted_with_the_next_flush_of_the_ranges_entries() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    replica = append(log, 1, 1, 3)
    replica.set_hard_state(1, 2, 2)
    flush(log)
    replica.set_hard_state(1, 2, 3)
    assert not log.has_queued()  # A change of only the commit index needs no sync.
    append(log, 1, 4, 4)
    flush(log)
    disk.crash()
    assert open_log(disk).replica(1, 1).hard_state() == (1, 2, 3)


def test_p1_reserve_file_is_deleted_to_let_a_flush_succeed_on_a_full_disk() -> None:
    """On a nearly full disk, the Raft log reports that it has no room for proposals. It can still persist a term and
    vote, by deleting a file that it keeps to reserve space.
    """
    disk = new_disk()
    log = open_log(disk, create=True)
    assert log.has_room() and "reserve" in disk.list()
    disk.capacity_bytes -= disk.free_bytes() - 150
    assert not log.has_room()
    log.replica(1, 1).set_hard_state(5, 1, 0)
    flush(log)
    assert "reserve" not in disk.list()
    disk.capacity_bytes += 10_000
    log.replica(1, 1).set_hard_state(6, 1, 0)
    flush(log)
    assert "reserve" in disk.list() and log.has_room()
    disk.capacity_bytes -= disk.free_bytes()
    append(log, 1, 1, 20)
    pending = log.begin_flush()
    assert pending is not None
    with pytest.raises(DiskFullError):
        pending.run()


def test_p1_canary_skipping_file_or_directory_sync_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    with without({"P1"}):
        assert count_failing_seeds() > CANARY_SEEDS // 2
    monkeypatch.setattr(SimDisk, "sync_dir", lambda self: None)
    assert count_failing_seeds() > CANARY_SEEDS // 2


# ---- P2


def test_p2_replica_state_survives_the_deletion_of_its_log_segment() -> None:
    """Before a Raft log segment is deleted, the records that idle replicas still need (votes, pending snapshot
    installations and tombstones) are copied to a newer segment.
    """
    disk = new_disk()
    log = open_log(disk, create=True)
    log.replica(2, 1).set_hard_state(3, 2, 0)
    log.replica(3, 4).set_hard_state(1, 1, 0)
    log.replica(3, 4).tombstone(4)
    log.replica(2, 1).snapshot_intent(9, 3)
    for index in range(1, 400):
        append(log, 1, index, index)
        log.replica(1, 1).truncate(index, 1)
        flush(log)
    assert segment_name(1) not in disk.list()
    disk.crash()
    log = open_log(disk)
    assert log.replica(2, 1).hard_state() == (3, 2, 0)
    assert log.replica(2, 1).intent == (9, 3)
    assert log.tombstones() == {3: 4}
    assert log.replica(1, 1).truncation == (399, 1)


def test_p2_log_segment_is_kept_until_its_untruncated_entries_are_copied_to_a_newer_segment() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    append(log, 2, 1, 3)
    flush(log)
    busy = append(log, 1, 1, 1)
    newest = 1
    for index in range(2, 400):
        append(log, 1, index, index)
        busy.truncate(index - 1, 1)
        flush(log)
        newest = max(newest, *(int(name[:16], 16) for name in disk.list() if name != "reserve"))
        if newest <= TINY.segments_max:
            assert segment_name(1) in disk.list()
    assert newest > 2 * TINY.segments_max
    assert segment_name(1) not in disk.list()
    assert len(disk.list()) < 10
    disk.crash()
    log = open_log(disk)
    assert log.replica(2, 1).entries(1, 4) == [entry(2, index, 1) for index in (1, 2, 3)]


def test_p2_missing_log_segment_that_is_still_needed_is_reported_as_corruption() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    for index in range(1, 80):
        append(log, 1, index, index)
        flush(log)
    log.close()
    disk.kill()
    second = [name for name in disk.list() if name.endswith(".log")][1]
    disk.unlink(second)
    with pytest.raises(CorruptionError, match="missing"):
        open_log(disk)


def test_p2_replica_tombstone_rejects_old_replica_ids_but_allows_higher_ones() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    append(log, 1, 1, 3)
    with pytest.raises(InternalError):
        log.replica(1, 5)  # The old replica needs a tombstone first.
    log.replica(1, 1).tombstone(2)
    with pytest.raises(InternalError):
        log.replica(1, 2)
    log.replica(1, 5).set_hard_state(1, 1, 0)
    flush(log)
    disk.crash()
    log = open_log(disk)
    assert (log.replicas(), log.tombstones(), log.tombstone_of(1)) == ([(1, 5)], {1: 2}, 2)


@pytest.mark.slow
def test_p2_canary_deleting_segments_before_rewriting_their_state_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with without({"P2"}):
        assert count_failing_seeds() > CANARY_SEEDS // 2
    run = PendingFlush.run

    def unlink_first(self: PendingFlush) -> None:
        for name in self.unlink:
            self._log.disk.unlink(name)
        self.unlink = []
        self._log.disk.sync_dir()
        run(self)

    monkeypatch.setattr(PendingFlush, "run", unlink_first)
    assert count_failing_seeds() > CANARY_SEEDS // 2


# ---- P3


def test_p3_applied_index_must_lie_between_truncation_point_and_last_index() -> None:
    log = open_log(new_disk(), create=True)
    replica = append(log, 1, 1, 10)
    replica.set_hard_state(1, 1, 4)
    replica.truncate(3, 1)
    assert reconcile(log, {1: AppliedState(1, 4, 1)}) == []
    actions = reconcile(log, {1: AppliedState(1, 7, 1)})
    assert actions == [RaiseCommit(1, 1, 7)]
    apply_actions(log, actions)
    assert replica.hard_state() == (1, 1, 7)
    for applied in (AppliedState(1, 2, 1), AppliedState(1, 11, 1), AppliedState(1, 7, 2)):
        with pytest.raises(CorruptionError):
            reconcile(log, {1: applied})
    with pytest.raises(CorruptionError):
        reconcile(log, {})  # the engine lost the range


# ---- P4


@pytest.mark.parametrize("log_holds_it", [False, True])
def test_p4_recovery_completes_an_interrupted_snapshot_installation(log_holds_it: bool) -> None:
    """A node crashes while it installs a Raft snapshot, and recovery must finish by resetting the Raft log.

    The log record that announces the installation and the snapshot's data are both durable. If the log already contains
    the snapshot's last entry, recovery keeps the entries after it.
    """
    disk = new_disk()
    log = open_log(disk, create=True)
    replica = append(log, 1, 1, 30 if log_holds_it else 10)
    replica.snapshot_intent(20, 1)
    flush(log)
    replica.reset(20, 1)  # never flushed
    disk.crash()
    log = open_log(disk)
    actions = reconcile(log, {1: AppliedState(1, 20, 1)})
    assert actions == [CompleteReset(1, 1, 20, 1, log_holds_it)]
    apply_actions(log, actions)
    flush(log)
    disk.crash()
    replica = open_log(disk).replica(1, 1)
    assert (replica.truncation, replica.last_index(), replica.intent) == (
        (20, 1),
        30 if log_holds_it else 20,
        None,
    )
    assert replica.hard_state()[2] == 20


def test_p4_recovery_ignores_a_snapshot_that_was_never_installed() -> None:
    """The Raft log announces the installation of a snapshot, but the snapshot's data never reached the storage engine.

    Recovery must ignore the announcement. An applied index beyond both the log and that snapshot is still reported as
    corruption.
    """
    log = open_log(new_disk(), create=True)
    replica = append(log, 1, 1, 10)
    replica.snapshot_intent(20, 1)
    assert reconcile(log, {1: AppliedState(1, 6, 1)}) == [RaiseCommit(1, 1, 6)]
    with pytest.raises(CorruptionError):
        reconcile(log, {1: AppliedState(1, 21, 1)})


# ---- P5


def test_p5_recovery_initializes_the_raft_log_of_a_replica_created_just_before_the_crash() -> None:
    """A node can crash after a range split is durable in the storage engine but before the Raft log records it.
    Recovery then initializes the new replica's log, and keeps any vote that the replica has already cast.
    """
    log = open_log(new_disk(), create=True)
    log.replica(7, 3).set_hard_state(6, 2, 0)
    actions = reconcile(log, {7: AppliedState(3, 10, 5), 8: AppliedState(4, 10, 5)})
    assert actions == [SetTruncation(7, 3, 10, 5, 0), SetTruncation(8, 4, 10, 5, 0)]
    apply_actions(log, actions)
    assert log.replica(7, 3).hard_state() == (6, 2, 10)
    log.replica(7, 3).append([entry(7, 11, 6)])
    assert reconcile(log, {7: AppliedState(3, 10, 5), 8: AppliedState(4, 10, 5)}) == []
    assert log.replica(7, 3).last_index() == 11


def test_p5_data_of_a_removed_replica_is_deleted() -> None:
    log = open_log(new_disk(), create=True)
    log.replica(1, 4).set_hard_state(1, 1, 0)
    log.replica(1, 4).tombstone(4)
    log.replica(2, 9).set_hard_state(1, 1, 0)
    applied = {1: AppliedState(4, 30, 2), 2: AppliedState(5, 30, 2)}
    assert reconcile(log, applied) == [DeleteData(1, 4), DeleteData(2, 5)]
    apply_actions(log, reconcile(log, applied))
    assert log.replicas() == [(2, 9)]


def test_p5_recovery_removes_a_replica_from_the_raft_log_if_the_storage_engine_has_a_newer_one() -> None:
    log = open_log(new_disk(), create=True)
    append(log, 1, 1, 4)
    actions = reconcile(log, {1: AppliedState(6, 12, 3)})
    assert actions == [SetTruncation(1, 6, 12, 3, 1)]
    apply_actions(log, actions)
    assert (log.replicas(), log.tombstones()) == ([(1, 6)], {1: 1})
    assert log.replica(1, 6).truncation == (12, 3)


# ---- P6


def _three_flushes(disk: SimDisk) -> tuple[RaftLog, str]:
    log = open_log(disk, create=True)
    for index in (1, 2, 3):
        append(log, 1, index, index)
        flush(log)
    return log, segment_name(1)


def test_p6_damaged_last_flush_is_discarded_but_earlier_damage_is_corruption() -> None:
    disk = new_disk()
    _, name = _three_flushes(disk)
    size = disk.open(name).size()
    body = FLUSH_HEADER_BYTES + len(entry(1, 1, 1).data) + 34
    disk.rot(name, size - 1)
    disk.kill()
    # Damage in the last flush looks like a torn write. This is a documented limitation.
    assert open_log(disk).replica(1, 1).last_index() == 2
    for offset in range(SEGMENT_HEADER_BYTES + FLUSH_HEADER_BYTES, SEGMENT_HEADER_BYTES + 2 * body, 13):
        other = new_disk(offset)
        _three_flushes(other)
        other.rot(name, offset)
        other.kill()
        before = other.list()
        with pytest.raises(CorruptionError):
            open_log(other)
        assert other.list() == before  # No file was created or deleted.


def test_p6_damaged_segment_header_is_not_mistaken_for_an_unfinished_segment() -> None:
    disk = new_disk()
    _, name = _three_flushes(disk)
    disk.rot(name, 0, SEGMENT_HEADER_BYTES + 20)
    disk.kill()
    with pytest.raises(CorruptionError):
        open_log(disk)


def test_p6_idle_log_records_that_its_last_flush_was_synced() -> None:
    """An idle log writes a record (an attestation) that its last flush was synced.

    Recovery then reports damage in that flush as corruption, instead of discarding it as a torn write.
    """
    disk = new_disk()
    log, name = _three_flushes(disk)
    last = disk.open(name).size() - 1
    assert log.needs_attest() and log.begin_flush() is None
    flush(log, attest=True)
    assert not log.needs_attest() and log.begin_flush(attest=True) is None
    disk.rot(name, last)
    disk.kill()
    with pytest.raises(CorruptionError):
        open_log(disk)


def test_p6_reading_a_damaged_old_entry_raises_corruption_error() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    for index in range(1, 60):
        append(log, 1, index, index)
        flush(log)
    replica = log.replica(1, 1)
    # This is read from disk: the cache holds only 400 bytes.
    assert replica.entries(1, 2) == [entry(1, 1, 1)]
    append(log, 1, 60, 60)
    second = SEGMENT_HEADER_BYTES + 2 * FLUSH_HEADER_BYTES + 34 + len(entry(1, 1, 1).data)
    disk.rot(segment_name(1), second + FLUSH_HEADER_BYTES + 40)
    with pytest.raises(CorruptionError, match="damaged"):
        replica.entries(1, 20)
    assert replica.entries(59, 61) == [entry(1, index, 1) for index in (59, 60)]


def test_p6_recovery_copies_the_possibly_unsynced_tail_into_a_new_segment() -> None:
    disk = new_disk()
    _three_flushes(disk)
    disk.kill()
    log = open_log(disk)
    assert segment_name(2) in disk.list()
    assert log.replica(1, 1).entries(1, 4) == [entry(1, index, 1) for index in (1, 2, 3)]
    disk.rot(
        segment_name(1), disk.open(segment_name(1)).size() - 1
    )  # The old copy of the tail is never read again.
    disk.crash()
    assert open_log(disk).replica(1, 1).last_index() == 3


@pytest.mark.slow
def test_p6_canary_recovery_that_assumes_cached_records_are_durable_is_detected() -> None:
    """With rule P6 disabled, recovery assumes that every readable Raft log record is durable, even if the record is
    only in the operating system's page cache.
    """
    with without({"P6"}):
        assert count_failing_seeds("trust", kill_first=True) > CANARY_SEEDS // 4


@pytest.mark.parametrize(("rules", "last"), [((), 2), (("torn-tail",), 3)])
def test_p6_flush_with_a_damaged_byte_is_discarded_unless_the_torn_write_check_is_disabled(
    rules: tuple[str, ...], last: int
) -> None:
    disk = new_disk()
    _, name = _three_flushes(disk)
    disk.rot(name, disk.open(name).size() - 1)
    disk.kill()
    with without(rules):
        assert open_log(disk).replica(1, 1).last_index() == last


# ---- P7


def test_p7_missing_log_or_log_of_another_store_is_rejected() -> None:
    disk = new_disk()
    with pytest.raises(StoreError, match="missing"):
        open_log(disk)
    log = open_log(disk, create=True)
    append(log, 1, 1, 1)
    log.close()
    disk.kill()
    with pytest.raises(StoreError, match="different store ids"):
        open_log(disk, store_id=b"fedcba9876543210")
    with pytest.raises(StoreError, match="data is missing"):
        open_log(disk, create=True, store_id=b"fedcba9876543210")
    assert open_log(disk).replica(1, 1).last_index() == 1


def test_p7_log_creation_can_be_retried_after_a_crash() -> None:
    for operation in range(1, 9):
        for seed in range(5):
            disk = new_disk((operation, seed))
            disk.crash_at_operation = operation
            with contextlib.suppress(PowerLostError):
                open_log(disk, create=True)
            disk.crash()
            log = open_log(disk, create=True, store_id=b"another store id")
            append(log, 1, 1, 2)
            flush(log)
            disk.crash()
            assert open_log(disk, store_id=b"another store id").replica(1, 1).last_index() == 2


def test_replica_ids_of_56_bits_survive_a_restart() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    range_id, replica_id = 2**40 - 1, 2**56 - 1
    log.add_tombstone(range_id, 2**32 + 7)
    replica = log.replica(range_id, replica_id)
    replica.append([entry(1, 1, 1)])
    replica.set_hard_state(1, replica_id, 1)
    flush(log)
    disk.crash()
    log = open_log(disk)
    assert (log.replicas(), log.tombstones()) == ([(range_id, replica_id)], {range_id: 2**32 + 7})
    replica = log.replica(range_id, replica_id)
    assert (replica.last_index(), replica.hard_state()) == (1, (1, replica_id, 1))


def test_cache_counts_the_objects_that_hold_its_small_entries() -> None:
    log = open_log(new_disk(), create=True)
    for index in range(1, 11):
        log.replica(1, 1).append([replace(entry(1, index, 1), data=b"x")])
        flush(log)
    held = [*log._cached, *log.replica(1, 1)._cache]
    assert 0 < sum(map(sys.getsizeof, held)) <= TINY.cache_bytes_max
