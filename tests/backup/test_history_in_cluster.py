"""Tests of bringing back rows and configuration on simulated clusters, where history is short."""

import pytest

from tests.support.backup.jobs import KEY, outcome
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.exceptions import TxndbError
from txndb.sql.jobs import schedules

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3), (4)"


@pytest.fixture(autouse=True)
def _disposing():
    yield
    dispose_worlds()


def now(world):
    world.wait(0.05)
    return f"AS OF SYSTEM TIME '{world.at(1, 'SELECT now()::text')[0][0]}'"


def code(world, sql):
    with pytest.raises(TxndbError) as raised:
        world.at(1, sql)
    return raised.value.code


def test_history_that_is_collected_before_or_during_a_statement_fails_it():
    world = LeaseWorld(started=1)
    body = "SELECT pg_sleep(($1 - 1) * 15); SELECT k FROM t WHERE k = $1"
    world.at(1, *TABLE, f"CREATE FUNCTION slow(int) RETURNS int LANGUAGE sql AS '{body}'")
    then = now(world)
    world.at(1, "DELETE FROM t", "TRUNCATE t")
    for sql in (
        f"INSERT INTO t SELECT slow(g) FROM generate_series(1, 2) g {then}",
        f"CREATE TABLE u AS SELECT * FROM t {then}",
        f"RESTORE TABLE t {then}",
        f"BACKUP INTO 'b' {then}",
    ):
        assert code(world, sql) == "72000", sql
    assert world.at(1, "TABLE t") == world.at(1, "TABLE txndb_internal.dropped_objects") == []


@pytest.mark.quick
def test_a_transaction_for_which_ddl_waits_can_read_the_past():
    world = leased()
    then = now(world)
    writer = world.connect(2)
    world.execute(writer, "BEGIN ISOLATION LEVEL READ COMMITTED", "DELETE FROM t")
    ddl = world.start(world.connect(1).execute("ALTER TABLE t ADD w int"))
    world.wait(0.3)
    world.execute(writer, f"INSERT INTO t SELECT * FROM t {then}", "COMMIT")
    world.finish(ddl)
    assert world.at(3, "TABLE t") == [(1, 10, None)]


@pytest.mark.parametrize("level", ["serializable", "read committed"])
def test_other_nodes_see_a_refilled_reference_table_and_enforce_a_restored_key(level):
    world = leased()
    world.at(1, "ALTER TABLE t SET TABLESPACE txndb_reference")
    world.at(1, "CREATE TABLE c (k int REFERENCES t)", "INSERT INTO c VALUES (1)")
    then = now(world)
    assert world.at(1, "DROP TABLE c", "TRUNCATE t", "DELETE FROM t", "TABLE t") == []
    world.at(2, f"SET default_transaction_isolation = '{level}'", f"RESTORE TABLE t, c {then}")
    assert world.at(1, "TABLE t") == [(1, 10)]
    assert code(world, "DELETE FROM t") == "23503"


def test_a_detached_restore_applies_zones_and_a_restored_schedule_runs(monkeypatch):
    old = LeaseWorld(started=1, localities=["region=a"])
    old.at(1, *TABLE, "ALTER TABLE t CONFIGURE ZONE USING num_replicas = 5, constraints = '[+region=a]'")
    old.at(
        1,
        f"CREATE SCHEDULE s FOR BACKUP INTO 's' WITH {KEY} RECURRING '@yearly'",
        f"BACKUP INTO 'b' WITH {KEY}",
    )
    saved = old.hosts[0].shared.buckets["b"]
    world = LeaseWorld(started=1, seed=2, localities=["region=b"])
    world.hosts[0].shared.buckets["b"] = saved
    monkeypatch.setattr(schedules, "next_time", lambda _, after_us: after_us + 1_000_000)
    restore = f"RESTORE FROM 'b' WITH {KEY}, detached, cluster_configuration"
    assert code(world, restore) == "22023"
    [(job_id,)] = world.at(1, restore + ", skip_unmatched_localities")
    assert outcome(world, job_id)[0] == "succeeded"
    zone = "SELECT num_replicas, constraints FROM txndb_internal.zones WHERE table_name = 't'"
    assert world.at(1, zone) == [(5, "[]")]
    world.wait(2)
    assert world.at(1, f"SHOW BACKUPS IN 's' WITH check_files, {KEY}")


def test_a_privilege_that_is_revoked_during_a_transaction_closes_the_past():
    world = leased(tables=("t", "u"))
    world.at(1, "CREATE ROLE r", "GRANT ALL ON t, u TO r")
    insert = f"INSERT INTO u SELECT * FROM t {now(world)} ON CONFLICT DO NOTHING"
    writer = world.connect(2)
    world.execute(writer, "SET ROLE r", "BEGIN ISOLATION LEVEL READ COMMITTED", insert)
    world.at(1, "REVOKE SELECT ON t FROM r")
    with pytest.raises(TxndbError, match="permission denied"):
        world.execute(writer, insert)
