"""The simulated network, which gives each node process a `Transport` with virtual delays and injected faults.

Machines are numbered, and a link is an ordered pair of machines. Two running nodes that know of each other have one
connection, over which they send frames (lists of messages). The seed chooses one of two kinds of connection:

- *stream*: frames arrive in order, as over TCP. When a frame is lost, so are all later ones in its direction, and the
  connection breaks. Each side notices that on its own after a while, and then reconnects.
- *datagram*: each frame is lost, duplicated or reordered independently and silently. Real connections are more
  reliable, but the protocol must not depend on that.

Invariants:
1. On a stream, frames arrive at most once and in order, and never after the receiver has noticed a break.
2. Nothing crosses a link while it is blocked in that direction.
3. A process's messages may arrive after its death, but nothing is delivered to a dead process.
4. A corrupted frame ends the connection, because it fails the real packet checksum (`txndb.cluster.wire.packets`).
5. RPC calls and their replies use the real encoding (`txndb.cluster.wire.envelopes`), whose checksum rejects corrupted
   ones. A Raft snapshot's header and chunks are delivered even if corrupted, and the receiver must detect that itself.

Bandwidth is not limited. A slow link multiplies the delay, and a clogged link holds everything back for a time.
`txndb.sim.nemesis` injects the faults, and the node sees only `txndb.cluster.environment.Transport`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterable
from contextvars import Context
from random import Random
from typing import Any, Final

import msgspec

from txndb.cluster.environment import Receiver
from txndb.cluster.wire.envelopes import decode_answer, decode_call, encode_answer, encode_call, encode_error
from txndb.cluster.wire.packets import PacketReader, encode_packet
from txndb.exceptions import ProtocolError, TxndbError, UnavailableError
from txndb.primitives.ids import NodeId
from txndb.sim.machine.loop import Incarnation, VirtualLoop, settle, stack_of
from txndb.sim.trace import Trace

Link = tuple[int, int]
REGIONS: Final = 3
_CHUNK_WINDOW: Final = 4
_SNAPSHOT_TIMEOUT_US: Final = 60_000_000
_CALL_FAULT_FACTOR: Final = 20
"""The factor by which fault rates are higher for RPC calls and snapshot chunks than for ordinary frames.

Frames are far more frequent, so at the same rate calls and snapshots would hardly ever be hit.
"""
_CALLS_LOST_MAX: Final = 0.1
"""The highest share of lost calls. A joining node needs several calls in a row to succeed."""
_GARBAGE_BYTES_MAX: Final = 64
_HALF_OPEN_US: Final = (3_000_000, 6_000_000)
"""The shortest and longest time until an end gives up a half-open connection."""
_LATE_US: Final = 500_000
"""A message in flight that is due later than this must have been delayed by a fault. See `Network.heal`."""


class NetworkOptions(msgspec.Struct, frozen=True):
    """The network's delays and fault rates in one run. Probabilities are per frame."""

    latency_min_us: int = 50
    latency_mean_us: int = 300
    tail: float = 0.0
    """Share of frames delayed ten times the mean or more."""
    loss: float = 0.0
    duplicate: float = 0.0
    datagram: bool = False
    detect_min_us: int = 200_000
    detect_max_us: int = 2_000_000
    """How long a side takes to notice a connection that died silently."""
    redial_us: int = 200_000
    corrupt: float = 0.0
    """The share of frames corrupted in transit. For RPC calls and snapshots, it is multiplied by
    `_CALL_FAULT_FACTOR`.
    """
    regions_us: tuple[tuple[int, ...], ...] = ()
    """The extra one-way delay between each pair of regions (`region_of`). It is empty in a world without regions."""

    def locality(self, machine: int) -> dict[str, str]:
        """Return the locality with which a machine's node starts."""
        return {"region": f"r{region_of(machine)}"} if self.regions_us else {}


def region_of(machine: int) -> int:
    """Return a machine's region. Machines are assigned to regions round-robin."""
    return (machine - 1) % REGIONS


class _Connection:
    """A connection between two node processes. `lost` records, for each direction, whether a frame was lost."""

    __slots__ = ("broken", "ends", "last_us", "lost", "since_us")

    def __init__(self, dialer: SimTransport, acceptor: SimTransport) -> None:
        self.since_us = dialer.network.loop.now_us
        self.ends = (dialer, acceptor)
        self.last_us = [0, 0]
        self.lost = [False, False]
        self.broken = False

    def other(self, end: SimTransport) -> SimTransport:
        return self.ends[1] if self.ends[0] is end else self.ends[0]


class Network:
    """The simulated network between all machines, with methods that block, slow down and repair its links.

    `canaries` names the deliberately injected bugs. With "frames-unchecked", corrupted frames may pass their checksum.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        rng: Random,
        options: NetworkOptions,
        trace: Trace,
        canaries: tuple[str, ...] = (),
        calls: Random | None = None,
    ) -> None:
        """Create a network. The generator `calls` decides which calls and replies are lost. Without it, none are."""
        self._calls = calls
        self.keeps_calls = False
        """Whether the loss of calls is suspended."""
        self.loop = loop
        self.checked = "frames-unchecked" not in canaries
        self.rng = rng
        self.options = options
        self.trace = trace
        self.context = Context()
        self.listeners: dict[str, SimTransport] = {}
        self._blocked: dict[Link, int] = {}
        self._slow: dict[Link, float] = {}
        self._clogged: dict[Link, int] = {}

    # --- faults ---------------------------------------------------------------------------------------------------

    def block(self, links: Iterable[Link]) -> None:
        """Block these links until `unblock` has been called as many times."""
        for link in links:
            self._blocked[link] = self._blocked.get(link, 0) + 1

    def unblock(self, links: Iterable[Link]) -> None:
        for link in links:
            count = self._blocked.get(link, 0) - 1
            if count > 0:
                self._blocked[link] = count
            else:
                self._blocked.pop(link, None)

    def slow(self, links: Iterable[Link], factor: float) -> None:
        """Multiply these links' delays by `factor`. A factor of 1.0 restores them."""
        for link in links:
            self._slow[link] = factor

    def clog(self, links: Iterable[Link], duration_us: int) -> None:
        """Hold back what is sent over these links for a while; then it arrives all at once."""
        until_us = self.loop.now_us + duration_us
        for link in links:
            self._clogged[link] = max(until_us, self._clogged.get(link, 0))

    def reset(self, machine_a: int, machine_b: int) -> None:
        """Break the connections between two machines, both sides noticing soon."""
        for transport in list(self.listeners.values()):
            if transport.machine != machine_a:
                continue
            for connection in list(transport.peers.values()):
                if connection.other(transport).machine == machine_b:
                    self.break_connection(connection, abrupt=True)

    def forget_connections(self, machine: int, rng: Random) -> None:
        """Leave a machine's connections half-open, as a firewall does that has lost its state.

        Nothing arrives on them any more, but new connections work. An end notices only when its kernel gives up.
        """
        for transport in list(self.listeners.values()):
            if transport.machine != machine:
                continue
            for connection in list(transport.peers.values()):
                if not connection.broken:
                    connection.broken = True
                    for end in connection.ends:
                        when = self.loop.now_us + rng.randrange(*_HALF_OPEN_US)
                        self.loop.call_at_us(
                            when, end.notice_broken, connection, context=end.incarnation.context
                        )

    def heal(self, options: NetworkOptions) -> None:
        """Repair all links, and use `options` from now on. A connection that still has a frame in flight from when
        its link was slow is reopened, because later frames would wait behind that one.
        """
        self._blocked.clear()
        self._slow.clear()
        self._clogged.clear()
        self.options = options
        for transport in list(self.listeners.values()):
            for connection in list(transport.peers.values()):
                if max(connection.last_us) > self.loop.now_us + _LATE_US:
                    self.break_connection(connection, abrupt=True)

    def is_blocked(self, source: int, target: int) -> bool:
        return bool(self._blocked) and (source, target) in self._blocked

    def is_clogged(self, source: int, target: int) -> bool:
        return self._clogged.get((source, target), 0) > self.loop.now_us

    def is_impaired(self, machine: int) -> bool:
        """Return whether a link between this machine and a running one may lose or hold back messages now."""
        slow = [link for link, factor in self._slow.items() if factor > 1]
        clogged = [link for link in self._clogged if self.is_clogged(*link)]
        if (
            self.options.loss
            or self.options.corrupt
            or any(machine in link for link in (*self._blocked, *slow, *clogged))
        ):
            return True
        return any(
            connection.broken and all(end.incarnation.alive for end in connection.ends)
            for transport in self.listeners.values()
            for connection in transport.peers.values()
            if any(end.machine == machine for end in connection.ends)
        )

    # --- wires ----------------------------------------------------------------------------------------------------

    def delay_us(self, source: int, target: int) -> int:
        """Return a random transit time for one message from machine `source` to machine `target`."""
        options = self.options
        rng = self.rng
        mean = options.latency_mean_us
        delay = options.latency_min_us + rng.random() * 2.0 * mean
        if options.tail and rng.random() < options.tail:
            delay += mean * 10 * (1.0 + rng.random() * 10.0)
        if self._slow:
            delay *= self._slow.get((source, target), 1.0)
        if options.regions_us:
            delay += options.regions_us[region_of(source)][region_of(target)]
        if self._clogged:
            delay = max(delay, self._clogged.get((source, target), 0) - self.loop.now_us)
        return int(delay)

    def detect_us(self) -> int:
        """Return a random delay until a silently broken connection is noticed."""
        low = self.options.detect_min_us
        high = self.options.detect_max_us
        return low + self.rng.randrange(high - low + 1)

    def later(self, delay_us: int, callback: Any, *args: Any) -> None:
        """Schedule a callback that belongs to the network, so that it runs even if a process dies or is paused."""
        self.loop.call_at_us(self.loop.now_us + delay_us, callback, *args, context=self.context)

    def break_connection(self, connection: _Connection, *, abrupt: bool) -> None:
        """Break a connection. Each end notices after a delay, which is short if `abrupt` is set."""
        if connection.broken:
            return
        connection.broken = True
        self.trace.counts["connection_broken"] += 1
        for end in connection.ends:
            machine = connection.other(end).machine
            delay = self.delay_us(machine, end.machine) if abrupt else self.detect_us()
            when = self.loop.now_us + delay
            self.loop.call_at_us(when, end.notice_broken, connection, context=end.incarnation.context)

    def carry(self, connection: _Connection, sender: SimTransport, payload: bytes) -> None:
        """Send one frame over a connection, subject to random delay, loss, duplication and corruption."""
        if connection.broken:
            return
        options = self.options
        rng = self.rng
        target = connection.other(sender)
        direction = 0 if connection.ends[0] is sender else 1
        lost = options.loss > 0.0 and rng.random() < options.loss
        if options.corrupt and rng.random() < options.corrupt:
            frames = self._damage(payload)
            if not frames:
                self._break_off(connection, sender, direction)
                return
            payload = frames[0]
        if options.datagram:
            if lost:
                self.trace.counts["frame_lost"] += 1
                return
            copies = 1
            if options.duplicate and rng.random() < options.duplicate:
                self.trace.counts["frame_duplicated"] += 1
                copies = 2
            for _ in range(copies):
                when = self.loop.now_us + self.delay_us(sender.machine, target.machine)
                self._schedule(when, connection, direction, target, payload)
            return
        if connection.lost[direction]:
            return
        if lost:
            self.lose(connection, direction)
            return
        when = self.loop.now_us + self.delay_us(sender.machine, target.machine)
        when = connection.last_us[direction] = max(when, connection.last_us[direction])
        self._schedule(when, connection, direction, target, payload)

    def _damage(self, payload: bytes) -> list[bytes]:
        """Corrupt a frame's packet, and return the frames that the receiver accepts. There should be none."""
        self.trace.counts["frame_corrupt"] += 1
        packet = damaged(self.rng, encode_packet([payload]))
        try:
            # This also yields nothing if the length exceeds the packet, as the next packet's bytes would not match.
            frames = PacketReader().feed(packet)
        except ProtocolError:
            return []
        if frames and self.checked:
            self.loop.problems.append("a corrupted frame passed its checksum")
        return frames

    def _break_off(self, connection: _Connection, sender: SimTransport, direction: int) -> None:
        """Close a connection as its receiver would on getting corrupted bytes."""
        connection.lost[direction] = True
        delay = self.delay_us(sender.machine, connection.other(sender).machine)
        self.later(delay, lambda: self.break_connection(connection, abrupt=True))

    def wire(self, message: bytes, what: str) -> bytes:
        """Return the bytes of an RPC call, a reply or a snapshot chunk, sometimes corrupted as if in transit.

        `what` names the kind of message, for the fault counters.
        """
        share = min(1.0, self.options.corrupt * _CALL_FAULT_FACTOR)
        if not share or self.rng.random() >= share:
            return message
        self.trace.counts[f"{what}_corrupt"] += 1
        return damaged(self.rng, message)

    def loses_call(self) -> bool:
        """Return whether a call or its reply is lost. The caller learns nothing until it times out."""
        share = min(_CALLS_LOST_MAX, self.options.loss * _CALL_FAULT_FACTOR)
        if not share or self._calls is None or self.keeps_calls or self._calls.random() >= share:
            return False
        self.trace.counts["call_lost"] += 1
        return True

    def lose(self, connection: _Connection, direction: int) -> None:
        """Lose a frame of a stream. No later frame arrives in that direction, and the connection breaks."""
        connection.lost[direction] = True
        self.trace.counts["frame_lost"] += 1
        self.break_connection(connection, abrupt=False)

    def _schedule(
        self, when_us: int, connection: _Connection, direction: int, target: SimTransport, payload: bytes
    ) -> None:
        self.loop.call_at_us(
            when_us, target.arrive, connection, direction, payload, context=target.incarnation.context
        )


class SimTransport:
    """One process's end of the network (`txndb.cluster.environment.Transport`)."""

    def __init__(self, network: Network, machine: int, address: str, incarnation: Incarnation) -> None:
        self.network = network
        self.machine = machine
        self.address = address
        self.incarnation = incarnation
        self.node = NodeId(0)
        self.cluster_id = b""
        self.receiver: Receiver | None = None
        self.addresses: dict[NodeId, str] = {}
        self.peers: dict[NodeId, _Connection] = {}
        incarnation.watch_death(self._die)

    # --- the Transport protocol -----------------------------------------------------------------------------------

    def start(self, node: NodeId, incarnation: int, cluster_id: bytes, receiver: Receiver) -> None:
        del incarnation
        self.node = node
        self.cluster_id = cluster_id
        self.receiver = receiver
        self.network.listeners[self.address] = self
        for peer in self.addresses:
            self._dial_later(peer, 0)

    def set_address(self, node: NodeId, address: str) -> None:
        known = self.addresses.get(node)
        self.addresses[node] = address
        if self.receiver is not None and known is None:
            if node in self.peers:
                self.incarnation.call_soon(self._come_up, node)
            else:
                self._dial_later(node, 0)

    def forget(self, node: NodeId) -> None:
        self.addresses.pop(node, None)

    def reachable_us(self, node: NodeId) -> int:
        """Return how long a node has been reachable. A paused process is reachable; one with delayed frames is not."""
        connection = self.peers.get(node)
        network = self.network
        if connection is None or connection.broken or any(connection.lost):
            return 0
        here = self.machine
        there = connection.other(self).machine
        for link in ((here, there), (there, here)):
            if network.is_blocked(*link) or network.is_clogged(*link):
                return 0
        return network.loop.now_us - connection.since_us

    def send(self, to: NodeId, payload: bytes) -> None:
        # Real nodes dial each other and send on their own connection, so a node needs the peer's address to reply.
        connection = self.peers.get(to) if to in self.addresses else None
        if connection is not None:
            self.network.carry(connection, self, payload)

    async def call(self, address: str, method: str, payload: bytes, timeout_us: int) -> bytes:
        network = self.network
        answer: asyncio.Future[bytes] = network.loop.create_future()
        timer = network.loop.call_at_us(
            network.loop.now_us + timeout_us, _fail, answer, f"{method} at {address}: no answer in time"
        )
        request = network.wire(encode_call(method, payload), "call")
        target = network.listeners.get(address, self)
        delay = network.delay_us(self.machine, target.machine)
        if not network.loses_call():
            network.later(delay, self._reach, address, request, answer)
        try:
            return await answer
        finally:
            timer.cancel()

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        network = self.network
        connection = self.peers.get(to)
        if connection is None:
            raise UnavailableError(f"node {to} is not connected")
        target = connection.other(self)
        answer: asyncio.Future[bytes] = network.loop.create_future()
        stream = SnapshotStream(network.loop)
        watches = [
            (end, end.watch_death(lambda: stream.fail("the peer is gone"))) for end in self._pair(target)
        ]
        timer = network.loop.call_at_us(
            network.loop.now_us + _SNAPSHOT_TIMEOUT_US, _fail, answer, "the snapshot was not answered in time"
        )
        answer.add_done_callback(lambda _: stream.fail("the receiver has answered"))
        try:
            await self._hop(target)
            target.accept_snapshot(self, network.wire(header, "snapshot"), stream, answer)
            async for chunk in chunks:
                await self._hop(target)
                await stream.put(network.wire(chunk, "snapshot"))
            await self._hop(target)
            stream.finish()
            return await answer
        except UnavailableError:
            if answer.done():  # the receiver replied before the end of the stream
                return answer.result()
            stream.fail("the sender gave up")
            raise
        finally:
            timer.cancel()
            stream.fail("the stream was cut")
            _discard(answer)
            for end, key in watches:
                end.unwatch_death(key)

    # --- frames ---------------------------------------------------------------------------------------------------

    def arrive(self, connection: _Connection, direction: int, payload: bytes) -> None:
        """Deliver a frame to this process. This runs in the process's context."""
        network = self.network
        sender = connection.ends[direction]
        if self.peers.get(sender.node) is not connection or self.receiver is None:
            return
        if network.is_blocked(sender.machine, self.machine):
            network.trace.counts["frame_blocked"] += 1
            if not network.options.datagram and not connection.lost[direction]:
                network.lose(connection, direction)
            return
        if connection.lost[direction]:
            return
        network.trace.message(network.loop.now_us, sender.node, self.node, payload)
        self.receiver.on_message(sender.node, payload)

    def notice_broken(self, connection: _Connection) -> None:
        """Tell this process that a connection is broken. This runs in the process's context."""
        peer = connection.other(self).node
        if self.peers.get(peer) is connection:
            del self.peers[peer]
            assert self.receiver is not None
            self.receiver.on_peer_down(peer)
            self._dial_later(peer, self.network.delay_us(self.machine, self.machine))

    # --- connecting -----------------------------------------------------------------------------------------------

    def _dial_later(self, peer: NodeId, delay_us: int) -> None:
        if peer in self.addresses and peer != self.node:
            when = self.network.loop.now_us + delay_us
            self.network.loop.call_at_us(when, self._dial, peer, context=self.incarnation.context)

    def _dial(self, peer: NodeId) -> None:
        """Connect to `peer`, and schedule another try if it is unreachable. This runs in this process's context."""
        network = self.network
        if peer in self.peers or peer not in self.addresses:
            return
        target = network.listeners.get(self.addresses[peer])
        if (
            target is None
            or target.incarnation.paused
            or target.node != peer
            or target.cluster_id != self.cluster_id
            or network.is_blocked(self.machine, target.machine)
            or network.is_blocked(target.machine, self.machine)
        ):
            wait = network.options.redial_us
            self._dial_later(peer, wait + network.rng.randrange(wait + 1))
            return
        existing = target.peers.get(self.node)
        if existing is not None and not existing.broken and existing.other(target) is self:
            return  # dialled by the target at this very moment
        connection = _Connection(self, target)
        self._attach(connection)
        target.incarnation.call_soon(target._attach, connection)

    def _attach(self, connection: _Connection) -> None:
        """Register a new connection at this end. This runs in the process's context."""
        peer = connection.other(self).node
        assert self.receiver is not None
        if peer in self.peers:
            self.receiver.on_peer_down(peer)
        self.peers[peer] = connection
        self._come_up(peer)

    def _come_up(self, peer: NodeId) -> None:
        if self.receiver is not None and peer in self.peers and peer in self.addresses:
            self.receiver.on_peer_up(peer)

    def _die(self) -> None:
        """Break the connections of a dead process, sometimes silently (power loss)."""
        network = self.network
        if network.listeners.get(self.address) is self:
            del network.listeners[self.address]
        abrupt = network.rng.random() < 0.7
        for connection in list(self.peers.values()):
            network.break_connection(connection, abrupt=abrupt)

    def _pair(self, target: SimTransport) -> tuple[Incarnation, Incarnation]:
        return self.incarnation, target.incarnation

    # --- calls and snapshots --------------------------------------------------------------------------------------

    def _reach(self, address: str, request: bytes, answer: asyncio.Future[bytes]) -> None:
        """Deliver a call to the process that listens at `address`. This runs outside every process."""
        network = self.network
        target = network.listeners.get(address)
        if target is None:
            _fail(answer, f"no node is listening at {address}")
        elif not network.is_blocked(self.machine, target.machine):
            assert target.receiver is not None
            network.trace.message(network.loop.now_us, self.machine, target.node, request)
            try:
                call = decode_call(request)
            except TxndbError as error:
                target.answer(self, encode_error(error), answer)
                return
            handler = target.receiver.on_call(call.method, call.payload)
            target.serve(self, handler, answer, f"call {call.method}")

    def serve(
        self,
        caller: SimTransport,
        handler: Coroutine[Any, Any, bytes],
        answer: asyncio.Future[bytes],
        what: str,
    ) -> None:
        """Run a handler in this process's context, and send its result or error back to the caller."""
        task = self.incarnation.spawn(handler)
        task.add_done_callback(
            lambda done: self._reply(caller, done, answer, what), context=self.incarnation.context
        )

    def _reply(
        self, caller: SimTransport, done: asyncio.Task[bytes], answer: asyncio.Future[bytes], what: str
    ) -> None:
        network = self.network
        error = UnavailableError(f"{what} was cancelled") if done.cancelled() else done.exception()
        if error is not None and not isinstance(error, TxndbError):
            network.loop.problems.append(
                f"node {self.node}: {what} raised {type(error).__name__}: {error}\n{stack_of(error)}"
            )
            error = UnavailableError(f"{what} failed")
        reply = encode_error(error) if error is not None else encode_answer(done.result())
        self.answer(caller, reply, answer)

    def answer(self, caller: SimTransport, reply: bytes, answer: asyncio.Future[bytes]) -> None:
        """Send a reply back over the network, to complete the caller's future `answer`."""
        network = self.network
        if network.is_blocked(self.machine, caller.machine) or network.loses_call():
            return
        reply = network.wire(reply, "answer")
        network.later(network.delay_us(self.machine, caller.machine), _settle, answer, reply)

    def accept_snapshot(
        self, sender: SimTransport, header: bytes, stream: SnapshotStream, answer: asyncio.Future[bytes]
    ) -> None:
        """Start this process's handler for an incoming Raft snapshot. The sender's transport calls this."""
        assert self.receiver is not None
        self.serve(sender, self.receiver.on_snapshot(sender.node, header, stream), answer, "snapshot")

    async def _hop(self, target: SimTransport) -> None:
        """Wait for one message to travel to `target`. Raises `UnavailableError` if it is unreachable."""
        network = self.network
        await asyncio.sleep(network.delay_us(self.machine, target.machine) / 1e6)
        if not target.incarnation.alive or network.is_blocked(self.machine, target.machine):
            raise UnavailableError(f"node {target.node} is unreachable")


class SnapshotStream:
    """A bounded queue of snapshot chunks, over which the receiver iterates. `finish` ends it, and `fail` breaks it."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._chunks: list[bytes] = []
        self._finished = False
        self._error = ""
        self._changed: asyncio.Future[None] = loop.create_future()

    async def put(self, chunk: bytes) -> None:
        """Hand over a chunk; waits while the receiver is slow."""
        while len(self._chunks) >= _CHUNK_WINDOW and not self._error:
            await asyncio.shield(self._changed)
        if self._error:
            raise UnavailableError(self._error)
        self._chunks.append(chunk)
        self._notify()

    def finish(self) -> None:
        self._finished = True
        self._notify()

    def fail(self, reason: str) -> None:
        """Break the stream unless it is complete."""
        if not self._finished and not self._error:
            self._error = reason
            self._notify()

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        while not self._chunks:
            if self._error:
                raise UnavailableError(self._error)
            if self._finished:
                raise StopAsyncIteration
            await asyncio.shield(self._changed)
        chunk = self._chunks.pop(0)
        self._notify()
        return chunk

    def _notify(self) -> None:
        changed = self._changed
        self._changed = self._loop.create_future()
        changed.set_result(None)


def damaged(rng: Random, message: bytes) -> bytes:
    """Corrupt a message by flipping a few bits, truncating it, or overwriting part of it with garbage."""
    harm = rng.randrange(4)
    if harm == 0:
        return message[: rng.randrange(len(message))]
    changed = bytearray(message)
    if harm == 1:
        start = rng.randrange(len(changed))
        for i in range(start, min(len(changed), start + 1 + rng.randrange(_GARBAGE_BYTES_MAX))):
            changed[i] ^= 1 + rng.randrange(255)
    else:
        bits = 8 * len(changed)
        for bit in rng.sample(range(bits), 1 if harm == 2 else min(bits, 2 + rng.randrange(3))):
            changed[bit >> 3] ^= 1 << (bit & 7)
    return bytes(changed)


def _settle(answer: asyncio.Future[bytes], reply: bytes) -> None:
    """Complete the caller's future with the result or error in `reply`."""
    try:
        settle(answer, None, decode_answer(reply))
    except TxndbError as error:
        settle(answer, error, b"")


def _fail(answer: asyncio.Future[bytes], reason: str) -> None:
    if not answer.done():
        answer.set_exception(UnavailableError(reason))


def _discard(answer: asyncio.Future[bytes]) -> None:
    """Discard a reply that will never be read."""
    if not answer.done():
        answer.cancel()
    elif not answer.cancelled():
        answer.exception()
