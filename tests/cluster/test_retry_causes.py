"""Each serialization failure names its cause, and is counted under it."""

import asyncio
from pathlib import Path

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.cluster.locks import reclaims
from txndb.exceptions import reasons
from txndb.exceptions.retry_causes import MESSAGES, RetryCause
from txndb.primitives.metric_labels import labeled

pytestmark = pytest.mark.slow

UPDATE = "UPDATE t SET v = v + 1 WHERE k = 1"
READ_COMMITTED = "BEGIN ISOLATION LEVEL READ COMMITTED"


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


def assert_fails(world, client, sql, cause, message=None):
    """Check the error of a client of node 2, and both metrics."""
    assert client.send(sql, within_s=10) == "40001"
    assert (message or MESSAGES[cause]) in client.error.message
    client.do("ROLLBACK")
    metrics = world.node(2).metrics()
    assert metrics[labeled("txndb_serialization_failures_total", cause=cause)] == 1
    assert metrics[labeled("txndb_transaction_aborts_total", cause="serialization_failure")] == 1


@pytest.mark.parametrize(
    ("younger_sql", "older_sql", "cause"),
    [
        (UPDATE, UPDATE, RetryCause.WOUNDED),
        ("TABLE t", UPDATE, RetryCause.YIELDED),
        (UPDATE, "ALTER TABLE t ADD w int", RetryCause.SCHEMA_CHANGE),
    ],
)
def test_conflict_with_an_older_transaction(world, younger_sql, older_sql, cause):
    older = Client(world, 3, "BEGIN", "SELECT FROM t WHERE k = 9")
    younger = Client(world, 2, "BEGIN", younger_sql)
    assert older.send(older_sql, "COMMIT", within_s=3) == OK
    assert_fails(world, younger, UPDATE, cause)


def test_concurrent_update(world):
    world.at(1, POSTGRES_18)
    client = Client(world, 2, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t")
    world.at(1, UPDATE)
    assert_fails(world, client, UPDATE, RetryCause.CONCURRENT_UPDATE, "concurrent update")


def test_gateway_misses_the_reclaim_of_a_new_leader(world):
    client = Client(world, 2, READ_COMMITTED, UPDATE)
    world.node(2).member_calls.answer(reclaims.REPORT, lambda _: asyncio.sleep(5))
    world.restart(1)
    world.at(2, "TABLE t")
    assert_fails(world, client, "COMMIT", RetryCause.LEADER_CHANGE)


def test_gateway_misses_a_reclaim_during_the_commit(world):
    client = Client(world, 2, READ_COMMITTED, UPDATE)
    world.node(2).member_calls.answer(reclaims.REPORT, lambda _: asyncio.sleep(5))
    world.pause(1)
    assert_fails(world, client, "COMMIT", RetryCause.LEADER_CHANGE)


def test_silent_gateway(world):
    client = Client(world, 2, READ_COMMITTED, UPDATE)
    world.pause(2)
    world.wait(7)
    world.resume(2)
    assert_fails(world, client, "COMMIT", RetryCause.SILENT_GATEWAY)


def test_expired_catalog_lease(world):
    client = Client(world, 2, "BEGIN", UPDATE)
    world.isolate(2)
    world.wait(5)
    assert_fails(world, client, UPDATE, RetryCause.LEASE_EXPIRED)


@pytest.mark.parametrize("sql", [UPDATE, "COMMIT"])
def test_stopping_node(world, sql):
    client = Client(world, 2, "BEGIN", UPDATE)
    world.run(world.node(2).sql.services.leases.give_up())
    assert_fails(world, client, sql, RetryCause.NODE_STOPPING)


@pytest.mark.quick
def test_function_raises_the_sqlstate(world):
    sql = "DO $$BEGIN RAISE 'mine' USING ERRCODE = '40001'; END$$"
    assert_fails(world, Client(world, 2, "BEGIN"), sql, RetryCause.OTHER, "mine")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("reason", "cause"),
    [
        ("an older transaction needed its locks", RetryCause.WOUNDED),
        ("its locks were lost", RetryCause.LOCKS_LOST),
        ("its read locks were lost", RetryCause.LOCKS_LOST),
        ("it was aborted by recovery", RetryCause.SILENT_GATEWAY),
        ("its catalog lease ended before its commit timestamp", RetryCause.LEASE_EXPIRED),
        ("it lasted longer than outcomes are kept", RetryCause.TOO_OLD),
        ("a reason of a later release", RetryCause.OTHER),
    ],
)
def test_reason_from_another_release_is_classified(reason, cause):
    error = reasons.retry_error(reason)
    assert (error.cause, error.detail) == (cause, f"Reason: {reason}.")


@pytest.mark.quick
def test_manual_lists_every_cause():
    page = (Path(__file__).parents[2] / "docs/reference/errors.md").read_text()
    assert [cause for cause in RetryCause if f"| `{cause}` |" not in page] == []
