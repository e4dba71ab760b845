"""Declared calls reach their handlers, and a question to all members collects the answers that come."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.wire.member_calls import Call
from txndb.cluster.wire.messages import ClockReply
from txndb.exceptions import ProtocolError, UnavailableError

TIMES_ID = Call("times the node id", int, int)


def answering_world():
    world = LeaseWorld(seed=1)
    for number in (1, 2, 3):
        world.node(number).member_calls.answer(TIMES_ID, lambda factor, number=number: factor * number)
    return world, world.node(1).member_calls


def test_question_to_all_includes_the_caller_and_keeps_false_answers():
    world, calls = answering_world()
    assert world.run(calls.ask_all(TIMES_ID, 10)) == {1: 10, 2: 20, 3: 30}
    assert world.run(calls.ask_all(TIMES_ID, 0, [3, 9])) == {3: 0}
    assert world.run(calls.ask_each(TIMES_ID, {3: 1, 2: 5})) == {2: 10, 3: 3}


@pytest.mark.slow
def test_member_that_is_known_to_be_unresponsive_causes_no_delay():
    world, calls = answering_world()
    world.hosts[2].incarnation.pause()
    assert world.run(calls.ask_all(TIMES_ID, 1)) == {1: 1, 2: 2}
    world.wait(5)
    began_s = world.loop.time()
    assert world.run(calls.ask_all(TIMES_ID, 1)) == {1: 1, 2: 2}
    assert world.loop.time() - began_s < 0.1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "question", "message"),
    [
        (Call("of a later release", int, int), 1, "unknown RPC method"),
        (Call(TIMES_ID.subject, str, int), "one", "invalid payload"),
        (Call(TIMES_ID.subject, int, str), 1, "malformed answer"),
        (Call(TIMES_ID.subject, int, int, is_bare=True), 1, "unknown RPC method"),
    ],
    ids=["subject", "question", "answer", "envelope"],
)
def test_call_that_the_ends_declare_differently_gets_no_answer(call, question, message):
    world, calls = answering_world()
    assert world.run(calls.ask(2, call, question)) is None
    with pytest.raises(ProtocolError, match=message):
        world.run(calls.call(2, call, question))


def test_call_for_the_former_owner_of_an_address_is_refused(monkeypatch):
    world, calls = answering_world()
    monkeypatch.setattr(world.node(1).relayed_calls, "_address_of", lambda _: world.node(3).address)
    with pytest.raises(UnavailableError, match="expected node 2"):
        world.run(calls.call(2, TIMES_ID, 1))


def test_request_in_frames_ends_when_its_peer_becomes_unreachable():
    world, _ = answering_world()
    node = world.node(1)

    async def wait_for_reply():
        with node.pending_requests.open(2, ClockReply) as request:
            asyncio.get_running_loop().call_soon(node.on_unreachable, 2)
            return await request.wait(60_000_000)

    began_s = world.loop.time()
    assert world.run(wait_for_reply()) is None
    assert world.loop.time() - began_s < 1
