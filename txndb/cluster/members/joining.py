"""The requests of a starting node: for a node id, for admission, and to announce its current address.

The members' side is `txndb.cluster.members.membership`, which explains why there are two calls. Each may be repeated
any number of times: neither a lost response nor a failure of the member creates a second member. Only a refusal ends a
joining node's start, because every member would refuse it.
"""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

import msgspec

from txndb.cluster.clocks.bound import BOUND_MAX_US, BoundNode, ClockBound
from txndb.cluster.members import advertised
from txndb.cluster.members.membership import Membership
from txndb.cluster.members.version import ClusterVersion
from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.member_calls import NOTHING, RAW, Call
from txndb.cluster.wire.messages import JoinRequest, JoinResponse
from txndb.exceptions import ProtocolError, StoreError, TxndbError, UnavailableError
from txndb.txn.routing import RangeCache

JOIN: Final = Call("join", JoinRequest, JoinResponse, timeout_us=10_000_000, is_bare=True)
CLUSTER_ID: Final = Call("cluster-id", NOTHING, RAW, timeout_us=1_000_000, is_bare=True)
JOIN_PAUSE_S: Final = 0.2


class JoiningNode(BoundNode, Protocol):
    """The part of a node that joining uses."""

    cluster_id: bytes
    incarnation: int
    address: str
    """The address at which peers reach the node."""
    sql_address: str
    locality: str
    cache: RangeCache
    clock_bound: ClockBound
    version: ClusterVersion
    membership: Membership


async def ask_to_join(node: JoiningNode, addresses: list[str], *, id_only: bool = False) -> JoinResponse:
    """Send a join request to each address in turn, repeating until one succeeds or refuses this node for good.

    With `id_only`, ask only for a node id, not for admission.
    """
    last_errors: dict[str, str] = {}
    refusals = 0
    while True:
        for address in addresses:
            try:
                return await _ask(node, address, id_only=id_only)
            except (StoreError, ProtocolError):
                time = node.env.time
                if time.error_us(off_host=True) > BOUND_MAX_US and (
                    cause := time.explain_error(off_host=True)
                ):
                    node.env.event(f"this host's clock is not synchronized, and {cause}")
                raise
            except TxndbError as error:
                refusals += advertised.is_refusal(error)
                if refusals >= advertised.REFUSALS_MAX:
                    raise StoreError(error.message, hint=error.hint) from None
                if last_errors.get(address) != error.message:  # log each reason only once
                    last_errors[address] = error.message
                    node.env.event(
                        f"cannot join through {address} yet: {error.message}. {error.hint}".rstrip(". ")
                    )
        await asyncio.sleep(JOIN_PAUSE_S)


def _addresses_to_try(node: JoiningNode, addresses: list[str]) -> list[str]:
    """Return the addresses of `--join`, then those of the other members: a node named there may have left."""
    member_addresses = [member.address for member in node.membership.snapshot() if member.node != node.node]
    return [
        *addresses,
        *(address for address in member_addresses if address not in (*addresses, node.address, "")),
    ]


async def join(node: JoiningNode, addresses: list[str]) -> None:
    """Join the cluster. The clock is trusted only afterwards, because the clock error bound may have been raised
    since the node got its id.
    """
    response = await ask_to_join(node, _addresses_to_try(node, addresses))
    await node.clock_bound.learn(response)
    await node.version.learn(response.promised_version, response.version)
    node.membership.merge(response.members)  # written, and synced with the identity
    identity = msgspec.structs.replace(node.identity, joining=False, host_id=node.options.host_id)
    await node.remember(identity)
    node.clock.placed = True
    _learn_ranges(node, response)


async def announce(node: JoiningNode, addresses: list[str]) -> None:
    """Tell the cluster this restarted member's current address, and learn the member list, retrying until that
    succeeds.

    It runs in the background, because all members may be restarting. A refusal is retried too, because the kernel's
    clock may be synchronized only some time after the machine's start.
    """
    refusal = ""
    while True:
        for address in _addresses_to_try(node, addresses):
            try:
                response = await _ask(node, address)
            except UnavailableError:
                continue
            except TxndbError as error:
                if refusal != error.message:
                    refusal = error.message
                    node.env.event(f"could not announce this node to {address}: {refusal}")
                continue
            await node.clock_bound.learn(response)
            await node.version.learn(response.promised_version, response.version)
            node.membership.merge(response.members)
            _learn_ranges(node, response)
            return
        await asyncio.sleep(JOIN_PAUSE_S)


async def check_cluster(node: JoiningNode, addresses: list[str]) -> None:
    """Raise `StoreError` if a restarted node's `--join` addresses belong to another cluster than its store."""
    for address in addresses:
        try:
            answer = await CLUSTER_ID.send(node.env.transport.call, address, None)
        except UnavailableError:
            continue
        if answer and answer != node.cluster_id:
            raise StoreError(
                f"the data directory belongs to cluster {node.cluster_id.hex()}, "
                f"but {address} belongs to {answer.hex()}"
            )
        return


async def _ask(node: JoiningNode, address: str, *, id_only: bool = False) -> JoinResponse:
    """Send one join request. It is built anew each time, because the clock error that it reports may have changed."""
    time = node.env.time
    request = JoinRequest(
        version=PROTOCOL_VERSION,
        cluster_id=node.cluster_id,
        node=node.node,
        incarnation=node.incarnation,
        address=node.address,
        sql_address=node.sql_address,
        locality=node.locality,
        host_id=node.options.host_id,
        error_us=time.error_us(),
        off_host_error_us=time.error_us(off_host=True),
        id_only=id_only,
        binary_version=node.version.binary_version,
    )
    return await JOIN.send(node.env.transport.call, address, request)


def _learn_ranges(node: JoiningNode, response: JoinResponse) -> None:
    for descriptor in response.descriptors:
        node.cache.insert(descriptor)
