"""A simulated Raft group: real `Raft` instances with in-memory logs, and a list of messages as the network.

A `Member` is one replica. It persists, sends and applies the output of its `Raft` instance, as the docstring of the
Raft core prescribes, and loses its unpersisted state in a crash. `Cluster` holds the members, the messages in flight
and the virtual time. Everything runs in one thread, and the test supplies all randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from txndb.primitives.ids import ReplicaId
from txndb.raft import (
    KIND_CONFIG,
    Config,
    Entry,
    HardState,
    Message,
    Options,
    Raft,
    Ready,
    Role,
    SnapshotMessage,
    decode_message,
    encode_message,
)
from txndb.raft.support import NodeHeartbeat, NodeHeartbeatReply, NodeSupport


class NodeMessage(Message, frozen=True, tag=99):
    """Carries a heartbeat between two members' nodes, or its reply, on the network of Raft messages."""

    item: NodeHeartbeat | NodeHeartbeatReply


class MemoryLog:
    """An in-memory Raft log. `Member` simulates the disk by keeping a second copy that survives crashes."""

    def __init__(self) -> None:
        self.point = (0, 0)
        """The (index, term) of the last entry that was discarded from the front of the log."""
        self.items: list[Entry] = []

    def first_index(self) -> int:
        return self.point[0] + 1

    def last_index(self) -> int:
        return self.point[0] + len(self.items)

    def term(self, index: int) -> int:
        if index == self.point[0]:
            return self.point[1]
        assert index > self.point[0], f"term({index}) below the truncation point {self.point[0]}"
        return self.items[index - self.point[0] - 1].term

    def entries(self, lo: int, hi: int, bytes_max: int) -> Sequence[Entry]:
        assert self.first_index() <= lo < hi <= self.last_index() + 1, f"entries({lo}, {hi})"
        found: list[Entry] = []
        size = 0
        for entry in self.items[lo - self.point[0] - 1 : hi - self.point[0] - 1]:
            size += len(entry.data)
            if found and size > bytes_max:
                break
            found.append(entry)
        return found

    def append(self, entries: Sequence[Entry]) -> None:
        position = entries[0].index - self.point[0] - 1
        assert 0 <= position <= len(self.items), "a gap in the log"
        self.items[position:] = entries

    def truncate(self, index: int) -> None:
        """Discard the log entries up to and including `index`."""
        term = self.term(index)
        del self.items[: index - self.point[0]]
        self.point = (index, term)

    def reset(self, index: int, term: int) -> None:
        self.point = (index, term)
        self.items = []

    def copy(self) -> MemoryLog:
        other = MemoryLog()
        other.point = self.point
        other.items = list(self.items)
        return other


class Image:
    """The replicated state machine: the applied entries and the latest applied configuration."""

    def __init__(self, config: Config) -> None:
        self.index = 0
        self.term = 0
        self.config = config
        self.data: list[tuple[int, bytes]] = []

    def apply(self, entry: Entry) -> None:
        assert entry.index == self.index + 1, f"applied {entry.index} after {self.index}"
        self.index, self.term = entry.index, entry.term
        if entry.kind == KIND_CONFIG:
            self.config = Config.decode(entry.data)
        elif entry.data:
            self.data.append((entry.index, entry.data))

    def copy(self) -> Image:
        other = Image(self.config)
        other.index, other.term, other.data = self.index, self.term, list(self.data)
        return other


class Member:
    """One Raft replica, with the code that persists its state, sends its messages and applies its entries."""

    def __init__(
        self, options: Options, config: Config, randrange: Callable[[int], int], cluster: Cluster
    ) -> None:
        self.options = options
        self.randrange = randrange
        self.cluster = cluster
        self.durable_log = MemoryLog()
        self.durable_hard = HardState()
        self.base = Image(config)
        """The state machine as of the last compacted log entry.

        It survives a crash. A restart begins with a copy of it, and applies the remaining log entries again.
        """
        self.raft: Raft | None = None
        self.outstanding: Ready | None = None
        self.held = False
        self.incarnation = 0
        self.restart()

    @property
    def id(self) -> ReplicaId:
        return self.options.replica

    @property
    def now_us(self) -> int:
        """The current time on this member's clock, in microseconds."""
        return self.cluster.clock_us(self.id)

    @property
    def up(self) -> Raft:
        assert self.raft is not None, f"member {self.id} is down"
        return self.raft

    def restart(self) -> None:
        """Start the replica from its durable state."""
        self.log = self.durable_log.copy()
        self.image = self.base.copy()
        self.outstanding = None
        self.held = False
        self.incarnation += 1
        self.support = NodeSupport(self.incarnation)
        self.raft = Raft(
            self.options,
            self.log,
            self.durable_hard,
            self.image.config,
            self.image.index,
            self.now_us,
            self.randrange,
            support=self.support,
        )
        self.raft.validate()

    def step(self, message: Message) -> None:
        """Pass a message to the replica, or to its node."""
        if not isinstance(message, NodeMessage):
            self.up.step(message, self.now_us)
        elif isinstance(message.item, NodeHeartbeatReply):
            self.support.on_reply(message.sender, message.item, self.now_us)
        elif reply := self.support.on_heartbeat(message.sender, message.item, self.now_us):
            self.cluster.send(NodeMessage(message.sender, self.id, 0, reply))
        self.up.validate()

    def send_node_heartbeats(self, interval_us: int = 0) -> None:
        """Send a heartbeat to every other member's node, as if requests on other ranges needed them all."""
        for other in self.cluster.members:
            if other != self.id:
                self.support.supports[other].want(self.now_us)
        for node, heartbeat in self.support.take_heartbeats(self.now_us, interval_us):
            self.cluster.send(NodeMessage(node, self.id, 0, heartbeat))

    def crash(self) -> None:
        """Stop the replica and discard its unpersisted state."""
        self.raft = None
        self.outstanding = None

    def take(self) -> Ready | None:
        """Fetch Raft's next batch of work (`Ready`) unless one is still outstanding, and return it, or None.

        The batch is not persisted until `finish` is called. The steps that need not wait for the disk happen here: a
        leader applies its committed entries, and sends its messages early.
        """
        raft = self.up
        if committed := raft.take_committed():
            self.cluster.on_committed(self, committed)
            self._apply(committed)
            raft.applied_to(committed[-1].index)
        if self.outstanding is None and raft.has_ready():
            ready = self.outstanding = raft.ready()
            if ready.sends_early and ready.must_persist:
                self._send(ready)
        elif self.held and raft.is_transferring:
            for message in raft.take_transfer_messages():
                self.cluster.send(message)
        return self.outstanding

    def finish(self) -> None:
        """Finish the outstanding `Ready`: persist it, send its messages, apply its entries and call `Raft.advance`."""
        ready, raft = self.outstanding, self.up
        assert ready is not None
        self.outstanding = None
        if ready.must_persist:
            self._persist(ready)
        self.cluster.on_ready(self, ready)
        self._send(ready)
        self._apply(ready.committed)
        raft.advance(ready.number)
        raft.validate()
        for replica in ready.snapshots_wanted:
            self.cluster.on_snapshot_wanted(self, replica)

    def _send(self, ready: Ready) -> None:
        messages, ready.messages = ready.messages, []
        for message in messages:
            self.cluster.send(message)

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self.image.apply(entry)
            self.cluster.on_applied(self, entry)

    def _persist(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            image = self.cluster.received.pop((self.id, ready.snapshot.index))
            self.image, self.base = image.copy(), image.copy()
            if ready.snapshot.keeps_log:
                self.log.truncate(ready.snapshot.index)
            else:
                self.log.reset(ready.snapshot.index, ready.snapshot.term)
        if ready.hard_state is not None:
            self.durable_hard = ready.hard_state
        self.durable_log = self.log.copy()
        if ready.entries:
            # The log may already hold entries of a later Ready. Those are not durable yet.
            last = ready.entries[-1]
            if self.durable_log.last_index() > last.index >= self.durable_log.first_index():
                if self.durable_log.term(last.index) == last.term:
                    del self.durable_log.items[last.index - self.durable_log.point[0] :]

    def compact(self, index: int) -> None:
        """Discard the Raft log up to the applied entry `index`, as a node does after syncing its storage engine."""
        assert self.log.first_index() <= index <= self.image.index
        base = self.base
        for entry in self.log.entries(base.index + 1, index + 1, 1 << 60):
            base.apply(entry)
        self.log.truncate(index)
        if self.durable_log.last_index() < index:
            self.durable_log.reset(index, base.term)
        else:
            self.durable_log.truncate(index)


class Cluster:
    """The members of a Raft group, the messages in flight and the virtual time."""

    def __init__(
        self,
        ids: Sequence[int],
        make_options: Callable[[ReplicaId], Options],
        make_randrange: Callable[[ReplicaId], Callable[[int], int]],
        voters: Sequence[int] | None = None,
    ) -> None:
        self.now_us = 0
        self.network: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        """(sender, receiver) pairs whose messages are lost."""
        self.received: dict[tuple[int, int], Image] = {}
        """The Raft snapshots that have been delivered but not installed yet, keyed by (receiving replica,
        log index).
        """
        self.members: dict[int, Member] = {}
        self.make_options = make_options
        self.make_randrange = make_randrange
        config = Config(tuple(ReplicaId(i) for i in (ids if voters is None else voters)))
        for number in ids:
            self.add(number, config)

    def add(self, number: int, config: Config) -> Member:
        """Create a Raft replica. Pass an empty `config` for a replica that will join an existing group."""
        replica = ReplicaId(number)
        member = Member(self.make_options(replica), config, self.make_randrange(replica), self)
        self.members[number] = member
        return member

    def clock_us(self, number: int) -> int:
        """Return the time on a member's clock. All clocks agree unless a subclass overrides this."""
        return self.now_us

    # -- callbacks from members --------------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        self.network.append(
            message if isinstance(message, NodeMessage) else decode_message(encode_message(message))
        )

    def on_ready(self, member: Member, ready: Ready) -> None:
        """A hook for subclasses, called after a replica has persisted a batch of Raft output (`Ready`)."""

    def on_committed(self, member: Member, entries: Sequence[Entry]) -> None:
        """A hook for subclasses, called when a leader gets entries to apply from `Raft.take_committed`."""

    def on_applied(self, member: Member, entry: Entry) -> None:
        """A hook for subclasses, called after a replica has applied a Raft log entry."""

    def on_snapshot_wanted(self, leader: Member, replica: ReplicaId) -> None:
        """Called when a replica needs a snapshot. Unless overridden, this delivers the snapshot immediately."""
        self.send_snapshot(leader, replica)

    def send_snapshot(self, leader: Member, replica: ReplicaId) -> None:
        """Send `replica` a Raft snapshot of the leader's applied state, and tell the leader whether it arrived.

        Delivery is immediate. It fails if the replica is down or partitioned from the leader.
        """
        target = self.members.get(replica)
        image = leader.image.copy()
        if target is None or target.raft is None or (leader.id, replica) in self.cut:
            leader.up.report_snapshot(replica, False, 0)
            return
        self.received[replica, image.index] = image
        target.up.step(
            SnapshotMessage(replica, leader.id, leader.up.term, image.index, image.term, image.config),
            target.now_us,
        )
        target.up.validate()
        leader.up.report_snapshot(replica, True, image.index)

    # -- running the group -------------------------------------------------------------------------------------------

    def pump(self, member: Member) -> None:
        """Persist, send and apply all of a replica's pending Raft output (`Ready` batches).

        If the test has stalled the replica's disk by setting `held`, the first batch is fetched but stays outstanding.
        """
        while member.raft is not None and member.take() is not None and not member.held:
            member.finish()

    def pump_all(self) -> None:
        for member in list(self.members.values()):
            self.pump(member)

    def deliver(self, message: Message) -> None:
        """Deliver one Raft message, unless the receiver is down or partitioned from the sender."""
        member = self.members.get(message.to)
        if member is None or member.raft is None or (message.sender, message.to) in self.cut:
            return
        member.step(message)
        self.pump(member)

    def settle(self) -> None:
        """Deliver messages in order until none is left."""
        self.pump_all()
        while self.network:
            self.deliver(self.network.pop(0))
            self.pump_all()

    def advance_to(self, now_us: int, settle: bool = True) -> None:
        """Advance virtual time to `now_us`, firing each member's timers when due and delivering messages at once."""
        while True:
            due = min(
                (m.raft.deadline_us for m in self.members.values() if m.raft is not None), default=now_us
            )
            self.now_us = max(self.now_us, min(due, now_us))
            for member in list(self.members.values()):
                if member.raft is not None and member.raft.deadline_us <= self.now_us:
                    member.raft.tick(self.now_us)
                    member.raft.validate()
            if settle:
                self.settle()
            else:
                self.pump_all()
            if due > now_us or self.now_us >= now_us:
                self.now_us = now_us
                return

    def leaders(self) -> list[Member]:
        """Return the members that currently consider themselves leader, ordered by id."""
        return [
            m for _, m in sorted(self.members.items()) if m.raft is not None and m.raft.role is Role.LEADER
        ]

    def isolate(self, number: int) -> None:
        """Block all messages to and from a member."""
        for other in self.members:
            if other != number:
                self.cut |= {(number, other), (other, number)}

    def heal(self) -> None:
        self.cut.clear()
