"""A chain of backups stays within one history of its cluster (rule J18), and its length does not add to its cost."""

import shutil
from contextlib import closing

import pytest

import txndb
from tests.support.backup.databases import code, rows
from tests.support.backup.jobs import files, outcome
from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.quorum_recovery import QuorumRecovery
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup.archive import MANIFEST
from txndb.sql.backup.chains import SAMPLED_LINKS
from txndb.sql.jobs import schedules

pytestmark = pytest.mark.slow

INCREMENT = "BACKUP INTO LATEST IN 'b'"
RESTORE_AND_COUNT = ("RESTORE TABLE t FROM LATEST IN 'b'", "SELECT count(*) FROM t")
KINDS = """SELECT description LIKE '%LATEST%' FROM txndb_internal.jobs
    WHERE schedule_id > 0 AND status = 'succeeded' ORDER BY job_id"""


def recover_on_node_3(world):
    """Lose nodes 1 and 2, and go on with what node 3 has."""
    survivor = world.hosts[2]
    env = survivor.env
    for host in world.hosts[:3]:
        host.kill()
    with closing(QuorumRecovery(env, env.open_engine(), [1, 2])) as recovery:
        recovery.recover()
    survivor.store.kill()
    survivor.start()
    world.rejoin(3)
    world.until(lambda: len(world.running()) == 1)
    world.session = world.connect(3)


def with_backup_that_node_3_has_missed(*statements):
    world = PlaceWorld(spare=2)
    world.sql("CREATE TABLE transfers (id int PRIMARY KEY, key text UNIQUE)", "BACKUP INTO 'b'", *statements)
    world.wait(0.5)
    world.isolate(3)
    world.sql("INSERT INTO transfers VALUES (1, 'a')", INCREMENT)
    recover_on_node_3(world)
    world.sql("INSERT INTO transfers VALUES (2, 'a')")
    return world


def test_backup_after_a_forced_recovery_is_a_full_one(monkeypatch):
    monkeypatch.setattr(schedules, "next_time", lambda period, after_us: after_us + int(period) * 1_000_000)
    world = with_backup_that_node_3_has_missed(
        "CREATE SCHEDULE s FOR BACKUP INTO 'b' RECURRING '1' FULL BACKUP '1000'",
        "SELECT pg_sleep(3.5)",
        "PAUSE SCHEDULE s",
    )
    assert world.refusal(INCREMENT)[0] == "72000"
    before = world.sql(KINDS)
    world.sql("RESUME SCHEDULE s")
    world.until(lambda: len(world.sql(KINDS)) == len(before) + 2)
    assert world.sql("PAUSE SCHEDULE s", KINDS)[len(before) - 1 :] == [(True,), (False,), (True,)]
    world.sql("DROP TABLE transfers", "RESTORE TABLE transfers FROM LATEST IN 'b'")
    assert world.sql("TABLE transfers") == [(2, "a")]


@pytest.mark.quick
def test_backup_that_a_forced_recovery_interrupts_fails():
    world = PlaceWorld()
    ((job_id,),) = world.sql("BACKUP INTO 'b' WITH detached")
    world.sql(f"PAUSE JOB {job_id}")
    world.wait(0.5)
    recover_on_node_3(world)
    world.sql(f"RESUME JOB {job_id}")
    assert outcome(world, job_id, node=3)[0] == "failed"
    assert not any(name.endswith(MANIFEST) for name in files(world))


def test_recovered_cluster_warns_until_it_has_its_replicas_again():
    world = with_backup_that_node_3_has_missed()
    health = world.node(3).health
    world.until(lambda: len(world.node(3).all_members()) == 1)
    assert "too few machines" in health.warnings()[0]
    assert len(health.ranges().under_replicated) == len(health.ranges())
    assert world.sql("SELECT DISTINCT missing FROM txndb_internal.ranges") == [(2,)]
    world.sql("ALTER RANGE default CONFIGURE ZONE USING num_replicas = 1")
    world.until(lambda: not health.warnings())
    world.sql("ALTER RANGE default CONFIGURE ZONE USING num_replicas = 3")
    world.until(health.warnings)
    for number in (4, 5):
        world.hosts[number - 1].seeds = [world.hosts[2].address]
        world.hosts[number - 1].start()
    world.until(lambda: not health.ranges().under_replicated and not health.warnings())


def test_copy_of_a_data_directory_does_not_continue_the_backups_of_the_original(tmp_path):
    location = tmp_path / "backups"
    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        conn.execute("CREATE TABLE t (k int)")
        conn.execute(f"BACKUP INTO '{location}'")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with txndb.connect(tmp_path / "copy", autocommit=True) as conn:
        assert rows(conn, f"BACKUP INTO LATEST IN '{location}'")[0][1] == "incremental"
    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        assert code(conn, f"BACKUP INTO LATEST IN '{location}'") == "72000"
        conn.execute(f"BACKUP INTO '{location}'")
        conn.execute(f"BACKUP INTO LATEST IN '{location}'")


def test_copy_of_a_data_directory_does_not_continue_a_backup_of_the_past(tmp_path):
    location = tmp_path / "backups"
    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        conn.execute("CREATE TABLE t (k int)")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        conn.execute("INSERT INTO t VALUES (1)")
        ((time,),) = rows(conn, "SELECT clock_timestamp()::text")
        conn.execute(f"BACKUP INTO '{location}' AS OF SYSTEM TIME '{time}'")
    with txndb.connect(tmp_path / "copy", autocommit=True) as conn:
        assert code(conn, f"BACKUP INTO LATEST IN '{location}'") == "72000"
    with txndb.connect(tmp_path / "original", autocommit=True) as conn:
        assert rows(conn, f"BACKUP INTO LATEST IN '{location}'")[0][1] == "incremental"


@pytest.fixture
def long_chain():
    """Return a cluster, and the names of its backups."""
    world = PlaceWorld(nodes=1)
    return world, [world.sql(sql)[0][0] for sql in ("BACKUP INTO 'b'", *[INCREMENT] * 3 * SAMPLED_LINKS)]


def test_incremental_backup_reads_a_bounded_number_of_manifests(long_chain, monkeypatch):
    world, _ = long_chain
    reads = []
    read = Bucket.read
    monkeypatch.setattr(Bucket, "read", lambda self, name: reads.append(name) or read(self, name))
    world.sql(INCREMENT)
    assert len(reads) <= SAMPLED_LINKS + 3


def test_incremental_backup_bypasses_a_missing_link_at_once(long_chain):
    world, names = long_chain
    del files(world)[names[-3] + MANIFEST]
    assert world.sql(INCREMENT, "DROP TABLE t", *RESTORE_AND_COUNT) == [(ROWS,)]


def test_damaged_link_of_a_long_chain_is_noticed_within_a_few_backups(long_chain):
    world, names = long_chain
    files(world)[names[-2] + MANIFEST] += b"0"
    assert world.sql(*[INCREMENT] * 4, "DROP TABLE t", *RESTORE_AND_COUNT) == [(ROWS,)]
