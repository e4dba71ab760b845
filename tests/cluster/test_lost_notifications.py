"""Listeners lose their connections when they may have missed notifications."""

import pytest

import txndb
from tests.support.client.simulated import core_of
from txndb.cluster.sql import notifier
from txndb.exceptions import OutcomeUnknownError
from txndb.sql.session import notifications
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

MESSAGE = "terminating connection because notifications may have been lost: "


@pytest.fixture
def world():
    with SimulatedCluster() as world:
        world.wait(2)
        yield world


@pytest.fixture
def listener(world):
    connection = world.connect(3, autocommit=True)
    connection.execute("LISTEN news; LISTEN weather")
    return connection


def end_of(connection):
    """Read notifications until none comes. Return why the connection was ended, or None."""
    try:
        while connection.notifications(7):
            pass
    except txndb.Error as error:
        assert error.sqlstate == "57P02"
        return str(error).splitlines()[0].removeprefix(MESSAGE)
    return None


@pytest.mark.parametrize(("fault", "cause"), [("kill", "does not answer"), ("restart", "has restarted")])
def test_only_listeners_are_ended_when_a_node_dies(world, listener, fault, cause):
    other = world.connect(3, autocommit=True)
    other.execute("LISTEN news; UNLISTEN *")
    getattr(world, fault)(2)
    assert end_of(listener) == f"node 2 {cause}"
    assert end_of(other) is None
    other.execute("LISTEN news")
    assert end_of(other) is None


def test_listener_may_finish_its_transaction_first(world, listener):
    listener.execute("BEGIN; CREATE TABLE t ()")
    world.restart(2)
    assert end_of(listener) is None
    listener.execute("COMMIT")
    assert end_of(listener) == "node 2 has restarted"
    world.connect(3, autocommit=True).execute("TABLE t")


def test_graceful_stop_ends_no_listener_but_a_later_crash_does(world, listener):
    world.connect(2, autocommit=True).execute("NOTIFY news")
    assert listener.notifications(1)
    core = core_of(world, 2)
    core.begin(core.node.sql.notifier.announce_end)
    world.wait(0.1)
    world.kill(2)
    assert end_of(listener) is None
    world.restart(2)
    assert end_of(listener) is None
    world.restart(2)
    assert end_of(listener) == "node 2 has restarted"


def test_listener_is_ended_if_notifications_were_not_retained(world, monkeypatch):
    monkeypatch.setattr(notifier, "RETAINED_MAX", 1)
    sender = world.connect(2, autocommit=True)
    sender.execute("NOTIFY news")
    listener = world.connect(3, autocommit=True)
    world.partition([3])
    world.wait(20)
    listener.execute("LISTEN news")
    for _ in range(2):
        sender.execute("NOTIFY news")
    world.heal()
    world.wait(5)
    assert end_of(listener) == "node 2 was unreachable for too long"


@pytest.mark.quick
def test_listener_is_ended_if_unread_notifications_were_dropped(world, listener, monkeypatch):
    monkeypatch.setattr(notifications, "WAITING_MAX", 2)
    world.connect(3, autocommit=True).execute(
        "SELECT pg_notify('news', n::text) FROM generate_series(1, 3) n"
    )
    assert end_of(listener) == "the connection left too many unread"


def test_commit_with_unknown_outcome_ends_the_listeners_of_its_channels(world, listener, monkeypatch):
    other = world.connect(1, autocommit=True)
    other.execute("LISTEN weather; CREATE TABLE t ()")
    sender = world.connect(2, autocommit=True)
    sender.execute("BEGIN; INSERT INTO t DEFAULT VALUES; NOTIFY news")
    (txn,) = (one._transactions.current.txn for one in core_of(world, 2).node.sql.services.sessions.here)
    commit = type(txn).commit

    async def lose_the_answer(self):
        commit_ts = await commit(self)
        if self is txn:
            raise OutcomeUnknownError("the answer was lost")
        return commit_ts

    monkeypatch.setattr(type(txn), "commit", lose_the_answer)
    with pytest.raises(txndb.Error):
        sender.execute("COMMIT")
    assert end_of(listener) == "the outcome of a commit with NOTIFY is unknown"
    assert end_of(other) is None
