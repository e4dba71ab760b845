"""The job of a continuous schedule: its cost, its control, and the failures that it survives (rules J17 and J18)."""

import shutil
from collections import Counter

import pytest

import txndb
from tests.support.backup.continuous import (  # noqa: F401
    SCHEDULE,
    archive_of,
    catch_up,
    collect,
    fulls,
    links,
    short_periods,
    until,
)
from tests.support.backup.databases import code, rows
from tests.support.backup.jobs import files
from tests.support.cluster.lease_world import LeaseWorld, leased
from tests.support.waiting import wait_until
from txndb.encoding.keys import TABLES
from txndb.exceptions import DiskFullError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.ranges import api
from txndb.releases.versions import Since
from txndb.resources.limits import NodeLimits
from txndb.sim.machine import process
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup import merges
from txndb.sql.backup.archive import MANIFEST, BackupWriter, History
from txndb.sql.backup.coverage import GapError, increments_after
from txndb.sql.backup.history import record_recovery
from txndb.sql.backup.links import link_name, links_among
from txndb.sql.backup.protected_timestamps import read_protected_timestamps
from txndb.sql.backup.system_rows import KnownCatalog, SystemRows
from txndb.sql.catalog.descriptors import SchemaDesc, SequenceDesc
from txndb.sql.catalog.store import sequence_key, write_changes
from txndb.storage.history import Period
from txndb.txn.run import run

pytestmark = [pytest.mark.usefixtures("short_periods"), pytest.mark.slow]
RESTORE = ("PAUSE SCHEDULE c", "DROP TABLE t", "RESTORE TABLE t FROM LATEST IN 'b'", "TABLE t")
JOB = "SELECT job_id, status, coordinator_id FROM txndb_internal.jobs WHERE job_type = 'CONTINUOUS BACKUP'"


def running(options=""):
    """Return a cluster of one node, whose continuous schedule has taken its full backup."""
    world = LeaseWorld(started=1, machines=1)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 10)")
    world.at(1, f"{SCHEDULE} {options}")
    catch_up(world)
    return world


def metric(world, name):
    samples = world.node(1).sql.services.jobs.metrics()
    return next(value for key, value in samples.items() if key.startswith(f"txndb_backup_{name}"))


def claims_of(world):
    return list(world.node(1).sql.services.jobs.claims.values())


def problem(world):
    return world.at(1, "SHOW SCHEDULES")[0][9]


def follow(world, start):
    """Return the increments that a standby at the end of the link `start` would apply."""
    archive = archive_of(world)
    history = world.run(archive.manifest(fulls(world)[0].name)).history_name
    return collect(world, increments_after(archive, history, start.at))


def fail_calls(monkeypatch, method, is_failing):
    call = getattr(Bucket, method)

    async def failing(self, name, *data):
        if is_failing(name):
            raise sql_error(SqlState.IO_ERROR, f"could not {method} {name}")
        return await call(self, name, *data)

    monkeypatch.setattr(Bucket, method, failing)


def test_idle_increment_is_one_object_and_one_transaction_and_reads_no_table(monkeypatch):
    monkeypatch.setattr(merges, "PERIODS_US", (1 << 40,))
    monkeypatch.setattr(process, "_SHORT_LIMITS", NodeLimits())
    world = running()
    world.at(
        1, *(f"CREATE TABLE t{n} (k serial PRIMARY KEY)" for n in range(5)), "SELECT nextval('t0_k_seq')"
    )
    catch_up(world)
    catch_up(world)
    requests, calls = [], Counter()
    world.hold_requests(1, requests.append)
    for method in ("names", "names_after", "read", "write"):
        fail_calls(monkeypatch, method, lambda _name, method=method: calls.update([method]))
    (claim,) = claims_of(world)
    claim.annotate = lambda _record: calls.update(["transaction"])
    count = len(links(world))
    until(world, lambda: len(links(world)) == count + 3)
    assert calls == {"write": 3, "transaction": 3}
    scans = [request for request in requests if isinstance(request, api.SnapshotScan) and request.period]
    assert len(scans) == 3 * 3 and all(scan.start < TABLES and not scan.period.whole for scan in scans)
    assert not world.run(archive_of(world).manifest(links(world)[-1].name)).files
    assert world.at(1, "SELECT nextval('t0_k_seq')") == [(2,)]


@pytest.mark.quick
def test_rows_of_an_unknown_index_cost_an_increment_at_most_one_page(monkeypatch):
    world = running()
    session = world.connect(1)
    world.execute(session, "CREATE TEMP TABLE scratch (k int)")
    monkeypatch.setattr("txndb.storage.history.PAIRS_MAX", 5)
    requests = []
    world.hold_requests(1, requests.append)
    world.execute(session, "INSERT INTO scratch SELECT generate_series(1, 200)")
    catch_up(world)
    assert 0 < sum(bool(getattr(one, "period", None)) and one.start >= TABLES for one in requests) <= 4


def test_object_whose_oid_is_below_that_of_its_temporary_schema_is_not_copied():
    world = LeaseWorld(started=1, machines=1)
    kv = world.node(1)
    descriptors = [
        SequenceDesc(id=50_000, database_id=100, name="s", schema_id=50_001),
        SchemaDesc(50_001, "pg_temp_9"),
    ]

    async def store(txn):
        write_changes(txn, descriptors, ())
        txn.put(sequence_key(50_000), b"counter")
        await txn.commit()

    since = kv.snapshot().fix()
    world.run(run(kv, store))
    assert not any(
        collect(world, SystemRows(KnownCatalog()).pages(kv.snapshot(), Period(since, whole=False)))
    )


def test_increments_go_on_while_the_clusters_disks_are_full():
    world = running()
    until(world, lambda: len(claims_of(world)) == 1)
    (claim,) = claims_of(world)

    async def refuse(_change):
        raise DiskFullError("the disk is full")

    claim.update = refuse
    world.at(1, "UPDATE t SET v = 11")
    catch_up(world)
    assert claims_of(world) == [claim] and world.at(1, *RESTORE) == [(1, 11)]


@pytest.mark.parametrize("is_graceful", [False, True])
def test_another_node_continues_without_a_gap_after_the_job_has_lost_its_node(is_graceful):
    world = leased()
    world.at(2, SCHEDULE)
    catch_up(world)
    ((_, _, node),) = world.at(1, JOB)
    survivor = node % 3 + 1
    if is_graceful:
        world.run(world.node(node).drain())
        assert world.at(survivor, JOB)[0][2] != node
    world.hosts[node - 1].kill()
    world.at(survivor, "UPDATE t SET v = 11")
    at = catch_up(world, survivor)
    (full,) = fulls(world)
    assert follow(world, full)[-1].at >= at
    assert world.at(survivor, *RESTORE) == [(1, 11)]


def test_failing_location_is_reported_and_causes_a_gap_only_after_the_hold(monkeypatch):
    world = running()
    is_down = True
    fail_calls(monkeypatch, "write", lambda _: is_down)
    world.at(1, "INSERT INTO t VALUES (2, 20)", "DELETE FROM t WHERE k = 1")
    until(world, lambda: metric(world, "schedule_failing") and metric(world, "schedule_age") > 5)
    assert "could not write" in problem(world)
    is_down = False
    until(world, lambda: not metric(world, "schedule_failing") and metric(world, "age") < 3)
    (full,) = fulls(world)
    assert follow(world, full) and problem(world) is None

    is_down = True
    world.at(1, "INSERT INTO t VALUES (3, 30)", "DELETE FROM t WHERE k = 2")
    world.wait(16)
    is_down = False
    until(world, lambda: len(fulls(world)) == 2)
    with pytest.raises(GapError):
        follow(world, full)
    assert {row[1] for row in world.at(1, "SHOW BACKUPS IN 'b' WITH check_files")} == {"full", "incremental"}
    assert world.at(1, *RESTORE) == [(3, 30)]


def test_deleted_marker_is_reported_with_its_remedy():
    world = running()
    files = world.hosts[0].shared.buckets["b"].files
    (marker,) = (name for name in files if name.startswith("schedule-"))
    del files[marker]
    world.restart(1)
    world.wait(2)
    assert marker in problem(world) and "put an empty one in its place" in problem(world)
    files[marker] = b""
    world.wait(10)
    assert problem(world) is None


def test_pausing_and_canceling_leave_no_gap_and_dropping_releases_the_versions():
    world = running()
    ((job_id, _, _),) = world.at(1, JOB)
    for pause, resume in [
        (f"PAUSE JOB {job_id}", f"RESUME JOB {job_id}"),
        ("PAUSE SCHEDULE c", "RESUME SCHEDULE c"),
    ]:
        world.at(1, pause)
        until(world, lambda: metric(world, "schedule_paused"))
        last = links(world)[-1]
        world.at(1, "UPDATE t SET v = v + 1", "SELECT pg_sleep(1.5)")
        assert links(world)[-1] == last
        world.at(1, resume)
        catch_up(world)
    world.at(1, f"CANCEL JOB {world.at(1, JOB)[0][0]}")
    at = catch_up(world)
    assert [status for _, status, _ in world.at(1, JOB)] == ["running", "canceled", "succeeded"]
    (full,) = fulls(world)
    assert follow(world, full)[-1].at >= at
    world.at(1, "DROP SCHEDULE c")
    assert not world.run(read_protected_timestamps(world.node(1)))
    assert "running" not in [status for _, status, _ in world.at(1, JOB)]

    world.at(1, SCHEDULE)
    until(world, lambda: len(fulls(world)) == 2)
    assert follow(world, full)[-1].at >= fulls(world)[1].at


def test_increment_that_a_new_history_overtakes_is_not_written_under_the_old_name():
    world = running()
    (full,) = fulls(world)
    reads = []
    gate = world.hold_requests(
        1, lambda request: getattr(request, "period", None) and not reads.append(request)
    )
    until(world, lambda: reads)
    last = links(world)[-1]

    async def recover(txn):
        await record_recovery(txn, world.node(1).clock.time.now_us())
        await txn.commit()

    world.run(run(world.node(1), recover))
    gate.set()
    until(world, lambda: len(fulls(world)) == 2)
    assert max(link.at for link in links(world) if link.tag == full.tag) == last.at
    with pytest.raises(GapError):
        follow(world, last)


@pytest.mark.quick
def test_demoted_cluster_marks_one_increment_as_the_last_and_stays_healthy():
    world = running()
    (full,) = fulls(world)
    world.at(1, "ALTER CLUSTER DEMOTE")
    until(world, lambda: any(backup.is_last for backup in follow(world, full)))
    world.restart(1)
    world.wait(4)
    marks = [backup.is_last for backup in follow(world, full)]
    assert marks[-1] and marks.count(True) == 1
    assert not metric(world, "schedule_failing") and metric(world, "schedule_age") < 3
    assert len(fulls(world)) == 1


def test_schedule_whose_data_directory_went_back_to_a_copy_begins_a_new_history(tmp_path):
    location = tmp_path / "backups"

    def listed():
        return links_among(path.name.removesuffix(MANIFEST) for path in location.glob(f"*{MANIFEST}"))

    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        conn.execute("CREATE TABLE t (k int)")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    for count, name in enumerate(["original", "copy"], 1):
        with txndb.connect(tmp_path / name, autocommit=True) as conn:
            conn.execute(f"INSERT INTO t VALUES ({count})")
            conn.execute(SCHEDULE.replace("'b'", f"'{location}'"))
            wait_until(lambda count=count: sum(link.is_full for link in listed()) == count)
    assert len({link.tag for link in listed()}) == 2
    with txndb.connect(":memory:", autocommit=True) as conn:
        conn.execute(f"RESTORE FROM LATEST IN '{location}'")
        assert rows(conn, "TABLE t") == [(2,)]
        assert code(conn, f"BACKUP INTO LATEST IN '{location}'") == "55000"


def test_overlapping_increment_is_deleted_if_it_is_the_clusters_own_and_reported_otherwise():
    world = running()
    world.at(1, "UPDATE t SET v = 11")
    catch_up(world)
    archive = archive_of(world)
    backup = world.run(archive.manifest(links(world)[-1].name))
    backup.at -= 1 << 12
    names = []
    for history in (backup.history, History(0, b"of a copy", backup.history.marked_ts)):
        backup.name = link_name(backup.history_name, backup.since, backup.at, bytes([len(names)] * 4))
        backup.history = history
        world.run(BackupWriter(archive, backup, 1, bytes).write_manifest())
        names.append(backup.name)
    until(world, lambda: problem(world))
    assert names[1] in problem(world)
    assert [name + MANIFEST in files(world) for name in names] == [False, True]
    assert world.at(1, *RESTORE) == [(1, 11)]


@pytest.mark.parametrize("is_lost", [False, True])
def test_damaged_or_lost_increment_causes_a_full_backup(is_lost):
    world = running()
    world.at(1, "UPDATE t SET v = 11")
    catch_up(world)
    name = links(world)[-1].name + MANIFEST
    files(world)[name] = b"rot"
    if is_lost:
        del files(world)[name]
    until(world, lambda: len(fulls(world)) == 2)
    with pytest.raises(SqlError, match="no incremental backup leads" if is_lost else "is damaged"):
        follow(world, fulls(world)[0])
    assert world.at(1, *RESTORE) == [(1, 11)]


def test_failed_full_backup_is_reported_and_repeated_while_increments_go_on(monkeypatch):
    is_refused = True
    fail_calls(monkeypatch, "write", lambda name: is_refused and name.endswith("-0/000001.data"))
    world = LeaseWorld(started=1, machines=1)
    world.at(1, "CREATE TABLE t AS SELECT 1", SCHEDULE)
    until(world, lambda: problem(world) and len(links(world)) > 1)
    assert "the full backup" in problem(world) and metric(world, "schedule_age") == float("inf")
    for statement in ("RESTORE FROM LATEST IN 'b'", "SHOW BACKUPS IN 'b'"):
        with pytest.raises(SqlError, match="no complete full backup"):
            world.at(1, statement)
    is_refused = False
    until(world, lambda: not problem(world))
    assert world.at(1, "SHOW BACKUPS IN 'b' WITH check_files")[0][1] == "full"
    until(world, lambda: sum(name.endswith("/started") for name in files(world)) == 1)


def test_retention_keeps_its_period_and_what_a_paused_restore_needs():
    world = running("FULL BACKUP '3 seconds' WITH SCHEDULE OPTIONS retention = '2 seconds'")
    first = fulls(world)[0]
    world.at(1, "UPDATE t SET v = 11")
    catch_up(world)
    ((job_id,),) = world.at(1, "RESTORE TABLE t FROM LATEST IN 'b' WITH new_table_name = 'u', detached")
    world.at(1, f"PAUSE JOB {job_id}", "UPDATE t SET v = 12")
    until(world, lambda: len(fulls(world)) > 1)
    second = fulls(world)[1]
    until(world, lambda: second not in fulls(world))
    assert first in fulls(world)
    assert world.at(1, f"RESUME JOB {job_id}", f"SHOW JOB WHEN COMPLETE {job_id}", "TABLE u") == [(1, 11)]
    until(world, lambda: first not in fulls(world) and links(world)[0].is_full)
    world.at(1, "PAUSE SCHEDULE c")
    shown = world.at(1, "SHOW BACKUPS IN 'b' WITH check_files")
    assert shown[0][1] == "full" and shown[-1][4] - shown[0][4] >= 2_000_000
    assert world.at(1, *RESTORE) == [(1, 12)]


def test_store_that_refuses_deletions_is_reported_and_still_gets_a_short_chain(monkeypatch):
    fail_calls(monkeypatch, "delete", lambda _: True)
    world = running()
    until(world, lambda: len(links(world)) > 16)
    assert "could not delete" in problem(world)
    assert len(follow(world, fulls(world)[0])) < 8


@pytest.mark.quick
def test_unsupported_uses_of_a_continuous_schedule_are_refused():
    world = running()
    for statement, sqlstate in [
        (SCHEDULE.replace("BACKUP", "BACKUP TABLE t"), "0A000"),
        (SCHEDULE.replace("BACKUP", "BACKUP DATABASE defaultdb"), "0A000"),
        (f"{SCHEDULE} FULL BACKUP ALWAYS", "22023"),
        (SCHEDULE.replace("1 second", "60 seconds"), "22023"),
        (SCHEDULE.replace("'1 second'", "'@daily' FULL BACKUP '5 seconds'"), "22023"),
        ("BACKUP INTO LATEST IN 'b'", "55000"),
        (f"SHOW JOB WHEN COMPLETE {world.at(1, JOB)[0][0]}", "42809"),
    ]:
        with pytest.raises(SqlError) as caught:
            world.at(1, statement)
        assert caught.value.code == sqlstate, statement
    world.at(1, "BACKUP INTO 'b'")
    assert follow(world, fulls(world)[0]) is not None  # That backup is no gap.
    with pytest.raises(SqlError, match="needs cluster version"):
        LeaseWorld(started=1, machines=1, binary_version=Since.STANDBY - 1).at(1, SCHEDULE)
