"""A harness that runs one node's `Store` with I/O, peers and time under the test's control.

It serves to reproduce races in the loop that writes the store's Raft log and applies its entries.

The store belongs to node 2. Its engine and Raft log are real, but their I/O calls wait in `engine_calls` and
`log_calls` until the test finishes them, in order. The test plays the peers: it delivers their messages, and finds the
store's messages in `sent`. By default, node 1 leads each range in term 6.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any, TypeVar, cast

import msgspec

from tests.support.storage.versioned import migrated
from txndb.clock import Clock, TimeSource
from txndb.cluster.environment import IoExecutor, Rand, Transport
from txndb.cluster.node import Node
from txndb.cluster.options import NodeOptions, RaftOptions
from txndb.cluster.replicas.opening import reconcile_store
from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.messages import RaftEnvelope
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.memory.budget import MemoryScratch, Scratch
from txndb.primitives.ids import NodeId, RangeId, ReplicaId, Timestamp
from txndb.raft.types import (
    KIND_NORMAL,
    Append,
    AppendResponse,
    Config,
    Entry,
    Heartbeat,
    Message,
    PreVoteResponse,
    SnapshotMessage,
    Vote,
    VoteResponse,
)
from txndb.ranges import api, keys
from txndb.ranges.command import Command, SplitCommand, encode_command
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.locks import LockEntry
from txndb.ranges.replica import Replica
from txndb.ranges.state import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, Applied, Effect, bootstrap_batch
from txndb.resources.limits import PAGE_CACHE_BYTES_MIN
from txndb.resources.pool import InlinePool
from txndb.server.disk.memory import FREE_BYTES, MemoryDisk
from txndb.sim.machine.loop import VirtualLoop
from txndb.storage.disk import Disk
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.raftlog import Options, RaftLog
from txndb.storage.versioned import VersionedEngine

T = TypeVar("T")
TERM = 6
FIRST, ME, THIRD = (make_replica_id(NodeId(n), 1) for n in (1, 2, 3))
STORE_ID = bytes(16)


def descriptor(range_id: int, start: bytes, end: bytes, generation: int = 1) -> RangeDescriptor:
    """Return the descriptor of a range that has a replica on each of nodes 1 to 3."""
    return RangeDescriptor(RangeId(range_id), start, end, (FIRST, ME, THIRD), generation, 2)


def alone(range_id: int = 1, start: bytes = KEY_MIN, end: bytes = KEY_MAX) -> RangeDescriptor:
    """Return the descriptor of a range whose only replica is on the store under test."""
    return RangeDescriptor(RangeId(range_id), start, end, (ME,), 1, 2)


def split(cut: bytes, right_id: int, generation: int = 1) -> SplitCommand:
    """Return a command that splits a range at the key `cut`."""
    return SplitCommand(TERM, generation, cut, RangeId(right_id), (FIRST, ME, THIRD))


class ManualIo:
    """An `IoExecutor` that queues its calls until the test runs them with `finish`."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.waiting: deque[tuple[Callable[[], Any], asyncio.Future[Any]]] = deque()

    def run(self, call: Callable[[], T]) -> Awaitable[T]:
        future: asyncio.Future[T] = self._loop.create_future()
        self.waiting.append((call, future))
        return future

    def finish(self, error: OSError | None = None) -> None:
        """Run the oldest queued I/O call, or fail it with `error`. Its caller resumes when the event loop next runs."""
        call, future = self.waiting.popleft()
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(call())


class LoopTime(TimeSource):
    """A `TimeSource` that reads the event loop's virtual clock."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop

    def wall_us(self) -> int:
        return 1_000_000_000 + self._loop.now_us

    def monotonic_us(self) -> int:
        return self._loop.now_us

    def leave_host(self) -> None:
        """Do nothing, because this clock is never shared with other nodes."""

    def error_us(self, off_host: bool = False) -> int:
        return 0


class MidpointRandom:
    """A fake random number generator that always returns the midpoint of the requested interval."""

    def randrange(self, stop: int) -> int:
        return stop // 2


class AdjustableDisk(MemoryDisk):
    """An in-memory disk whose free space is set by the test."""

    def __init__(self) -> None:
        super().__init__()
        self.free = FREE_BYTES

    def free_bytes(self) -> int:
        return self.free


class RecordingEngine(VersionedEngine):
    """A storage engine that records the order of its writes, syncs and flushes."""

    def __init__(self, story: list[str]) -> None:
        super().__init__(migrated(MemoryEngine()).physical)
        self.story = story
        self.grown = False

    def write(self, batch: WriteBatch) -> None:
        self.story.append("write")
        super().write(batch)

    def sync(self) -> None:
        self.story.append("sync")

    def needs_flush(self) -> bool:
        return self.grown

    def flush_memtables(self) -> None:
        self.story.append("flush memtables")
        self.grown = False


class StoreWorld:
    """A test harness for one node's `Store`. It also implements the `Environment` and `StoreNode` that the store
    uses.
    """

    def __init__(self, *ranges: RangeDescriptor, options: RaftOptions = RaftOptions()) -> None:
        self.options = options
        self.loop = VirtualLoop()
        self.time: TimeSource = LoopTime(self.loop)
        self.rand: Rand = MidpointRandom()
        self.log_calls, self.engine_calls = ManualIo(self.loop), ManualIo(self.loop)
        self.log_io: IoExecutor = self.log_calls
        self.engine_io: IoExecutor = self.engine_calls
        self.story: list[str] = []
        """The engine operations, sent messages and logged events, in order."""
        self.engine = RecordingEngine(self.story)
        self.sent: list[Message] = []
        self.granted: list[tuple[RangeId, int, ReplicaId]] = []
        """The votes that the store granted, as (range, term, candidate)."""
        self.failures: list[BaseException] = []
        self.descriptors: dict[int, RangeDescriptor] = {}
        self.last = {each.range_id: RAFT_INITIAL_INDEX for each in ranges}
        """The index of the last entry that each range's leader has sent."""
        bootstrap = WriteBatch()
        for each in ranges:
            bootstrap_batch(bootstrap, each, ME, Timestamp(0))
        self.engine.write(bootstrap)
        self.page_cache_bytes = PAGE_CACHE_BYTES_MIN
        self.is_volatile = False
        self.room = AdjustableDisk()
        self.log_disk: Disk = self.room
        self.collected: Callable[[Replica, Effect], None] = lambda replica, effect: None
        """A hook that a test can replace. It is called after a replica applies an MVCC garbage collection command."""
        self.snapshot_wanted: Callable[[Replica, ReplicaId], None] = lambda replica, to: None
        """A hook that a test can replace. It is called when the store wants to send a follower a Raft snapshot."""
        self.transport: Transport
        self.starts = 0
        self.tasks: list[asyncio.Task[Any]] = []
        """Every task that the store has spawned.

        `restart` leaves the old store's tasks unfinished. This list keeps Python from garbage-collecting them.
        """
        self.store = self.run(self._open())

    async def _open(self) -> Store:
        self.starts += 1
        rand_bytes = Random(self.starts).randbytes
        sizes = Options(
            segment_bytes=self.options.segment_bytes, rewrite_bytes_max=self.options.segment_bytes // 16
        )
        log = RaftLog.open(
            self.log_disk, STORE_ID, create=self.starts == 1, rand_bytes=rand_bytes, options=sizes
        )
        if self.starts > 1:
            reconcile_store(self.engine, log)
        store = Store(
            self,
            self,
            self.engine,
            log,
            Clock(self.time),
            NodeId(2),
            lambda program: lambda value: True,
            self.options,
        )
        self.store = store
        store.load()
        return store

    def is_silent(self, peer: NodeId) -> bool:
        return False

    def restart(self) -> None:
        """Simulate a kill and a restart: queued I/O calls are lost, and finished ones persist."""
        self.store.close()
        self.turn()
        self.log_calls.waiting.clear()
        self.engine_calls.waiting.clear()
        self.store = self.run(self._open())

    # -- driving -------------------------------------------------------------------------------------------

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that needs no I/O, and return its result."""
        task = self.loop.create_task(work)
        self.turn()
        assert task.done(), "the coroutine is blocked on I/O"
        return task.result()

    def turn(self) -> None:
        """Run the event loop's ready callbacks, without completing I/O calls or advancing simulated time."""
        self.loop.run_until_us(self.loop.now_us)

    def wait_us(self, delay_us: int) -> None:
        """Advance virtual time."""
        self.loop.run_until_us(self.loop.now_us + delay_us)

    def settle(self) -> None:
        """Complete the queued I/O calls of the Raft log and the storage engine until none is left."""
        self.turn()
        while self.log_calls.waiting or self.engine_calls.waiting:
            (self.log_calls if self.log_calls.waiting else self.engine_calls).finish()
            self.turn()

    def until_waiting(self, io: ManualIo) -> None:
        """Run the store until an I/O call is queued on `io`.

        `io` is either `engine_calls` or `log_calls`. Calls on the other of these two queues are completed meanwhile.
        """
        other = self.log_calls if io is self.engine_calls else self.engine_calls
        self.turn()
        while not io.waiting:
            other.finish()
            self.turn()

    def ask(self, request: api.Request, range_id: int = 1) -> api.Response:
        """Send a key-value request to the store, and complete I/O and advance simulated time until it responds."""
        waiter: asyncio.Future[api.Response] = self.loop.create_future()
        response = self.store.handle(RangeId(range_id), request, waiter)
        while response is None:
            self.settle()
            self.wait_us(1_000)
            response = waiter.result() if waiter.done() else None
        return response

    # -- messages from peers -------------------------------------------------------------------------------

    def append(self, range_id: int, *commands: Command) -> None:
        """Deliver `commands` to the store as committed entries from the Raft leader, or a no-op entry if none is
        given.
        """
        datas = [encode_command(command) for command in commands] or [b""]
        last = self.last[RangeId(range_id)]
        entries = [Entry(last + 1 + i, TERM, KIND_NORMAL, data) for i, data in enumerate(datas)]
        term = TERM if last > RAFT_INITIAL_INDEX else RAFT_INITIAL_TERM
        self.last[RangeId(range_id)] = end = last + len(entries)
        self.step(range_id, Append(ME, FIRST, TERM, last, term, entries, end, 0))
        self.step(range_id, Heartbeat(ME, FIRST, TERM, end, 0, 0))  # It makes the follower apply them (B9).

    def ask_vote(self, range_id: int, candidate: ReplicaId, term: int) -> None:
        """Deliver a Raft vote request from a candidate that has appended no log entries yet."""
        self.step(range_id, Vote(ME, candidate, term, RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM))

    def step(self, range_id: int, message: Any) -> None:
        self.store.on_raft(RaftEnvelope(RangeId(range_id), message))

    def votes(self, term: int) -> list[ReplicaId]:
        """Return the candidates that this store voted for in a term."""
        return [candidate for _, of, candidate in self.granted if of == term]

    def offer(self, here: RangeDescriptor, index: int, *pairs: tuple[bytes, bytes]) -> bool:
        """Deliver a Raft snapshot of the range `here` at log index `index`, with the key-value `pairs` as its data.

        Return whether the store accepts the snapshot and passes it on to Raft.
        """
        image = MemoryEngine()
        bootstrap = WriteBatch()
        bootstrap_batch(bootstrap, here, FIRST, Timestamp(0))
        image.write(bootstrap)
        settings = image.get(keys.settings_key(here.range_id))
        assert settings is not None
        config = Config(here.replicas)
        applied = msgspec.msgpack.encode(Applied(index, TERM, Timestamp(0)))
        incoming = IncomingSnapshot(here, settings, applied)
        incoming.pairs = list(pairs)
        message = SnapshotMessage(ME, FIRST, TERM, index, TERM, config)
        return self.store.installer.offer(here.range_id, incoming, message)

    def applied(self, range_id: int) -> int:
        """Return a range's applied index, or 0 if the store has no initialized replica of it."""
        slot = self.store.slots.get(RangeId(range_id))
        state = slot.replica.state if slot is not None else None
        return state.applied_index if state is not None else 0

    # -- `Environment` -------------------------------------------------------------------------------------

    def open_scratch(self) -> Scratch:
        return MemoryScratch()

    def open_pool(self, memory) -> InlinePool:
        return InlinePool()

    def open_engine(self) -> VersionedEngine:
        return self.engine

    def event(self, message: str) -> None:
        self.story.append(message)

    def fatal(self, error: BaseException) -> None:
        self.failures.append(error)

    # -- `StoreNode` ---------------------------------------------------------------------------------------

    def send(self, to: NodeId, item: Any) -> None:
        assert isinstance(item, RaftEnvelope)
        self.story.append(f"send {type(item.message).__name__}")
        self.sent.append(item.message)
        if isinstance(item.message, VoteResponse) and item.message.granted:
            self.granted.append((item.range_id, item.message.term, item.message.to))

    def send_queued(self) -> None:
        """Do nothing, because `send` records messages immediately instead of queueing them."""

    def answer_remote(self, handle: Any, response: api.Response) -> None:
        raise AssertionError("unexpected response to a remote request")

    def wound_notice(self, entry: LockEntry, why: api.Wounded) -> None:
        raise AssertionError("unexpected wound notice")

    def on_serving(self, replica: Replica) -> None:
        self.story.append(f"r{replica.range_id} serves")

    def on_descriptor(self, descriptor: RangeDescriptor) -> None:
        self.descriptors[descriptor.range_id] = descriptor

    def on_collected(self, replica: Replica, effect: Effect) -> None:
        self.collected(replica, effect)

    def on_superseded(self, range_id: RangeId) -> None:
        self.story.append(f"r{range_id} superseded")

    def start_snapshot(self, replica: Replica, to: ReplicaId) -> None:
        self.story.append(f"snapshot to {to}")
        self.snapshot_wanted(replica, to)

    def spawn(self, work: Any, name: str) -> Any:
        task = self.loop.create_task(work, name=name)
        self.tasks.append(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.failures.append(error)


def lead(world: StoreWorld, range_id: int = 1) -> Replica:
    """Make the store's replica the Raft leader in `TERM`, by delivering node 1's vote and append acknowledgement."""
    replica = world.store.slots[RangeId(range_id)].replica
    replica.raft.campaign(world.loop.now_us)
    world.store.mark(replica)
    world.settle()
    world.step(range_id, PreVoteResponse(ME, FIRST, TERM, True))
    world.settle()
    world.step(range_id, VoteResponse(ME, FIRST, TERM, True))
    world.settle()
    world.step(range_id, AppendResponse(ME, FIRST, TERM, replica.raft.last_index, 0))
    world.settle()
    assert replica.leaseholder is not None
    return replica


def node_over(world: StoreWorld) -> Node:
    """Return an unstarted `Node` that uses the store and the fake network of the given `StoreWorld`."""

    async def make() -> Node:
        return Node(cast(Any, world), NodeOptions())

    node = world.run(make())
    node._store = world.store
    return node
