"""An ordered sequence has one source at a time, through failures, stops and changes of its counter (rule Y11)."""

from __future__ import annotations

import pytest

from tests.support.cluster.ordered_sequences import NEXT, OrderedWorld
from txndb.cluster.wire.messages import SequenceRequest, SequenceResponse
from txndb.exceptions import TxndbError
from txndb.txn.coordinator import Transaction

UNORDERED = "SET txndb.ordered_sequences = off"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "values"),
    [
        ("", [2, 3, 4, 5]),
        ("INCREMENT -5", [-6, -11, -16, -21]),
        ("MAXVALUE 3 CYCLE", [2, 3, 1, 2]),
        ("CACHE 2", [65, 129, 2, 66]),
    ],
)
def test_values_follow_one_another_on_all_nodes_unless_they_are_cached(options, values):
    assert OrderedWorld(options).draw(1, 2, 3, 1) == values


@pytest.mark.slow
def test_sequences_are_ordered_by_default():
    world = OrderedWorld()
    world.at(1, "ALTER ROLE root RESET ALL")
    assert world.draw(1, 2) == [2, 3]


def test_other_sessions_keep_their_blocks_and_share_that_of_the_source():
    world = OrderedWorld()
    assert world.at(2, UNORDERED, NEXT) == [(65,)]
    assert world.draw(2) == [2]
    assert world.at(2, UNORDERED, NEXT) == [(66,)]
    assert world.at(3, UNORDERED, NEXT) == [(3,)]


def test_first_source_continues_its_own_block_only_if_that_is_the_latest():
    world = OrderedWorld()
    world.at(1, "SELECT setval('s', 100)", UNORDERED, NEXT)
    assert world.draw(1) == [102]
    world.at(1, "SELECT setval('s', 1000)", UNORDERED, NEXT)
    [(later,)] = world.at(2, UNORDERED, NEXT)
    assert world.draw(1)[0] > later


@pytest.mark.slow
@pytest.mark.parametrize(("canaries", "is_ordered"), [((), True), (("Y11",), False)])
def test_paused_source_is_replaced_and_hands_out_no_old_value(canaries, is_ordered):
    world = OrderedWorld("", *canaries)
    world.pause(3)
    world.isolate(3)  # It never gets the recall.
    assert world.draw(2, 1) == [65, 66]
    world.rejoin(3)
    world.resume(3)
    assert (world.draw(3)[0] > 66) == is_ordered


@pytest.mark.slow
def test_block_that_a_replaced_source_takes_for_other_sessions_serves_no_ordered_call():
    world = OrderedWorld()
    world.isolate(3)
    assert world.draw(2) == [65]
    world.rejoin(3)
    assert world.at(3, UNORDERED, NEXT) == [(129,)]
    world.wait(0.3)  # Until its connection to node 2 is back, node 3 would become the source again.
    assert world.draw(3) == [66]


@pytest.mark.slow
def test_callers_of_a_dead_source_wait_out_all_its_leases_together():
    world = OrderedWorld()
    all_three = "SELECT nextval('s'), nextval('a'), nextval('b')"
    world.at(3, "CREATE SEQUENCE a", "CREATE SEQUENCE b", all_three)
    world.at(2, all_three)
    world.hosts[2].kill()
    calls = [world.start(world.connect_later(node, all_three)) for node in (1, 2)]
    world.wait(4)
    assert sorted(call.result()[0][0] for call in calls) == [65, 66]


def test_broken_connection_does_not_make_callers_wait_out_the_lease():
    world = OrderedWorld()
    session = world.connect(2)
    world.execute(session, NEXT)
    world.network.reset(2, 3)
    assert world.run(session.execute(NEXT), bound_s=1).rows == [(3,)]


def test_restarted_source_takes_a_fresh_block():
    world = OrderedWorld()
    assert world.draw(2) == [2]
    world.restart(3)
    assert world.draw(2, 3, 1) == [65, 66, 67]


def test_graceful_stop_costs_neither_a_wait_nor_values():
    world = OrderedWorld()
    assert world.draw(2) == [2]
    world.run(world.hosts[2].stop())
    world._until(lambda: 3 not in world.node(2).live_peers)
    assert world.run(world.connect_later(2, NEXT), bound_s=0.2) == [(3,)]


@pytest.mark.slow
@pytest.mark.parametrize(("callers", "source"), [((2, 2, 3), 2), ((2, 3, 3), 3), ((1, 2, 3), 3)])
def test_role_moves_after_a_minute_to_a_node_that_has_drawn_most_values(callers, source):
    world = OrderedWorld()
    values = []
    for _ in range(11):
        values += world.draw(*callers)
        world.wait(5)
    assert world.requests(2) == 11 * callers.count(2)
    world.wait(7)
    assert values + world.draw(1, 2, 3) == list(range(2, 38))
    assert world.is_source(source)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "values"),
    [
        ("SELECT setval('s', 500)", [501, 502, 503]),
        ("SELECT setval('s', 1, false)", [1, 2, 3]),
        ("ALTER SEQUENCE s RESTART 7", [7, 8, 9]),
        ("ALTER SEQUENCE s INCREMENT 10", [12, 22, 32]),
    ],
)
def test_change_of_the_counter_reaches_the_source_and_its_callers(change, values):
    world = OrderedWorld()
    world.draw(2)
    world.at(1, change)
    assert world.draw(2, 3, 1) == values


def test_every_node_reports_the_end_of_the_sequence():
    world = OrderedWorld(f"START {2**63 - 2}")
    assert world.draw(2) == [2**63 - 1]
    for node in (2, 1, 3):
        with pytest.raises(TxndbError, match='reached maximum value of sequence "s"') as caught:
            world.draw(node)
        assert caught.value.code == "2200H"


def test_dump_reads_the_last_value_that_any_node_has_drawn():
    world = OrderedWorld()
    world.draw(1, 2)
    for query in ("SELECT last_value, is_called FROM s", "SELECT * FROM pg_get_sequence_data('s')"):
        assert world.at(1, query) == [(3, True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "copy",
    [
        ["CREATE DATABASE copied TEMPLATE shop"],
        ["BACKUP INTO '/b'", "RESTORE DATABASE shop FROM LATEST IN '/b' WITH new_db_name = 'copied'"],
    ],
)
def test_copied_counter_has_no_source_and_repeats_no_value(copy):
    world = OrderedWorld()
    world.at(1, "CREATE DATABASE shop")
    for node in (3, 2):
        session = world.connect(node, "shop")
        world.execute(session, "CREATE SEQUENCE IF NOT EXISTS s", NEXT)
        session.close()
    world.at(1, *copy)
    assert world.execute(world.connect(1, "copied"), NEXT)[0][0] > 2
    assert world.requests(1) == 0


def test_call_does_not_use_a_response_that_was_requested_before_it_began():
    world = OrderedWorld()
    first, second, on_source = (world.connect(node) for node in (2, 2, 3))
    world.execute(first, "SET statement_timeout = 50", NEXT)
    world.network.clog([(3, 2)], 200_000)
    with pytest.raises(TxndbError, match="statement timeout"):
        world.execute(first, NEXT)
    assert world.execute(on_source, NEXT) == [(4,)]
    assert world.execute(second, NEXT) == [(5,)]


def test_malformed_and_unexpected_messages_are_ignored():
    world = OrderedWorld()
    for item in (
        SequenceRequest((1, 1), b"\xc1"),
        SequenceResponse((1, 1), 2, 9, 0, 1),
        SequenceResponse((9, 9), 2),
    ):
        world.hosts[1].incarnation.call_soon(world.node(2).send, 3, item)
    assert world.draw(2, 3) == [2, 3]


@pytest.mark.slow
def test_stop_does_not_wait_for_a_resignation_whose_commit_has_lost_its_quorum(monkeypatch):
    """When all nodes are stopped together, the others may be gone just after the source has sent that commit."""
    world = OrderedWorld()
    commit = Transaction.commit

    def commit_and_lose_the_others(txn, *args, **options):
        world.loop.call_soon(world.isolate, 3)
        return commit(txn, *args, **options)

    monkeypatch.setattr(Transaction, "commit", commit_and_lose_the_others)
    world.run(world.node(3).sql.sequence_peers.resign(), bound_s=2)
