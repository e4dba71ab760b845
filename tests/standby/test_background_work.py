"""A standby's own background work changes nothing that backups copy, and goes on after a promotion (rule J22)."""

import pytest

from tests.support.backup.jobs import outcome, until
from tests.support.cluster.collated_indexes import restart_all, without_fingerprints, world_with_index
from tests.support.cluster.lease_world import dispose_worlds, leased
from tests.support.pg_cron import cluster_with_cron, rows_when_any
from tests.support.second_site import bank, following_by_hand
from tests.support.sql.other_icu import change_finnish_keys
from tests.support.standby import PROMOTE, code_of, copied_data, demote
from txndb.exceptions import TxndbError
from txndb.sql.job_types import concurrent_index

pytestmark = pytest.mark.slow

RUNS = "SELECT count(*) FROM log"


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


@pytest.mark.parametrize(
    ("sql", "result"),
    [
        (
            "CREATE INDEX CONCURRENTLY i ON t (v)",
            "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass",
        ),
        ("RESTORE TABLE t FROM LATEST IN 'b' WITH into_db = 'postgres'", "SELECT true"),
    ],
    ids=["index", "restore"],
)
def test_job_that_writes_waits_for_the_promotion(monkeypatch, sql, result):
    monkeypatch.setattr("txndb.storage.history.PAIRS_MAX", 2)
    monkeypatch.setattr(concurrent_index, "STEP_ROWS", 1)
    world = leased()
    world.at(1, "INSERT INTO t SELECT k, k FROM generate_series(2, 80) k", "BACKUP TABLE t INTO 'b'")
    jobs = world.node(2).sql.services.jobs
    task = world.start(world.connect(2).execute(sql))
    until(world, lambda: jobs.claims)
    (job_id,) = jobs.claims
    last_state = demote(world)
    with pytest.raises(TxndbError) as raised:
        world.finish(task)
    assert raised.value.code == "25006"
    world.wait(8)
    assert (
        copied_data(world).items() >= last_state.items()
    )  # A restore's last rows may arrive, but nobody sees them.
    assert world.at(1, f"SELECT status, num_runs FROM txndb_internal.jobs WHERE job_id = {job_id}") == [
        ("running", 1)
    ]
    world.at(1, PROMOTE)
    assert outcome(world, job_id) == ("succeeded", 2)
    assert world.at(1, result) == [(True,)]


def test_cron_stops_with_a_demotion_and_goes_on_after_the_promotion():
    world = cluster_with_cron()
    world.at(1, "SELECT cron.schedule('1 second', 'INSERT INTO log SELECT pg_sleep(0.9)')")
    rows_when_any(world, "TABLE log")
    last_state = demote(world)
    ((run_count,),) = world.at(1, RUNS)
    world.wait(8)
    assert copied_data(world) == last_state
    assert world.node(1).metrics()["txndb_cron_overdue_seconds"] == 0
    world.at(1, PROMOTE)
    rows_when_any(world, f"{RUNS} HAVING count(*) > {run_count}", bound_s=10)


def test_switch_keeps_cron_off_even_on_a_node_that_has_not_heard_of_it(monkeypatch):
    world = cluster_with_cron()
    world.at(1, "SET CLUSTER SETTING cron.enabled = off")
    world.at(1, "SELECT cron.schedule('1 second', 'INSERT INTO log VALUES (1)')")
    world.wait(4)
    with monkeypatch.context() as patch:
        patch.setattr(type(world.node(1).sql.control), "is_cron_enabled", True)
        world.wait(4)
    assert world.at(1, RUNS) == [(0,)]
    world.at(1, "SET CLUSTER SETTING cron.enabled = on")
    rows_when_any(world, "TABLE log", bound_s=4)


def test_temporary_tables_and_unused_counters_are_removed_after_the_promotion():
    world = bank()
    closed, open_session, creator = (world.connect(1) for _ in range(3))
    for connection in (closed, open_session):
        world.execute(connection, "CREATE TEMP TABLE scratch (k int)")
    world.execute(creator, "BEGIN", "CREATE SEQUENCE s", "SELECT nextval('s')")
    last_state = demote(world)
    world.execute(creator, "ROLLBACK")
    closed.close()
    world.wait(12)
    assert copied_data(world) == last_state
    world.at(1, PROMOTE)
    assert world.at(1, "SELECT count(*) FROM pg_class WHERE relname = 'scratch'") == [(1,)]
    assert world.execute(open_session, "TABLE scratch") == []
    until(world, lambda: not world.node(1).sql.services.orphaned_counters.candidates)


@pytest.mark.quick
def test_standby_allocates_no_id_even_without_a_catalog_lease():
    standby = following_by_hand()
    services = standby.node(1).sql.services
    with pytest.raises(TxndbError, match="cannot allocate ids on a standby"):
        standby.run(services.ids.allocate(services.leases.last_catalog(), 1))


def test_copied_subscription_disturbs_no_local_job():
    subscribe = "CREATE SUBSCRIPTION s CONNECTION 'host=nowhere user=u' PUBLICATION p WITH (connect = false)"
    standby = following_by_hand(subscribe)
    job_id = standby.state.job_id
    claims = standby.node(1).sql.services.jobs.claims
    until(standby, lambda: job_id in claims)
    claim = claims[job_id]
    assert [one.job_number for one in standby.node(1).sql.leases.last_catalog().subscriptions()] == [job_id]
    standby.first.at(1, "ALTER SUBSCRIPTION s SET (disable_on_error = true)")
    standby.apply_increment()
    claim.check()
    assert standby.at(1, "SELECT subname FROM pg_subscription") == [("s",)]
    assert standby.at(1, "TABLE txndb_internal.subscriptions") == []


def test_index_with_keys_of_another_icu_library_is_avoided_without_a_write(monkeypatch):
    world = world_with_index(is_old=True)
    with without_fingerprints():
        last_state = demote(world)
    change_finnish_keys(monkeypatch)
    restart_all(world)
    for node in (3, 2):
        assert world.at(node, "SELECT k FROM t WHERE s = '1001'") == [(1,)]
    world.wait(8)
    assert "t_s_key" in world.node(1).health.troubles["collations"]
    assert copied_data(world) == last_state
    world.at(1, PROMOTE)
    assert code_of(world, world.connect(3), "INSERT INTO t VALUES (0, '1001')") == "55000"
    world.at(1, "REINDEX DATABASE defaultdb")
    assert code_of(world, world.connect(3), "INSERT INTO t VALUES (0, '1001')") == "23505"
