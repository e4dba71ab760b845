"""Tests of backup, restore and index build jobs on three simulated nodes.

In these tests, a node's claim (lease) on a job expires after 2 s, and backups are divided into tiny files.
"""

import asyncio
from collections import Counter
from random import Random

import pytest

from tests.support.backup.jobs import KEY, files, outcome, until
from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.encoding.keys import TABLES, prefix_end
from txndb.exceptions import TxndbError
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.sim.machine.bucket import Bucket
from txndb.sim.machine.disk import FREE_BYTES
from txndb.sql.backup.archive import FILES_AT_ONCE
from txndb.sql.backup.protected_timestamps import read_protected_timestamps
from txndb.sql.job_types import concurrent_index
from txndb.sql.jobs import claims, records

pytestmark = pytest.mark.slow

ROWS = 60
BACKUP_BYTES = 4000
VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass"


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr("txndb.storage.history.PAIRS_MAX", 5)
    monkeypatch.setattr(concurrent_index, "STEP_ROWS", 1)
    yield
    dispose_worlds()


def cluster_with_rows(*canaries):
    world = LeaseWorld(*canaries)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int, filler text)",
        f"INSERT INTO t SELECT k, 0, repeat('x', 100) FROM generate_series(1, {ROWS}) k",
    )
    return world


def with_chain(world):
    """Prepare a full and an incremental backup of table `t` in location 'b', drop the table, and return the cluster.

    Between the two backups, all rows are updated to v = 1 and then to v = 2, so a correct restore gives v = 2.
    """
    world.at(1, "BACKUP TABLE t INTO 'b'", "UPDATE t SET v = 1", "UPDATE t SET v = 2")
    world.at(1, "BACKUP TABLE t INTO LATEST IN 'b'", "DROP TABLE t")
    return world


def run_partway(world, sql, fraction=0.3):
    """Start `sql` on node 2, and wait until the job that it creates has done `fraction` of its work.

    Return the connection, the statement's task and the job id.
    """
    connection, services = world.connect(2), world.node(2).sql.services

    def done(state):
        if state.progress:
            return state.progress.rows_done / ROWS
        copying = state.copying
        total = copying and (BACKUP_BYTES if copying.phase == "backup" else copying.bytes_total)
        return copying.bytes_done / total if total else 0

    def is_halfway():
        return services.jobs.claims and max(map(done, services.sessions.states())) >= fraction

    task = world.start(connection.execute(sql))
    until(world, is_halfway)
    return connection, task, next(iter(services.jobs.claims))


def code(world, *statements, node=1):
    with pytest.raises(TxndbError) as caught:
        world.at(node, *statements)
    return caught.value.code


def values(world):
    return world.at(1, "SELECT v, count(*) FROM t GROUP BY v")


def recorded_reads(monkeypatch):
    reads, read = [], Bucket.read
    monkeypatch.setattr(Bucket, "read", lambda self, name: reads.append(name) or read(self, name))
    return reads


def stored_rows(world):
    async def count():
        return sum([len(page) async for page in world.node(1).snapshot().scan(TABLES, prefix_end(TABLES))])

    return world.run(count())


@pytest.mark.parametrize("canaries", [(), ("J6",)], ids=["sound", "J6"])
def test_backup_paused_beyond_the_gc_ttl_resumes_on_another_node(canaries):
    world = cluster_with_rows(*canaries)
    _, task, job_id = run_partway(world, f"BACKUP TABLE t INTO 'b' WITH {KEY}")
    task.cancel()
    world.hosts[1].kill()
    written = [name for name in files(world) if name.endswith(".data")]
    world.at(1, f"PAUSE JOB {job_id}", "UPDATE t SET v = 1")
    world.wait(8)
    world.at(1, f"RESUME JOB {job_id}")
    assert outcome(world, job_id) == ("failed" if canaries else "succeeded", 2)
    assert not any(protected.job_id for protected in world.run(read_protected_timestamps(world.node(1))))
    if not canaries:
        resumed = sorted(name for name in files(world) if name.endswith("-2.data"))
        assert int(resumed[0][-13:-7]) >= len(written) - 1 > 2
        world.at(1, "DROP TABLE t", f"RESTORE FROM 'b' WITH {KEY}")
        assert values(world) == [(0, ROWS)]


def test_stalled_gc_keeps_the_mvcc_versions_needed_by_a_backup_that_started_meanwhile(monkeypatch):
    """Garbage collection that stalls after reading the protected timestamps must not delete versions that a newer
    backup needs.

    The backup starts during the stall, so GC has not seen its protected timestamp. GC would delete too much if it chose
    its threshold from the time after the stall. Seed 94038 of the simulator produces this order of events.
    """

    async def stall(collector):
        stalled.add(collector)
        await resumed.wait()
        return []

    world, stalled, resumed = cluster_with_rows(), set(), asyncio.Event()
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._read_retired", stall)
    world.wait(3)
    assert stalled
    _, task, job_id = run_partway(world, f"BACKUP TABLE t INTO 'b' WITH {KEY}")
    task.cancel()
    world.hosts[1].kill()
    world.at(1, f"PAUSE JOB {job_id}", "UPDATE t SET v = 1")
    world.wait(8)
    resumed.set()
    world.wait(1)
    world.at(1, f"RESUME JOB {job_id}")
    assert outcome(world, job_id) == ("succeeded", 2)


def test_backup_and_restore_resume_from_a_checkpoint_between_two_mvcc_versions_of_one_row(monkeypatch):
    async def save_and_stop(self, *arguments):
        await save(self, *arguments)
        if self.run < 7:
            await self.release()
            raise claims.ClaimLostError

    world, save = cluster_with_rows(), claims.Claim.save_checkpoint
    world.at(1, "DELETE FROM t WHERE k > 12", "BACKUP TABLE t INTO 'b'", "UPDATE t SET v = 1")
    ((then,),) = world.at(1, "SELECT now()::text")
    world.at(1, "UPDATE t SET v = 2", "UPDATE t SET v = 3")
    monkeypatch.setattr(claims.Claim, "save_checkpoint", save_and_stop)
    monkeypatch.setattr("txndb.sql.backup.backup.CHECKPOINT_FILES", 2)
    world.at(1, "BACKUP TABLE t INTO LATEST IN 'b'")
    for at, v in ((f"AS OF SYSTEM TIME '{then}'", 1), ("", 3)):
        world.at(1, "DROP TABLE t", f"RESTORE FROM 'b' {at}")
        assert values(world) == [(v, 12)]
    assert [job[13] for job in world.at(1, "SHOW JOBS")] == [7, 7, 7, 1]


def test_a_restore_resumes_from_its_checkpoint(monkeypatch):
    world, reads = with_chain(cluster_with_rows()), recorded_reads(monkeypatch)
    _, task, job_id = run_partway(world, "RESTORE FROM 'b'")
    task.cancel()
    world.hosts[1].kill()
    assert code(world, "TABLE t") == "42P01"
    assert outcome(world, job_id) == ("succeeded", 2)
    assert values(world) == [(2, ROWS)]
    full = min(reads).partition("/")[0].removesuffix(".manifest")
    of_full = [name for name in reads if name.startswith(f"{full}/0")]
    assert len(of_full) <= len(set(of_full)) + 1


def test_another_node_resumes_an_index_build_when_the_node_running_the_build_dies():
    world = cluster_with_rows()
    _, task, job_id = run_partway(world, "CREATE INDEX CONCURRENTLY i ON t (v, k)")
    task.cancel()
    world.hosts[1].kill()
    assert world.at(1, "UPDATE t SET v = 7 WHERE k % 2 = 0", VALID) == [(False,)]
    assert outcome(world, job_id) == ("succeeded", 2)
    assert world.at(1, VALID) == [(True,)]
    assert "using i" in str(world.at(1, "EXPLAIN SELECT k FROM t WHERE v = 7"))
    assert len(world.at(1, "SELECT k FROM t WHERE v = 7")) == ROWS // 2


@pytest.mark.parametrize("canaries", [(), ("J4",)], ids=["sound", "J4"])
def test_restore_that_lost_its_job_claim_does_not_overwrite_rows(canaries, monkeypatch):
    world, reads = with_chain(cluster_with_rows(*canaries)), recorded_reads(monkeypatch)
    _, task, job_id = run_partway(world, "RESTORE FROM 'b'", 0.05)
    until(world, lambda: reads[-1].endswith("000006.data"))
    # Advance until the restore is unpacking an earlier file, and is about to write its rows.
    world.loop.run_until_us(world.loop.now_us + 5_000)
    world.pause(2)
    assert outcome(world, job_id) == ("succeeded", 2)
    world.resume(2)
    assert len(world.finish(task).rows) == 2
    world.loop.run_until_us(world.loop.now_us + 10_000_000)  # The late rows are stored in the background.
    assert (values(world) == [(2, ROWS)]) == (not canaries)


@pytest.mark.parametrize("canaries", [(), ("J3",)], ids=["sound", "J3"])
def test_backup_that_lost_its_job_claim_does_not_overwrite_files(canaries, monkeypatch):
    world, writes, write = cluster_with_rows(*canaries), [], Bucket.write
    monkeypatch.setattr(
        Bucket, "write", lambda self, name, data: writes.append(name) or write(self, name, data)
    )
    _, task, job_id = run_partway(world, f"BACKUP TABLE t INTO 'b' WITH {KEY}")
    until(world, lambda: writes[-1] not in files(world))
    world.pause(2)
    assert outcome(world, job_id) == ("succeeded", 2)
    world.resume(2)
    taken, verify = world.finish(task).rows, f"SHOW BACKUPS IN 'b' WITH check_files, {KEY}"
    assert code(world, verify) == "58030" if canaries else world.at(1, verify) == taken


@pytest.mark.parametrize("canaries", [(), ("J1",)], ids=["sound", "J1"])
def test_restore_canceled_while_its_node_is_paused_stays_canceled(canaries):
    world = with_chain(cluster_with_rows(*canaries))
    _, task, job_id = run_partway(world, "RESTORE FROM 'b'")
    world.pause(2)
    world.at(1, f"CANCEL JOB {job_id}")
    world.wait(3)
    world.resume(2)
    if canaries:
        world.finish(task)
        assert outcome(world, job_id) == ("succeeded", 1)
        return
    with pytest.raises(TxndbError, match="job canceled by user"):
        world.finish(task)
    assert (outcome(world, job_id), code(world, "TABLE t")) == (("canceled", 1), "42P01")
    world.wait(3)
    assert stored_rows(world) == 0


@pytest.mark.parametrize("sql", ["BACKUP INTO 'c'", "RESTORE FROM 'b'"])
def test_a_statement_timeout_cancels_a_backup_or_restore_job(sql):
    world = with_chain(cluster_with_rows()) if sql.startswith("RESTORE") else cluster_with_rows()
    assert code(world, "SET statement_timeout = 200", sql) == "57014"
    world.wait(4)
    job = world.at(3, "SHOW JOBS")[0]
    assert (job[4], job[10], job[13]) == ("canceled", "canceling statement due to statement timeout", 1)
    assert stored_rows(world) == 0 if sql.startswith("RESTORE") else values(world) == [(0, ROWS)]


def test_create_index_concurrently_keeps_waiting_while_its_job_is_paused_and_can_be_canceled():
    world = cluster_with_rows()
    connection, task, job_id = run_partway(world, "CREATE INDEX CONCURRENTLY i ON t (v)")
    world.at(1, f"PAUSE JOB {job_id}")
    world.wait(5)
    assert not task.done() and world.at(1, f"SHOW JOB {job_id}")[0][4] == "paused"
    world.at(2, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'CREATE INDEX%'")
    with pytest.raises(TxndbError, match="user request"):
        world.finish(task)
    assert (outcome(world, job_id), world.execute(connection, VALID)) == (("canceled", 1), [(False,)])


def test_job_survives_pg_terminate_backend_but_not_pg_cancel_backend():
    world = cluster_with_rows()
    for signal, expected in (("terminate", ("succeeded", 2)), ("cancel", ("canceled", 1))):
        _, task, job_id = run_partway(world, f"BACKUP TABLE t INTO '{signal}'")
        world.at(1, f"SELECT pg_{signal}_backend(pid) FROM pg_stat_progress_basebackup")
        with pytest.raises(TxndbError):
            world.finish(task)
        assert outcome(world, job_id) == expected
    assert code(world, "SHOW BACKUPS IN 'cancel'") == "58P01"


def test_cancel_job_does_not_wait_for_the_last_step_of_an_index_build():
    world = cluster_with_rows()
    _, task, job_id = run_partway(world, "CREATE INDEX CONCURRENTLY i ON t (v)", 0.1)
    old = world.connect(3)
    world.execute(old, "SET txndb.reader_yield_after = 0", "BEGIN", "SELECT v FROM t WHERE k = 1")
    world.wait(6)
    assert world.at(1, "SELECT phase FROM pg_stat_progress_create_index") == [("waiting for old snapshots",)]
    world.run(world.connect_later(1, f"CANCEL JOB {job_id}"), bound_s=1)
    with pytest.raises(TxndbError, match="job canceled by user"):
        world.finish(task, bound_s=2)
    assert world.execute(old, "COMMIT", VALID) == [(False,)]


def test_backup_to_a_local_directory_is_resumed_only_by_a_node_that_has_the_directory():
    world = cluster_with_rows()
    _, task, job_id = run_partway(world, "BACKUP TABLE t INTO '/local/b'")
    task.cancel()
    world.hosts[1].kill()
    world.wait(8)
    assert world.at(1, f"SHOW JOB {job_id}")[0][4:6] == ("running", "waiting for a node to adopt it")
    assert not files(world, "n1:/local/b") and not files(world, "n3:/local/b")
    world.restart(2)
    assert outcome(world, job_id) == ("succeeded", 2)
    assert len(world.at(2, "SHOW BACKUPS IN '/local/b' WITH check_files")) == 1


def test_backup_fails_if_one_of_its_files_is_deleted_before_completion():
    world = cluster_with_rows()
    _, task, job_id = run_partway(world, "BACKUP TABLE t INTO 'b'")
    world.at(1, f"PAUSE JOB {job_id}")
    del files(world)[min(files(world))]
    world.at(1, f"RESUME JOB {job_id}")
    with pytest.raises(TxndbError, match="was deleted before the backup was complete"):
        world.finish(task)


def test_incremental_backup_fails_if_its_base_backup_is_deleted_before_completion():
    world = cluster_with_rows()
    ((base, *_),) = world.at(1, "BACKUP TABLE t INTO 'b'")
    ((job_id,),) = world.at(1, "BACKUP TABLE t INTO LATEST IN 'b' WITH detached")
    world.at(1, f"PAUSE JOB {job_id}")
    del files(world)[f"{base}.manifest"]
    world.at(1, f"RESUME JOB {job_id}")
    assert outcome(world, job_id)[0] == "failed"
    assert not any(name.endswith(".manifest") for name in files(world))


@pytest.mark.parametrize("overlaps", [False, True])
def test_start_times_tell_whether_the_files_before_a_full_backup_can_be_deleted(overlaps):
    """The guide's advice on deleting backups by hand relies on this."""
    world = cluster_with_rows()
    world.at(1, "BACKUP TABLE t INTO 'b'")
    _, task, job_id = run_partway(world, "BACKUP TABLE t INTO 'b'")
    world.at(1, f"PAUSE JOB {job_id}", "UPDATE t SET v = 1")
    if overlaps:
        world.at(1, "BACKUP TABLE t INTO LATEST IN 'b'")
    world.at(1, f"RESUME JOB {job_id}")
    world.finish(task)
    world.at(1, "UPDATE t SET v = 2", "BACKUP TABLE t INTO LATEST IN 'b'", "DROP TABLE t")

    _, (full_name, kind, _, _, full_time, _), *later = world.at(1, "SHOW BACKUPS IN 'b'")
    assert kind == "full"
    assert any(start_time < full_time for _, _, _, start_time, _, _ in later) == overlaps
    for name in [name for name in files(world) if name < full_name]:
        del files(world)[name]
    if overlaps:
        assert code(world, "RESTORE TABLE t FROM LATEST IN 'b'") == "58P01"
    else:
        world.at(1, "RESTORE TABLE t FROM LATEST IN 'b'")
        assert values(world) == [(2, ROWS)]


def test_detached_restore_fails_if_its_table_name_is_taken_meanwhile():
    world = with_chain(cluster_with_rows())
    ((job_id,),) = world.at(2, "RESTORE FROM 'b' WITH detached")
    world.at(1, "CREATE TABLE t (mine int)")
    assert outcome(world, job_id) == ("failed", 1)
    assert world.at(1, f"SHOW JOB {job_id}")[0][10:12] == ('relation "t" already exists', "42P07")
    assert sum(world.node(number).metrics()["txndb_jobs_failed_total"] for number in (1, 2, 3)) == 1
    world.wait(3)
    assert stored_rows(world) == 0


def test_a_job_that_is_interrupted_too_often_fails(monkeypatch):
    monkeypatch.setattr(claims, "RUNS_MAX", 1)
    world = cluster_with_rows()
    connection, task, job_id = run_partway(world, "BACKUP INTO 'b'", 0.15)
    task.cancel()
    connection.close()
    assert outcome(world, job_id) == ("failed", 1)


@pytest.mark.parametrize("is_full_at_start", [True, False])
def test_a_full_disk_does_not_prevent_a_backup(is_full_at_start):
    world, sql = cluster_with_rows(), "BACKUP TABLE t INTO 'b'"
    if not is_full_at_start:
        _, task, _ = run_partway(world, sql, 0.1)
        world.pause(2)
    for number in (1, 2, 3):
        set_free_space(world, number, LOG_ROOM_BYTES_MIN - 1)
    world.wait(1.2)
    world.resume(2)
    if is_full_at_start:
        assert code(world, f"{sql} WITH detached") == "53100"
        task = world.start(world.connect_later(1, sql))
    world.finish(task)
    assert code(world, "UPDATE t SET v = 1") == "53100"
    for host in world.hosts:
        host.disk.capacity_bytes = FREE_BYTES
    world.wait(5)
    assert [job[4] for job in world.at(1, "SHOW JOBS")] == ["succeeded"] * (not is_full_at_start)
    world.at(1, "DROP TABLE t", "RESTORE FROM 'b'")
    assert values(world) == [(0, ROWS)]


def test_roles_see_and_control_only_their_own_jobs():
    world = cluster_with_rows()
    world.at(
        1, "CREATE ROLE ann", "CREATE ROLE bob", "ALTER TABLE t OWNER TO ann", f"BACKUP INTO 'b' WITH {KEY}"
    )
    world.at(1, "SET ROLE ann", "CREATE INDEX CONCURRENTLY i ON t (v)")
    index, backup = world.at(1, "TABLE txndb_internal.jobs")
    assert backup[1:4] == ("BACKUP", "BACKUP INTO 'b' WITH encryption_key = 'redacted'", "root")
    assert world.at(1, "SET ROLE ann", "SHOW JOBS") == [index]
    assert world.at(1, "SET ROLE bob", "SHOW JOBS") == []
    for sql in (f"SHOW JOB {index[0]}", f"CANCEL JOB {index[0]}", f"PAUSE JOB {backup[0]}", "SHOW SCHEDULES"):
        assert code(world, "SET ROLE bob", sql) == "42501"
    assert code(world, "SET ROLE ann", f"CANCEL JOB {index[0]}") == "55000"
    assert code(world, "BEGIN", f"CANCEL JOB {index[0]}") == "25001"
    assert code(world, "CANCEL JOB 99") == code(world, "SHOW JOB -1") == "42704"


def test_finished_jobs_are_deleted_after_the_retention_period(monkeypatch):
    monkeypatch.setattr(records, "FINISHED_KEPT_US", 2_000_000)
    world = cluster_with_rows()
    world.at(1, "BACKUP TABLE t INTO 'b'")
    world.wait(2)
    assert world.at(1, "SHOW JOBS") == []
    assert len(world.at(1, "BACKUP TABLE t INTO 'b'", "SHOW JOBS")) == 1
    world.wait(0.1)
    assert code(world, "SHOW JOB 1") == "42704"
    world.wait(2)
    assert code(world, "CREATE UNIQUE INDEX CONCURRENTLY ON t (v)") == "23505"
    world.wait(0.1)
    assert world.at(1, "SHOW JOB 2")  # The last good backup stays until there is a newer one.
    world.at(1, "BACKUP TABLE t INTO 'b'")
    world.wait(0.1)
    assert code(world, "SHOW JOB 2") == "42704"


def test_every_node_reports_the_age_of_the_last_good_backup(monkeypatch):
    monkeypatch.setattr(records, "FINISHED_KEPT_US", 2_000_000)
    world = cluster_with_rows()

    def ages():
        return [world.node(number).metrics()["txndb_backup_age_seconds"] for number in (1, 2, 3)]

    world.wait(2)
    assert ages() == [float("inf")] * 3
    world.at(1, "BACKUP TABLE t INTO 'b'")
    world.wait(10)
    world.at(1, "CREATE INDEX CONCURRENTLY ON t (v)")  # This job prunes the expired records.
    world.hosts[1].kill()
    world.hosts[1].start()
    world.wait(10)
    assert ages() == pytest.approx([21] * 3, abs=2)


@pytest.mark.quick
def test_a_job_stores_only_the_beginning_of_a_long_error():
    world = cluster_with_rows()
    world.at(1, "UPDATE t SET filler = repeat('x', 100000) WHERE k = 1")
    assert code(world, "CREATE INDEX CONCURRENTLY ON t ((filler::int))") == "22P02"
    (job,) = world.at(1, "SHOW JOBS")
    assert job[4] == "failed" and job[10].startswith("invalid input syntax") and len(job[10]) <= 2000


def test_backup_and_restore_transfer_several_files_at_once_and_keep_their_order(monkeypatch):
    transfers, most = set(), Counter()
    delays = Random(1)

    def slowed(verb, transfer):
        async def run(bucket, name, *data):
            transfers.add(name)
            most[verb] = max(most[verb], len(transfers))
            await asyncio.sleep(delays.random() / 2)
            transfers.discard(name)
            return await transfer(bucket, name, *data)

        monkeypatch.setattr(Bucket, verb, run)

    slowed("write", Bucket.write)
    slowed("read", Bucket.read)
    world = with_chain(cluster_with_rows())
    world.at(1, "RESTORE FROM 'b'")
    assert values(world) == [(2, ROWS)] and most == {"write": FILES_AT_ONCE, "read": FILES_AT_ONCE}
