"""Cluster membership under address changes, invalid addresses and interrupted joins."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.members.joining import JOIN
from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.messages import JoinRequest
from txndb.exceptions import OutcomeUnknownError, StoreError, UnavailableError
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore

pytestmark = pytest.mark.slow


@pytest.mark.quick
def test_new_address_of_a_member_is_used_before_it_is_committed() -> None:
    """A member announces a new address while the cluster has no quorum, and its peer must use that address at once.

    Storing the address requires a Raft quorum, which may be reachable only through the new address.
    """
    world = LeaseWorld()
    first = world.node(1)
    world.hosts[1].kill()
    world.hosts[2].kill()
    known = first.membership.members[NodeId(2)]
    request = JoinRequest(
        PROTOCOL_VERSION,
        first.cluster_id,
        NodeId(2),
        known.incarnation + 1,
        "elsewhere:1",
        "",
        "region=eu",
        known.host_id,
        0,
        binary_version=BINARY_VERSION,
    )
    joining = world.start(first.on_call("join", JOIN.question.encode(request)))
    world.wait(1)
    assert not joining.done()
    assert first.membership.members[NodeId(2)].address == "elsewhere:1"
    assert first.membership.members[NodeId(2)].locality == "region=eu"


@pytest.mark.parametrize("address", ["[::1]", "db..example:7433", "x" * 70 + ":7433", ""])
def test_join_with_an_invalid_address_is_refused_without_using_a_node_id(address: str) -> None:
    """A joining node's address is distributed before any member connects to it, so every member would store an
    invalid address unless the join is refused.
    """
    world = LeaseWorld()
    first = world.node(1)

    def request(at: str) -> bytes:
        return JOIN.question.encode(
            JoinRequest(
                PROTOCOL_VERSION,
                first.cluster_id,
                NodeId(0),
                1,
                at,
                "",
                "",
                "elsewhere",
                0,
                binary_version=BINARY_VERSION,
            )
        )

    with pytest.raises(StoreError, match="must be reachable"):
        world.run(first.on_call("join", request(address)))
    assert sorted(first.membership.members) == [1, 2, 3]
    admitted = JOIN.decode_answer(world.run(first.on_call("join", request("10.0.0.9:7000"))))
    assert admitted.node == 4, "the refused join used up a node id"


def _newcomer(world: LeaseWorld) -> SimHost:
    """Return a fourth machine with an empty disk."""
    newcomer = world.hosts[2].duplicate()
    newcomer.wipe()
    return newcomer


def _all_members_run(world: LeaseWorld, newcomer: SimHost) -> bool:
    core = newcomer.core
    assert isinstance(core, NodeCore)
    known = world.node(1).membership.members
    return newcomer.ready and sorted(known) == [1, 2, 3, core.node.node]


@pytest.mark.parametrize("lost", [1, 2])
@pytest.mark.parametrize("how", ["answer", "outcome", "newcomer"])
def test_retried_join_does_not_register_a_second_member(lost: int, how: str) -> None:
    """A retried join must not register a second node id that no process uses. Such a member would block every
    increase of the clock error bound.

    The join is retried because its reply is lost, or because the new node loses power before storing the reply.
    """
    world = LeaseWorld()
    newcomer = _newcomer(world)
    answered = 0

    def losing(admit: Callable[..., Awaitable[bytes]]) -> Callable[..., Coroutine[Any, Any, bytes]]:
        async def admit_and_lose(*arguments: Any) -> bytes:
            nonlocal answered
            answer = await admit(*arguments)
            answered += 1
            if answered == lost and how == "newcomer":
                newcomer.power_off()
            elif answered == lost:
                raise (UnavailableError if how == "answer" else OutcomeUnknownError)("the answer was lost")
            return answer

        return admit_and_lose

    for n in (1, 2, 3):
        membership = world.node(n).membership
        membership.admit = losing(membership.admit)  # type: ignore[method-assign]
    newcomer.start()
    world.wait(3.0)
    if how == "newcomer":
        assert not newcomer.alive
        newcomer.start()
        world.wait(3.0)
    assert answered > lost
    assert _all_members_run(world, newcomer)


@pytest.mark.parametrize("seed", [1, 3], ids=["one-host", "several-hosts"])
def test_node_that_repeatedly_loses_power_while_joining_is_added_exactly_once(seed: int) -> None:
    world = LeaseWorld(seed=seed)
    newcomer = _newcomer(world)
    life_us = 0
    while not newcomer.ready:
        newcomer.power_off()
        newcomer.start()
        life_us += 300
        world.loop.run_until_us(world.loop.now_us + life_us)
    world.wait(3.0)
    assert _all_members_run(world, newcomer)
