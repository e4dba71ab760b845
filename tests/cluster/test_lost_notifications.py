"""Listeners are warned when they may have missed notifications."""

import pytest

from tests.support.client.simulated import core_of
from txndb.cluster import notifier
from txndb.testing.world import SimulatedCluster

WARNING = "WARNING:  notifications may have been lost: node 2 "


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


def warnings_of(connection):
    while connection.notifications(7):
        pass
    return [notice.splitlines()[0].removeprefix(WARNING) for notice in connection.notices]


@pytest.mark.parametrize(("fault", "cause"), [("kill", "does not answer"), ("restart", "has restarted")])
def test_only_listeners_are_warned_when_a_node_dies(world, listener, fault, cause):
    other = world.connect(3)
    getattr(world, fault)(2)
    assert warnings_of(listener) == [cause]
    assert warnings_of(other) == warnings_of(listener) == []


def test_warning_waits_for_the_end_of_the_transaction(world, listener):
    listener.execute("BEGIN")
    world.restart(2)
    assert warnings_of(listener) == []
    listener.execute("COMMIT")
    assert len(listener.notices) == 1


def test_graceful_stop_causes_no_warning_but_a_later_crash_does(world, listener):
    world.connect(2, autocommit=True).execute("NOTIFY news")
    assert listener.notifications(1)
    core = core_of(world, 2)
    core.begin(core.node.sql.notifier.announce_end)
    world.wait(0.1)
    world.kill(2)
    assert warnings_of(listener) == []
    world.restart(2)
    assert warnings_of(listener) == []
    world.restart(2)
    assert warnings_of(listener) == ["has restarted"]


def test_listener_is_warned_of_notifications_that_were_not_retained(world, listener, monkeypatch):
    monkeypatch.setattr(notifier, "RETAINED_MAX", 1)
    sender = world.connect(2, autocommit=True)
    sender.execute("NOTIFY news")
    world.partition([3])
    world.wait(20)
    for _ in range(2):
        sender.execute("NOTIFY news")
    world.heal()
    world.wait(5)
    assert "was unreachable for too long" in warnings_of(listener)
