"""A standby applies its source's backups, and keeps its state when it cannot (rules J19 and J20)."""

import pytest
from msgspec.structs import replace

from tests.support.backup.jobs import KEY
from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.second_site import FOLLOW, INCREMENT, SecondSite, bank, following, following_by_hand
from tests.support.standby import PROMOTE, code_of, notices_of
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.sim.machine.disk import FREE_BYTES
from txndb.sql.backup.archive import BackupWriter
from txndb.sql.backup.history import record_recovery
from txndb.sql.catalog.store import garbage_span
from txndb.sql.jobs.records import read_job
from txndb.txn.run import run

pytestmark = pytest.mark.slow

ROWS = "SELECT * FROM t ORDER BY k"


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def test_standby_copies_every_kind_of_change_under_the_same_ids():
    standby = following("SELECT lo_from_bytea(77, 'first')", "CREATE TEMP TABLE scratch (k serial)")
    first = standby.first
    assert standby.difference() == ""
    for statements in (
        [
            "CREATE ROLE clerk LOGIN PASSWORD 'secret'",
            "GRANT SELECT ON t TO clerk",
            "ALTER ROLE root PASSWORD 'new'",
        ],
        [
            "CREATE TABLE u AS SELECT k, 't'::regclass AS target FROM generate_series(1, 50) k",
            "CREATE INDEX ON u (k)",
        ],
        ["UPDATE t SET v = 5 WHERE k = 1", "DELETE FROM t WHERE k = 2", "INSERT INTO t (v) VALUES (3)"],
        ["ALTER TABLE u ALTER k TYPE bigint", "SELECT lo_put(77, 0, 'F')", "CREATE DATABASE other"],
        [
            "CREATE TABLESPACE g WITH (bucket_count = 2)",
            "ALTER TABLE t SET TABLESPACE g",
            "DROP DATABASE other",
        ],
        ["CREATE TABLE gone (k int)", "INSERT INTO gone VALUES (1)", "DROP TABLE gone", "TRUNCATE u"],
    ):
        first.at(1, *statements)
        standby.catch_up()
        assert standby.difference() == ""
    assert standby.at(1, ROWS) == [(1, 5), (3, 3)]
    assert standby.at(1, "SELECT encode(lo_get(77), 'escape')") == [("First",)]
    oids = "SELECT oid, relname FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1"
    assert standby.at(1, oids) == first.at(1, oids)
    assert standby.at(1, "SELECT count(*) FROM pg_class WHERE relname = 'scratch'") == [(0,)]


def test_steps_do_the_local_work_that_backups_omit():
    standby = following_by_hand("CREATE TABLE dropped AS SELECT generate_series(1, 3000) AS k")
    standby.first.at(
        1,
        "DROP TABLE dropped",
        "CREATE TABLESPACE g WITH (bucket_count = 4)",
        "CREATE TABLE grouped (k int PRIMARY KEY) TABLESPACE g",
        "INSERT INTO t (v) SELECT generate_series(1, 5)",
        "UPDATE t SET v = 0 WHERE k = 1",
        "DELETE FROM t WHERE k = 2",
    )
    standby.apply_increment()

    async def count_garbage(kv):
        return sum([len(page) async for page in kv.snapshot().scan(*garbage_span())])

    assert standby.read(count_garbage) == 1
    standby.wait(1)
    assert len(standby.at(1, "SHOW RANGES FROM TABLE grouped")) == 4
    counts = "SELECT n_tup_ins, n_tup_upd, n_tup_del FROM pg_stat_user_tables WHERE relname = 't'"
    assert standby.at(1, counts) == [(5, 1, 1)]


def test_cached_reference_table_follows_each_change():
    standby = following_by_hand("CREATE TABLE rates (k int PRIMARY KEY, v int) TABLESPACE txndb_reference")
    for value in range(3):
        standby.first.at(1, f"INSERT INTO rates VALUES (1, 0) ON CONFLICT (k) DO UPDATE SET v = {value}")
        standby.apply_increment()
        assert standby.at(1, "SELECT v FROM rates WHERE k = 1") == [(value,)]
    assert standby.difference() == ""


def test_open_report_keeps_its_snapshot_and_delays_no_step():
    standby = following_by_hand(nodes=3)
    report = standby.connect(2)
    assert standby.execute(report, "BEGIN", ROWS) == [(1, 1), (2, 2)]
    standby.first.at(1, "ALTER TABLE t ALTER v TYPE text USING 'v' || v", "DELETE FROM t WHERE k = 1")
    standby.apply_increment()
    assert standby.at(3, ROWS) == [(2, "v2")]
    assert standby.execute(report, ROWS) == [(1, 1), (2, 2)]


def test_step_has_no_size_limit():
    standby = following_by_hand()
    node = standby.node(1)
    node.limits = replace(node.limits, transaction_bytes=2000, transaction_keys=10, transaction_locks=10)
    standby.first.at(1, "INSERT INTO t (v) SELECT generate_series(1, 500)")
    standby.apply_increment()
    assert standby.difference() == ""


def test_another_node_finishes_a_step_with_the_same_end():
    standby = following_by_hand(nodes=3)
    standby.until(lambda _: any(standby.node(number).sql.services.jobs.claims for number in (1, 2, 3)))
    runner = next(number for number in (1, 2, 3) if standby.node(number).sql.services.jobs.claims)
    ingests = []
    standby.hold_requests(
        runner, lambda request: isinstance(request, api.PackedIngest) and not ingests.append(1)
    )
    standby.first.at(1, "CREATE TABLE u AS SELECT generate_series(1, 50) AS k", INCREMENT)
    standby.until(lambda _: ingests)
    standby.first.at(1, "DELETE FROM u WHERE k > 10", INCREMENT)
    wanted_ts = standby.first.node(1).snapshot().fix()
    standby.hosts[runner - 1].kill()
    standby.first.at(1, INCREMENT)
    standby.until(lambda state: state.position >= wanted_ts)
    assert standby.difference() == ""


def test_stopping_node_hands_the_job_over_before_its_claim_expires():
    standby = following_by_hand(nodes=3)
    runner = next(number for number in (1, 2, 3) if standby.node(number).sql.services.jobs.claims)
    standby.run(standby.hosts[runner - 1].stop())
    job = standby.read(lambda kv: read_job(kv.snapshot(), 1))
    assert job.node != runner


def test_damaged_file_leaves_the_last_good_state_until_it_is_put_back():
    standby = following_by_hand()
    first = standby.first
    standby.bucket.is_down = True
    first.at(1, "UPDATE t SET v = 10", INCREMENT)
    ((name, *_),) = first.at(1, "UPDATE t SET v = 20", INCREMENT)
    first.at(1, "UPDATE t SET v = 30", INCREMENT)
    assert "cannot be reached" in standby.until(lambda state: state.problem).problem.message
    standby.bucket.damaged = {
        file for file in standby.files if file.startswith(name) and file.endswith(".data")
    }
    standby.bucket.is_down = False
    problem = standby.until(lambda state: state.problem and "damaged" in state.problem.message).problem
    assert name in problem.message and "Put the file back" in problem.hint
    assert standby.at(1, ROWS) == [(1, 10), (2, 10)]
    standby.bucket.heal()
    standby.until(lambda state: not state.problem)
    standby.apply_increment()
    assert standby.at(1, ROWS) == [(1, 30), (2, 30)]


def test_standby_does_not_skip_a_missing_increment():
    standby = following_by_hand()
    standby.bucket.is_down = True
    ((name, *_),) = standby.first.at(1, "DELETE FROM t WHERE k = 1", INCREMENT)
    standby.first.at(1, "UPDATE t SET v = 20", INCREMENT)
    for file in [file for file in standby.files if file.startswith(name)]:
        del standby.files[file]
    standby.bucket.heal()
    problem = standby.until(lambda state: state.problem and state.problem.code == "72000").problem
    assert "Set up a new standby" in problem.hint
    assert standby.at(1, ROWS) == [(1, 1), (2, 2)]


def test_standby_does_not_cross_into_another_history():
    standby = following()
    standby.catch_up()
    standby.first.at(1, "ALTER CLUSTER DEMOTE", PROMOTE, "UPDATE t SET v = 9")
    assert standby.until(lambda state: state.problem).problem.code == "72000"
    assert standby.at(1, ROWS) == [(1, 1), (2, 2)]


def test_forced_recovery_of_the_standby_ends_the_following():
    standby = following_by_hand()

    async def recover(txn):
        await record_recovery(txn, 1)
        await txn.commit()

    standby.read(lambda kv: run(kv, recover))
    standby.first.at(1, "UPDATE t SET v = 9", INCREMENT)
    assert "recovered by force" in standby.until(lambda state: state.problem).problem.message
    connection = standby.connect(1)
    assert code_of(standby, connection, PROMOTE) == "XX001"
    assert standby.execute(connection, f"{PROMOTE} WITH force", ROWS) == [(1, 1), (2, 2)]
    assert any("recovered by force" in notice.message for notice in notices_of(connection))


def test_full_disk_is_reported_and_outlasted():
    standby = following_by_hand()
    set_free_space(standby, 1, 100_000)
    standby.wait(2)
    standby.first.at(1, "UPDATE t SET v = 9", INCREMENT)
    problem = standby.until(lambda state: state.problem).problem
    assert problem.code == "53100" and "Add disk space" in problem.hint
    assert standby.at(1, ROWS) == [(1, 1), (2, 2)]
    standby.hosts[0].disk.capacity_bytes = FREE_BYTES
    standby.until(lambda state: not state.problem)
    assert standby.difference() == ""


@pytest.mark.quick
def test_wrong_key_is_refused_at_once_and_a_file_of_another_key_later():
    standby = SecondSite(bank(f"BACKUP INTO 'b' WITH {KEY}"))
    connection = standby.connect(1)
    assert code_of(standby, connection, FOLLOW) == "28000"
    assert code_of(standby, connection, f"{FOLLOW}, {KEY.replace('ab', 'cd')}") == "28P01"
    standby.execute(connection, f"{FOLLOW}, {KEY}")
    assert "abab" not in str(standby.at(1, "SHOW JOBS"))
    standby.first.at(1, f"BACKUP INTO 'other' WITH {KEY.replace('ab', 'cd')}")
    standby.files.update(standby.first.hosts[0].shared.buckets["other"].files)
    problem = standby.until(lambda state: state.problem).problem
    assert problem.code == "28P01" and "If the key has changed" in problem.hint


def test_backup_of_a_later_cluster_version_waits_for_the_upgrade(monkeypatch):
    standby = following_by_hand()
    write = BackupWriter.write_manifest

    async def write_of_later_release(writer):
        writer._backup.cluster_version += 1
        await write(writer)

    monkeypatch.setattr(BackupWriter, "write_manifest", write_of_later_release)
    standby.first.at(1, "UPDATE t SET v = 9", INCREMENT)
    assert "Upgrade the standby" in standby.until(lambda state: state.problem).problem.hint
    assert standby.at(1, ROWS) == [(1, 1), (2, 2)]


def test_job_can_be_paused_but_not_canceled():
    standby = following_by_hand()
    job_id = standby.state.job_id
    connection = standby.connect(1)
    assert code_of(standby, connection, f"CANCEL JOB {job_id}") == "42809"
    standby.execute(connection, f"PAUSE JOB {job_id}")
    standby.first.at(1, "UPDATE t SET v = 9", INCREMENT)
    standby.wait(3)
    assert standby.execute(connection, ROWS) == [(1, 1), (2, 2)]
    standby.execute(connection, f"RESUME JOB {job_id}")
    standby.apply_increment()
    assert standby.difference() == ""


@pytest.mark.parametrize(
    ("before", "reason"),
    [
        ("CREATE TABLE own (k int); DROP TABLE own", "objects have been created"),
        ("SELECT lo_create(5)", "large objects"),
        ("SELECT pg_create_logical_replication_slot('s', 'pgoutput')", "replication slots"),
        (FOLLOW, "already a standby"),
    ],
)
def test_only_a_new_cluster_follows(before, reason):
    standby = SecondSite(bank("BACKUP INTO 'b'"))
    standby.at(1, *before.split("; "))
    with pytest.raises(TxndbError, match=reason) as caught:
        standby.at(1, FOLLOW)
    assert caught.value.code == "55000"


def test_follow_refuses_what_it_cannot_do_and_warns_of_ordinary_backups():
    standby = SecondSite(bank("BACKUP DATABASE defaultdb INTO 'b'"))
    connection = standby.connect(1)
    assert code_of(standby, connection, FOLLOW) == "55000"
    standby.files.clear()
    assert code_of(standby, connection, FOLLOW) == "58P01"
    standby.first.at(1, "BACKUP INTO 'b'")
    for sql in (
        f"{FOLLOW}, cluster_configuration",
        "RESTORE DATABASE defaultdb FROM LATEST IN 'b' WITH follow",
        "RESTORE FROM LATEST IN 'b' AS OF SYSTEM TIME '-1s' WITH follow",
        "RESTORE DATABASE defaultdb AS OF SYSTEM TIME '-1s' WITH follow",
    ):
        assert code_of(standby, connection, sql) == "42601"
    assert standby.execute(connection, "SELECT pg_is_in_recovery()") == [(False,)]
    standby.execute(connection, FOLLOW)
    assert any("not continuous" in notice.message for notice in notices_of(connection))
