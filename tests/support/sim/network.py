"""A simulated network of processes that record the messages they receive."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

from txndb.exceptions import InternalError
from txndb.primitives.ids import NodeId
from txndb.sim.machine.loop import Incarnation, VirtualLoop
from txndb.sim.machine.network import Network, NetworkOptions, SimTransport
from txndb.sim.trace import Trace


class Member:
    """A simulated process that records incoming messages and connection events."""

    def __init__(self, network: Network, number: int, cluster: bytes = b"c") -> None:
        self.incarnation = Incarnation(network.loop, f"n{number}")
        self.number = NodeId(number)
        self.transport = SimTransport(network, number, f"h{number}", self.incarnation)
        self.got: list[tuple[int, bytes]] = []
        self.ups: list[int] = []
        self.downs: list[int] = []
        self.hang: asyncio.Future[None] | None = None
        self.incarnation.call_soon(self.transport.start, self.number, 1, cluster, self)

    def on_message(self, sender: NodeId, payload: bytes) -> None:
        self.got.append((sender, payload))

    def on_peer_up(self, peer: NodeId) -> None:
        self.ups.append(peer)

    def on_peer_down(self, peer: NodeId) -> None:
        self.downs.append(peer)

    async def on_call(self, method: str, payload: bytes) -> bytes:
        if method == "fail":
            raise InternalError(payload.decode())
        if method == "hang":
            self.hang = asyncio.get_running_loop().create_future()
            await self.hang
        return method.encode() + b":" + payload

    async def on_snapshot(self, sender: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        return header + b"".join([chunk async for chunk in chunks])


class Net:
    """A simulated network in which every process is connected to every other process."""

    def __init__(self, options: NetworkOptions, count: int = 2) -> None:
        self.loop = VirtualLoop()
        self.network = Network(self.loop, Random(1), options, Trace())
        self.members = [Member(self.network, number) for number in range(1, count + 1)]
        for member in self.members:
            for other in self.members:
                member.incarnation.call_soon(
                    member.transport.set_address, other.number, other.transport.address
                )
        self.run(1.0)

    def run(self, seconds: float) -> None:
        self.loop.run_until_us(self.loop.now_us + int(seconds * 1e6))

    def send(self, source: int, target: int, payload: bytes) -> None:
        member = self.members[source - 1]
        member.incarnation.call_soon(member.transport.send, NodeId(target), payload)
