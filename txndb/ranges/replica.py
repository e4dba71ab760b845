"""One replica of one range: the Raft machine, the replicated state, and, while it leads, the leaseholder.

A replica is a state machine without I/O. Its inputs are messages, ticks, requests and completed writes. Its outputs are
Raft's `Ready` and an outbox (`ranges.outputs`), which the store carries out after each step. It creates a `Leaseholder`
when Raft becomes the leader (L1), and stops it before any entry of another term is applied (L4).

Invariants:
1. `leaseholder` is not None only while Raft leads in its term. Its end does not wait for the disk (A1).
2. Entries are applied in order, each once, after they are durable here (rule P1).
3. An uninitialised replica (`state` is None) applies nothing: a snapshot comes first (rule P5).

It does not persist, send or wait. Driven by `txndb.cluster.replicas.store`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TypeVar, TypeVarTuple

from txndb.clock import Clock
from txndb.encoding.keys import CATALOG, CATALOG_VERSION, CLUSTER, DEFINITIONS, META, SEQUENCES, STATISTICS
from txndb.exceptions import DiskFullError, InternalError
from txndb.primitives.ids import AttemptId, NodeId, RangeId, ReplicaId
from txndb.raft import quorum
from txndb.raft.core import Raft
from txndb.raft.support import NodeSupport
from txndb.raft.types import NEVER_US, AnyMessage, Config, Entry, PreVote, Role, SoftState, TimeoutNow
from txndb.ranges import api, keys
from txndb.ranges.command import (
    Command,
    MergeCommand,
    OnePhaseCommand,
    PrepareCommand,
    encode_command,
)
from txndb.ranges.contention import ContentionLog
from txndb.ranges.descriptor import node_of
from txndb.ranges.handover import HANDOVER_LOCKS_MAX, decode_handover
from txndb.ranges.leaseholder import Handle, Handover, Leaseholder, Matcher
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.outputs import (
    AwaitsSupport,
    Collected,
    ComputeChecksum,
    DescriptorChanged,
    FetchLocks,
    IngestsPending,
    MergeApplied,
    NeedsLeader,
    NeedsSnapshot,
    Outbox,
    RaftReady,
    SplitApplied,
    StartedServing,
)
from txndb.ranges.pacing import SLOW_ENTRIES_MAX, ResolvePacer
from txndb.ranges.pages import PageLru
from txndb.ranges.peers import PeerEvents
from txndb.ranges.processor_time import ProcessorTime
from txndb.ranges.reading import ReplicaReader
from txndb.ranges.stale import read_closed
from txndb.ranges.state import (
    HANDLERS,
    RAFT_INITIAL_TERM,
    UNBOUNDED,
    Effect,
    RangeState,
    Verdict,
    apply_entries,
)
from txndb.resources.limits import APPLY_ENTRIES_MAX, PAGE_CACHE_BYTES_MIN
from txndb.storage import mvcc

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

QUIESCE_US = 200_000
"""A range that keeps its lease may quiesce when its log has not grown for this long (Z2)."""
MISDIRECTED_US_MIN = 100_000
MISDIRECTED_US_MAX = 2_000_000
"""A quiescent follower doubts its leader if it gets a request again within these times after it has named that leader.
"""
_NOT_OF_CLIENTS = frozenset((api.TransferLease, api.ReadChanges))
_SERVED_WHILE_WITHHELD = (api.Describe, api.FindInDoubt, api.Resolve, api.Forget, api.ForgetMany)
RAFT_READY = RaftReady()
ENGINE_COPIES = 2
"""Data in the engine needs as much disk space again for its compaction."""
ENTRY_COPIES = 1 + ENGINE_COPIES
"""The data of an entry is also stored in the Raft log."""
STAGED_COPIES = 2
"""A staged part is stored in the Raft log and in the engine."""
RESOLVED_COPIES = 2
"""Resolving a part writes the new versions, and moves those that they supersede. It needs more space if the superseded
ones are larger, as in a DELETE."""
FOLLOWER_CHARGE_BYTES_MIN = 8 * 1024
"""Proposals that take less disk space cannot use up a follower's margin between two of its reports."""
FOLLOWER_REPORT_US = 1_000_000
PAUSE_US_MAX = 500_000
"""The longest pause between throttled writes."""


def brings_data(command: Command) -> bool:
    """Whether a command adds new data, and must therefore be refused when the disk is full."""
    return HANDLERS[type(command)].brings_data(command)


def changes_catalog(command: Command) -> bool:
    """Whether a command only changes definitions or deletes rows of the catalog, as DROP and TRUNCATE do.

    It may use a full disk's reserve. Gateways decide which statements get that far
    (`txndb.sql.session.shared.disk_reserve`).
    """
    if not isinstance(command, OnePhaseCommand | PrepareCommand):
        return False
    allowed = (META, CLUSTER, *DEFINITIONS)
    if any(key == CATALOG_VERSION for key, _ in command.writes):
        allowed += (SEQUENCES,)  # for RESTART IDENTITY
    return all(
        key.startswith(allowed) or (value is None and key.startswith(CATALOG))
        for key, value in command.writes
    )


def stores_statistics(command: Command) -> bool:
    """Whether a command writes nothing but table statistics."""
    writes = command.writes if isinstance(command, OnePhaseCommand | PrepareCommand) else ()
    return bool(writes) and all(key.startswith(STATISTICS) for key, _ in writes)


class NodeResources:
    """The disk status, peer status and page cache that all replicas on a node share.

    The store updates the status when it checks the disk (P1).
    """

    __slots__ = (
        "absent",
        "awaits_disk_check",
        "charge_disk",
        "contention",
        "for_entries",
        "for_proposals",
        "full_peers",
        "hanging",
        "is_engine_behind",
        "leases_lost",
        "may_have_lost_commits",
        "pacer",
        "pages",
        "peers",
        "staging_room",
        "support",
        "unfit",
    )

    def __init__(self, page_cache_bytes: int = PAGE_CACHE_BYTES_MIN, incarnation: int = 0) -> None:
        self.support = NodeSupport(incarnation, node_of)
        self.peers = PeerEvents()
        self.for_proposals = True
        """Whether the disk has room for proposals."""
        self.for_entries = True
        """Whether the disk has room for data from other leaders. If not, their messages are dropped as if lost, because
        a node that filled its last byte could not restart."""
        self.charge_disk: Callable[[int], None] = lambda size_bytes: None
        """Tells the store how much disk space a proposal will take."""
        self.awaits_disk_check = False
        """Whether new writes must wait, because those accepted since the last check may have used up the room."""
        self.is_engine_behind = False
        """Whether new writes must wait until the storage engine has caught up."""
        self.full_peers: set[NodeId] = set()
        """The other nodes that last reported that their disks are full."""
        self.pages = PageLru(page_cache_bytes)
        """The memory for cached pages of rows."""
        self.staging_room: dict[NodeId, int] = {}
        """The bytes that each node's disk would have left after resolving everything staged on it (W4)."""
        self.may_have_lost_commits = False
        """Whether this store was recovered by force, and slots and backups may not know that yet (X16, J18)."""
        self.pacer = ResolvePacer()
        self.contention: ContentionLog | None = None
        self.absent: set[NodeId] = set()
        """The nodes that are unreachable. A range may quiesce without waiting for its replicas on them to catch up."""
        self.hanging: set[NodeId] = set()
        """The nodes whose disks hang, which may include this one (A1). A range may quiesce without them too."""
        self.unfit: set[NodeId] = set()
        """The nodes that should not lead, which may include this one (`txndb.cluster.placement.fitness`)."""
        self.leases_lost = 0
        """How many leases have ended on this node other than by a transfer."""

    def note_fitness(self, node: NodeId, *, is_hanging: bool, is_unfit: bool) -> None:
        """Record whether a node's disk hangs, and whether it should not lead."""
        for nodes, is_member in ((self.hanging, is_hanging), (self.unfit, is_unfit)):
            if is_member:
                nodes.add(node)
            else:
                nodes.discard(node)


class Replica:
    """One replica of one range on this node."""

    handover_locks_max = HANDOVER_LOCKS_MAX

    def __init__(
        self,
        room: NodeResources,
        range_id: RangeId,
        replica_id: ReplicaId,
        raft: Raft,
        state: RangeState | None,
        clock: Clock,
        compile_program: Callable[[bytes], Matcher],
    ) -> None:
        self.range_id = range_id
        self.replica_id = replica_id
        self.raft = raft
        self.state = state
        self.is_withheld = state is not None and state.engine.get(keys.withheld_key(range_id)) is not None
        """Whether this is the empty replacement of a lost range, and the catalog may not show the loss yet (G13)."""
        self.abortable: Collection[AttemptId] = ()
        """The only attempts that recovery may abort while the range is withheld."""
        self.leaseholder: Leaseholder | None = None
        self.handover: Handover | None = None
        self.former_leader = NodeId(0)
        """The last other node that was known to lead the range."""
        self._seen_index = 0
        self._idle_since_us = 0
        """The leader's last index at the last tick, and since when the range has been idle."""
        self._misdirected_us = -NEVER_US
        self.out: Outbox = []
        """The actions for the store to carry out, in order. It takes them after each call to the replica."""
        self.proposed_bytes = 0
        self.is_sending_snapshot = False
        self.pace_until_us = 0
        self.pace_bytes_per_s = 0
        """How fast the log may grow while a snapshot is under way (G8), or 0 for no limit."""
        self.lease_time = ProcessorTime(clock.source)
        """The leaseholder's work on requests."""
        self.replication_time = ProcessorTime(clock.source)
        """The leader's work on its followers' messages."""
        self.replica_time = ProcessorTime(clock.source)
        """The work that every replica has: receiving and applying entries."""
        raft.handover_payload = self._handover_payload
        self._room = room
        self._clock = clock
        self._compile = compile_program
        if state is not None:
            self._pace_applies(state)

    @property
    def leader(self) -> ReplicaId:
        """The replica that leads the range as far as is known here, or 0."""
        return self.raft.leader

    @property
    def is_serving(self) -> bool:
        return self.leaseholder is not None and self.leaseholder.serving

    # -- the `Leadership` protocol -------------- ----------------------------------------------------------

    def _peers_are_full(self) -> bool:
        """Whether most replicas have no room for data. A proposal would then never commit, nor would any after it."""
        full = self._room.full_peers
        return not quorum.holds(self.raft.config, lambda voter: node_of(voter) not in full)

    def _excess_bytes(self, command: Command, size_bytes: int) -> int:
        """Return by how much the rows that a command supersedes are larger than the command."""
        if self.state is None or not isinstance(command, OnePhaseCommand | PrepareCommand):
            return 0
        return max(0, mvcc.superseded_bytes(self.state.engine, command.writes) - size_bytes)

    def _charge_followers(self, size_bytes: int, now_us: int) -> None:
        """Deduct a proposal from the disk space that the followers have reported.

        If no quorum has room for more, pause writes until the next reports. Entries that most replicas drop would block
        the log, and with it the statements that free space.
        """
        room = self._room.staging_room
        config = self.raft.config
        followers = [node_of(member) for member in config.members if member != self.replica_id]
        for node in room.keys() & followers:
            room[node] -= size_bytes
        short = [node for node in followers if room.get(node, 0) < 0]
        holder = self.leaseholder
        if (
            short
            and holder is not None
            and not quorum.holds(config, lambda voter: node_of(voter) not in short)
        ):
            holder.writes_from_us = max(holder.writes_from_us, now_us + FOLLOWER_REPORT_US)

    def _reserve_disk_space(self, needed_bytes: int) -> None:
        """Raise `DiskFullError` unless every replica that will store a prepared part can also resolve it (W4)."""
        room = self._room
        nodes = [
            node
            for node in map(node_of, self.raft.config.members)
            if node in room.staging_room and node not in room.full_peers and node not in room.absent
        ]
        for node in nodes:
            if room.staging_room[node] < needed_bytes:
                raise DiskFullError(
                    f"the disk of node {node} has too little space to commit this transaction"
                )
        for node in nodes:
            room.staging_room[node] -= needed_bytes

    def propose(self, command: Command) -> int:
        """Append a command to the log and return its index. Raises `NotLeader`, `ProposalDropped` or
        `DiskFullError`."""
        room = self._room
        is_full = not room.for_proposals or (room.full_peers and self._peers_are_full())
        if is_full and brings_data(command) and not changes_catalog(command):
            # Commands that end a running transaction must still get through.
            whose = "the disks of most replicas are" if self._room.for_proposals else "the node's disk is"
            raise DiskFullError(f"{whose} full: writes are refused until space is freed")
        data = encode_command(command)
        excess_bytes = self._excess_bytes(command, len(data))
        reserves_space = (
            type(command) is PrepareCommand
            and (command.bound == UNBOUNDED or excess_bytes > 0)
            and brings_data(command)
            and not is_full
        )
        if reserves_space:
            self._reserve_disk_space((STAGED_COPIES + RESOLVED_COPIES) * len(data) + excess_bytes)
        now_us = self._clock.source.monotonic_us()
        index = self.raft.propose(data, now_us)
        if not HANDLERS[type(command)].is_routine:
            self.hurry_followers()
        self.proposed_bytes += len(data)
        if (
            self.pace_bytes_per_s
            and now_us < self.pace_until_us
            and self.leaseholder is not None
            and brings_data(command)
        ):
            pause_us = len(data) * 1_000_000 // self.pace_bytes_per_s
            self.leaseholder.writes_from_us = now_us + min(pause_us, PAUSE_US_MAX)
        disk_bytes = ENTRY_COPIES * len(data) + ENGINE_COPIES * excess_bytes
        room.charge_disk(disk_bytes)
        if disk_bytes >= FOLLOWER_CHARGE_BYTES_MIN and not reserves_space and not is_full:
            self._charge_followers(disk_bytes, now_us)
        self.out.append(RAFT_READY)
        return index

    @property
    def lease_us(self) -> int:
        """The processor time per second that would move with the lease (rule N10)."""
        return self.lease_time.rate_us + self.replication_time.rate_us

    @property
    def follower_us(self) -> int:
        """The leader's estimate of a follower's processor time per second.

        A follower applies the same entries, and handles one message for each that it sends to the leader.
        """
        follower_count = max(1, len(self.raft.config.members) - 1)
        return self.replica_time.rate_us + self.replication_time.rate_us // follower_count

    def hurry_followers(self) -> None:
        self.raft.hurry()
        self.out.append(RAFT_READY)

    def config_index(self) -> int:
        return self.raft.config_index

    def lease_valid(self) -> bool:
        """Check the lease by a fresh clock reading (L2). It is invalid while the clock is not trusted (T1)."""
        now_us = self._clock.source.monotonic_us()
        raft = self.raft
        if raft.lease_until_us <= now_us and not self._renew_lease(now_us):
            return False
        return self._clock.within_bound()

    def _renew_lease(self, now_us: int) -> bool:
        """Return whether the lease can be renewed at once. Otherwise send the messages that may renew it."""
        raft = self.raft
        if not raft.quiesced:
            if len(raft.config.voters) == 1:
                raft.tick(now_us)  # the only voter renews its lease by itself
            return raft.lease_until_us > now_us
        is_covered = raft.renew_lease(now_us)
        if raft.lease_until_us > now_us:
            return True
        if is_covered:
            self.out.append(AwaitsSupport())
        else:
            self._wake(now_us)
        return False

    def clock_trusted(self) -> bool:
        return self._clock.within_bound()

    def leader_hint(self) -> ReplicaId:
        return self.leader if self.leader != self.replica_id else ReplicaId(0)

    # -- inputs --------------------------------------------------------------------------------------------

    def handle(self, request: api.Request, handle: Handle) -> api.Response | None:
        """Return the response to a request, or None if a `SendResponse` output will carry it later."""
        if self.is_withheld and not self._serves_while_withheld(request):
            return api.NotLeaseholder(self.range_id, ReplicaId(0))
        leaseholder = self.leaseholder
        if leaseholder is None:
            if (answer := self.read_closed(request)) is not None:
                return answer
            if self.raft.quiesced:
                self._on_misdirected()
            descriptor = self.state.descriptor if self.state is not None else None
            return api.NotLeaseholder(self.range_id, self.leader_hint(), descriptor=descriptor)
        if isinstance(request, api.TransferLease):
            return self._on_transfer(leaseholder, request)
        if self._room.may_have_lost_commits and _reads_history(request):
            return api.NotLeaseholder(self.range_id, ReplicaId(0))
        if type(request) is api.ReadChanges:  # These requests say nothing about the load or the clients.
            return leaseholder.handle(request, handle)
        meter = leaseholder.meter
        meter.requests += 1
        if meter.samples is not None:
            meter.sample(request)
        return self.lease_time.measure(leaseholder.handle, request, handle)

    def serve_at_once(
        self,
        gateway: NodeId | None,
        serve: Callable[[Parts, list[bytes], *Arguments], T | None],
        keys: list[bytes],
        *arguments: *Arguments,
    ) -> T | None:
        """Call a function of `leaseholder.at_once`, and count it as a request of `gateway` unless it returns None."""
        leaseholder = self.leaseholder
        if leaseholder is None or self.is_withheld or (parts := leaseholder.parts_if_serving()) is None:
            return None
        answer = self.lease_time.measure(serve, parts, keys, *arguments)
        if answer is not None:
            meter = leaseholder.meter
            meter.requests += 1
            if gateway is not None:
                meter.demand.requests[gateway] += 1
            if meter.samples is not None:
                meter.sample_keys(keys)
        return answer

    def count_for_gateway(self, request: api.Request, gateway: NodeId) -> None:
        """Count a request towards the choice of the range's main gateway."""
        if self.leaseholder is None or self.is_withheld or type(request) in _NOT_OF_CLIENTS:
            return
        # A pushed-down scan gains more from running on many nodes than from saving a round trip.
        if type(request) is not api.SnapshotScan or not request.program:
            self.leaseholder.meter.demand.requests[gateway] += 1

    def _serves_while_withheld(self, request: api.Request) -> bool:
        if isinstance(request, api.Recover | api.Fence):
            return request.attempt in self.abortable
        return isinstance(request, _SERVED_WHILE_WITHHELD)

    def read_closed(self, request: api.Request) -> api.Response | None:
        """Answer a historical read without a lease, if this replica can (G15)."""
        if self.state is None or not isinstance(request, api.SnapshotGet | api.SnapshotScan):
            return None
        return read_closed(ReplicaReader(self.state, self._clock, self._compile, self._room.pages), request)

    def step(self, message: AnyMessage) -> None:
        """Pass a message from another replica to Raft. If it transfers the lease, keep the locks that come with it."""
        if type(message) is PreVote:
            self._forget_lost_leader()
        elif type(message) is TimeoutNow and message.payload and message.term >= self.raft.term:
            self._receive_handover(message)
        work = self.replica_time if self.leaseholder is None else self.replication_time
        work.measure(self.raft.step, message, self._clock.source.monotonic_us())
        self.out.append(RAFT_READY)
        if self.leaseholder is not None and not self._stop_if_deposed(self.leaseholder):
            self.leaseholder.on_lease()

    def _stop_if_deposed(self, leaseholder: Leaseholder) -> bool:
        """Stop the leaseholder if Raft no longer leads in its term, and return whether it did.

        This does not wait for the Ready that reports the change, which a stalled disk would hold back for good (A1).
        """
        if self.raft.role is Role.LEADER and self.raft.term == leaseholder.term:
            return False
        self._stop(leaseholder)
        return True

    def _stop(self, leaseholder: Leaseholder) -> None:
        self.leaseholder = None
        if not leaseholder.frozen:  # A frozen leaseholder has transferred its lease.
            self._room.leases_lost += 1
        leaseholder.stop()

    def _receive_handover(self, message: TimeoutNow) -> None:
        term = message.term + 1  # It is valid in that term only.
        if self.handover is None or self.handover.term != term:
            self.handover = handover = decode_handover(message.payload, term)
            if handover is not None and handover.is_arriving:
                self.out.append(FetchLocks(node_of(message.sender), handover))

    # -- quiescence ----------------------------------------------------------------------------------------

    def _wake(self, now_us: int) -> None:
        if self.raft.quiesced:
            self.raft.unquiesce(now_us)
            self.out.append(RAFT_READY)

    def wake_leader(self) -> None:
        """Ask this follower's leader for heartbeats, which it does not send while it is quiescent."""
        self.raft.wake_leader()
        self.out.append(RAFT_READY)

    def rest(self) -> None:
        """Stop looking for a leader until the wake queue gives this replica its turn."""
        self.raft.rest()
        self.out.append(RAFT_READY)

    def _has_lost_leader(self) -> bool:
        """Return whether this follower knows no leader, or the process of its leader seems to be gone."""
        leader = self.raft.leader
        return not leader or self._room.peers.has_ended(node_of(leader), self.raft.heard_us)

    def _doubts_leader(self) -> bool:
        return self._has_lost_leader() or self._room.peers.is_silent(node_of(self.raft.leader))

    def _forget_lost_leader(self) -> None:
        """Let a quiescent follower campaign and vote without listening for a leader that is gone."""
        raft = self.raft
        if raft.quiesced and raft.role is Role.FOLLOWER and raft.leader and self._has_lost_leader():
            self.rest()

    def _on_misdirected(self) -> None:
        """Ask for a turn if a request suggests that this quiescent follower has no leader.

        A single request only shows that its sender had no route yet.
        """
        now_us = self._clock.source.monotonic_us()
        since_us = now_us - self._misdirected_us
        if since_us > MISDIRECTED_US_MAX:
            self._misdirected_us = now_us
        if self._doubts_leader() or MISDIRECTED_US_MIN <= since_us <= MISDIRECTED_US_MAX:
            self._forget_lost_leader()
            self.out.append(NeedsLeader())

    def needs_turn(self) -> bool:
        """Return whether this replica is quiescent, and has no reliable leader or has a follower that has returned."""
        raft = self.raft
        if not raft.quiesced:
            return False
        if raft.role is not Role.LEADER:
            return self._doubts_leader()
        returned_us = self._room.peers.returned_us
        return any(returned_us.get(node_of(member), -1) >= raft.quiesced_us for member in raft.config.members)

    def begin_turn(self, now_us: int) -> None:
        """Wake a quiescent replica. A follower may campaign, and a leader quiesces anew if no follower lags."""
        self._forget_lost_leader()
        self._wake(now_us)
        if self.raft.role is Role.LEADER:
            self._quiesce()
        else:
            self.wake_leader()  # Otherwise two followers that listen in vain would depose a healthy leader.
            self.tick(now_us)

    def end_turn(self, now_us: int) -> None:
        """Quiesce a leader at once if it has only woken for its turn."""
        if not self.raft.quiesced and self.leaseholder is not None and not self.leaseholder.meter.requests:
            self._maybe_quiesce(now_us)

    def has_had_leader_since(self, began_us: int) -> bool:
        return self.leaseholder is not None or self.raft.heard_us > began_us

    def awaits_peers(self) -> bool:
        """Return whether this replica leads, and a follower has yet to catch up or to acknowledge the quiescence."""
        return self.raft.role is Role.LEADER and self.raft.awaits_peers(self._absent_members())

    def _absent_members(self) -> list[ReplicaId]:
        room = self._room
        away = room.absent | room.hanging | room.peers.disconnected
        return [member for member in self.raft.config.members if node_of(member) in away]

    def _maybe_quiesce(self, now_us: int) -> None:
        """Quiesce a range that needs no heartbeats. One without a lease stays awake, to regain it or to step down."""
        leaseholder = self.leaseholder
        if leaseholder is None:
            return
        has_lease = self.raft.lease_until_us > now_us or len(self.raft.config.voters) == 1
        if has_lease and leaseholder.needs_no_heartbeats():
            self._quiesce()

    def _quiesce(self) -> None:
        if self.raft.quiesce(self._absent_members()):
            self._seen_index = 0  # The idle time begins anew when the range wakes.
            self.out.append(RAFT_READY)

    def _quiesce_if_idle(self, now_us: int) -> None:
        if self._seen_index != self.raft.last_index:
            self._seen_index = self.raft.last_index
            self._idle_since_us = now_us
        elif now_us - self._idle_since_us >= QUIESCE_US:
            self._maybe_quiesce(now_us)

    # -- time ----------------------------------------------------------------------------------------------

    def tick(self, now_us: int) -> None:
        """Advance Raft's timers to the monotonic time `now_us`, and quiesce the range if it is idle."""
        if self.leaseholder is not None and not self.raft.quiesced:
            self._quiesce_if_idle(now_us)
        if self.raft.deadline_us <= now_us and not self._lets_others_campaign(now_us):
            self.raft.tick(now_us)
            if self.leaseholder is not None:
                self._stop_if_deposed(self.leaseholder)
            if self.raft.has_ready():
                self.out.append(RAFT_READY)

    def _lets_others_campaign(self, now_us: int) -> bool:
        """Return whether to put off an election, because this node is unfit and a fit voter may still win one (A1).

        A voter that cannot win for lack of entries makes this replica campaign at once, by its pre-vote.
        """
        raft = self.raft
        room = self._room
        if not room.unfit or raft.role is Role.LEADER or node_of(self.replica_id) not in room.unfit:
            return False
        others = {node_of(voter) for voter in raft.config.voters if voter != raft.leader}
        # A leader that is gone has been forgotten, and is among the others.
        has_fit_voter = not all(map(room.peers.is_down, others - room.unfit))
        return has_fit_voter and now_us < raft.deadline_us + 2 * raft.options.election_max_us

    def on_time(self) -> None:
        """Handle a timer that `WakeIn` asked for."""
        leaseholder = self.leaseholder
        if leaseholder is None:
            return
        if not leaseholder.serving:
            self._maybe_serve(leaseholder)
        leaseholder.on_time()

    # -- outputs of Raft -----------------------------------------------------------------------------------

    def on_soft_state(self, soft: SoftState) -> None:
        """Create or stop the leaseholder when this replica gains or loses Raft leadership.

        Call this before applying the entries of the same `Ready`.
        """
        if soft.leader and soft.leader != self.replica_id:
            self.former_leader = node_of(soft.leader)
        if self.handover is not None and self.handover.table is not None and self.handover.term < soft.term:
            self.handover = None  # It is obsolete, and large.
        leaseholder = self.leaseholder
        # The replica may have lost its leadership, or its state, while this was made durable.
        leads = soft.role is self.raft.role is Role.LEADER and soft.term == self.raft.term
        if leaseholder is not None and (not leads or leaseholder.term != soft.term):
            self._stop(leaseholder)
        if leads and self.leaseholder is None and self.state is not None:
            self.lease_time = ProcessorTime(self._clock.source)
            self.replication_time = ProcessorTime(self._clock.source)
            self.leaseholder = Leaseholder(
                leadership=self,
                pacer=self._room.pacer,
                contention=self._room.contention,
                out=self.out,
                state=self.state,
                clock=self._clock,
                term=soft.term,
                compile_program=self._compile,
                lru=self._room.pages,
            )
            room = self._room
            self.leaseholder.hold_writes_while(lambda: room.awaits_disk_check or room.is_engine_behind)

    def _pace_applies(self, state: RangeState) -> None:
        """Apply only a few entries at a time while each of them may resolve a part of a large transaction."""
        is_slow = state.prepares and any(prepared.has_large_parts for prepared in state.prepares.values())
        self.raft.apply_entries_max = SLOW_ENTRIES_MAX if is_slow else APPLY_ENTRIES_MAX

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed log entries to the range's state, and answer the requests that proposed them."""
        state = self.state
        if state is None:
            raise InternalError(
                f"range {self.range_id}: cannot apply log entries to an uninitialized replica"
            )
        generation = state.descriptor.generation
        effects = self.replica_time.measure(apply_entries, state, entries)
        self._pace_applies(state)
        leaseholder = self.leaseholder
        for effect in effects:
            if effect.verdict is Verdict.NO_NEIGHBOUR:
                self.out.append(NeedsSnapshot())
                return
            if effect.right is not None:
                self._on_split(leaseholder, effect)
            elif effect.pairs is not None:
                self.out.append(ComputeChecksum(effect))
            elif type(effect.command) is MergeCommand and effect.verdict is Verdict.APPLIED:
                self.out.append(MergeApplied(effect.command.right))
            if leaseholder is not None:
                leaseholder.on_applied(effect)
                if effect.command is not None and HANDLERS[type(effect.command)].collects_garbage:
                    self.out.append(Collected(effect))
        if state.pending_ingests.queues:
            self.out.append(IngestsPending())
            if len(effects) < len(entries):
                self.raft.pause_applying(entries[len(effects) :])
        if state.descriptor.generation != generation:
            self.out.append(DescriptorChanged(state.descriptor))
        if leaseholder is not None and not leaseholder.serving and state.applied_term == leaseholder.term:
            self._maybe_serve(leaseholder)

    def _maybe_serve(self, leaseholder: Leaseholder) -> None:
        state = self.state
        if state is None or state.applied_term != leaseholder.term:
            return
        if leaseholder.maybe_serve(self._handover_of(leaseholder.term)):
            self.handover = None
            self.out.append(StartedServing())

    def _handover_of(self, term: int) -> Handover | None:
        """Return the locks and read timestamp inherited from the previous leader, if they are valid for `term` (L4)."""
        handover = self.handover
        return handover if handover is not None and handover.term == term else None

    def _on_split(self, leaseholder: Leaseholder | None, effect: Effect) -> None:
        right = effect.right
        assert right is not None
        self.lease_time.restart()
        self.replication_time.restart()
        self.replica_time.restart()
        handover = None
        if leaseholder is not None and leaseholder.serving:
            handover = leaseholder.on_split_applied(right, RAFT_INITIAL_TERM + 1)
        self.out.append(SplitApplied(right, handover))

    # -- administration ------------------------------------------------------------------------------------

    def discard_state(self) -> None:
        """Stop serving, because the replica's data is deleted or now belongs to another replica."""
        self.raft.discard_state()
        self.forget_state()
        self.out.append(RAFT_READY)

    def forget_state(self) -> None:
        """Drop the state and the leaseholder, because the engine's data is about to be replaced."""
        leaseholder = self.leaseholder
        self.leaseholder = None
        self.state = None
        if leaseholder is not None:
            leaseholder.stop()

    def reconfigure(self, config: Config) -> None:
        """Propose a new configuration. Raises `NotLeader` or `ProposalDropped` if that is not possible now."""
        try:
            self.raft.propose_config(config, self._clock.source.monotonic_us())
        finally:
            self.out.append(RAFT_READY)  # the group has unquiesced in any case

    def _handover_payload(self) -> bytes:
        return self.leaseholder.freeze(self.handover_locks_max) if self.leaseholder is not None else b""

    def _on_transfer(self, leaseholder: Leaseholder, request: api.TransferLease) -> api.Response:
        state = leaseholder.state
        target = state.descriptor.replica_on(request.target)
        if target is None or target == self.replica_id or target not in self.raft.config.voters:
            return api.Ok()
        if (self.handover is not None and self.handover.is_arriving) or not leaseholder.may_hand_over():
            return api.Ok()  # Locks would be lost. The sender asks again.
        self.raft.transfer(target, self._clock.source.monotonic_us(), self._handover_payload)
        self.out.append(RAFT_READY)
        return api.Ok()

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        self.raft.validate()
        if self.state is not None:
            self.state.validate()
        if self.leaseholder is not None:
            self.leaseholder.validate()


def _reads_history(request: api.Request) -> bool:
    """Return whether a request asks for the changes of a period, as those of slots and backups do."""
    return isinstance(request, api.ReadChanges) or (
        isinstance(request, api.SnapshotScan) and request.period is not None
    )
