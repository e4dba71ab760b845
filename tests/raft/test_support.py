"""When a node sends heartbeats for its quiescent leaders, and which replies it counts (rule Z2)."""

import pytest

from txndb.raft.support import (
    DISTANT_WANTED_US,
    OVERDUE_US,
    SERIES_PAUSE_US,
    WANTED_US,
    WANTED_US_MIN,
    Cover,
    NodeSupport,
)

LEADER, FOLLOWER = 1, 2
INTERVAL_US = 100_000


def process(incarnation=1):
    return NodeSupport(incarnation)


def exchange(leader, follower, now_us, round_trip_us=0):
    """Send a heartbeat and deliver its reply, which is also returned."""
    leader.supports[FOLLOWER].want(now_us)
    ((_, heartbeat),) = leader.take_heartbeats(now_us, INTERVAL_US)
    reply = follower.on_heartbeat(LEADER, heartbeat, now_us)
    leader.on_reply(FOLLOWER, reply, now_us + round_trip_us)
    return reply


@pytest.mark.parametrize(
    ("round_trip_us", "last_request_us", "wanted_us"),
    [
        (500, WANTED_US // 2, WANTED_US // 2 + WANTED_US_MIN),
        (500, SERIES_PAUSE_US, WANTED_US),
        (500, 2 * SERIES_PAUSE_US, WANTED_US_MIN),
        (50_000, INTERVAL_US, DISTANT_WANTED_US),
        (50_000, 2 * WANTED_US, DISTANT_WANTED_US),
    ],
)
def test_heartbeats_end_some_time_after_the_last_request(round_trip_us, last_request_us, wanted_us):
    leader = process()
    exchange(leader, process(), 0, round_trip_us)
    leader.supports[FOLLOWER].want(last_request_us)
    ticks_us = range(last_request_us, 2 * DISTANT_WANTED_US, INTERVAL_US // 2)
    sent_us = [now_us for now_us in ticks_us if leader.take_heartbeats(now_us, INTERVAL_US)]
    assert sent_us == list(range(last_request_us, last_request_us + wanted_us, INTERVAL_US))


def test_pause_of_the_leader_after_a_lone_request_leaves_no_reply_owed():
    leader = process()
    follower = process()
    exchange(leader, follower, 0)
    support = leader.supports[FOLLOWER]
    support.want(1)
    ((_, heartbeat),) = leader.take_heartbeats(WANTED_US, INTERVAL_US)
    leader.on_reply(FOLLOWER, follower.on_heartbeat(LEADER, heartbeat, WANTED_US), WANTED_US)
    assert not leader.take_heartbeats(2 * WANTED_US, INTERVAL_US)
    assert support.want(2 * WANTED_US)


def test_leader_stops_waiting_for_an_overdue_reply_until_one_arrives():
    leader = process()
    support = leader.supports[FOLLOWER]
    assert support.want(0) and not support.want(OVERDUE_US)
    exchange(leader, process(), OVERDUE_US)
    assert support.want(2 * OVERDUE_US)


def test_withdrawal_concerns_only_its_range_and_is_repeated_until_it_is_confirmed():
    leader, follower = process(), process()
    covers = {group: Cover(follower, group) for group in (7, 8)}
    numbers = {group: leader.number_quiescence() for group in covers}
    (epoch,) = {cover.begin(LEADER, numbers[group]) for group, cover in covers.items()}
    covers[7].end()
    assert exchange(leader, follower, 0).withdrawn == {7: numbers[7]}
    support = leader.supports[FOLLOWER]
    assert [support.covers(group, numbers[group], epoch) for group in covers] == [False, True]
    covers[8].end()
    assert exchange(leader, follower, INTERVAL_US).withdrawn == {8: numbers[8]}
    assert exchange(leader, follower, 2 * INTERVAL_US).withdrawn == {}
    assert not any(support.covers(group, numbers[group], epoch) for group in covers)


def test_restart_of_the_leaders_node_freezes_the_old_promise_and_voids_its_replies():
    old, new, follower = process(1), process(2), process()
    cover = Cover(follower, 7)
    quiescence = old.number_quiescence()
    cover.begin(LEADER, quiescence)
    new.on_reply(FOLLOWER, exchange(old, follower, 5), 10)
    assert new.supports[FOLLOWER].acked_us < 0
    exchange(new, follower, INTERVAL_US)
    assert cover.heard_us == 5
    assert Cover(follower, 8).begin(LEADER, quiescence) == 0
