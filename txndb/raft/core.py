"""The Raft state machine: it takes messages, time and proposals, and emits `Ready`s. It has no clock, RNG or I/O.

References: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014), here "Raft paper";
Ongaro's dissertation (2014); Gray and Cheriton, "Leases" (1989).

The caller, called the driver, does all I/O. A `Ready` is a batch of work for it: state to persist, messages to send
and entries to apply. The driver runs this loop for each replica:

    raft.step(message, now_us) | raft.tick(now_us) | raft.propose(data, now_us) | ...
    while raft.has_ready():
        ready = raft.ready()
        persist hard_state, entries, snapshot; fsync when must_persist        1
        send messages (during 1 when sends_early)                             2
        apply committed, in order                                             3
        heed soft_state, send snapshots_wanted
        raft.advance(ready.number)

A Ready is outstanding until the driver calls `advance`. Meanwhile the driver may pass in more inputs, but must not
take a second Ready. It may apply the entries from `take_committed` at any time, so that they do not wait for the
sync of later entries.

`now_us` must come from a monotonic clock that keeps counting while the machine is suspended, and must be read after
the input arrived. The lease stays safe if a leader records a send time too early or a follower records a receipt too
late, but not the other way around (L3).

A replica moves through these roles to become leader:

    FOLLOWER -- election timeout --> PRE_CANDIDATE -- majority would vote --> CANDIDATE -- majority votes --> LEADER
        '----------------------- TimeoutNow, forced ---------------------------^

The log's indexes are ordered as follows. `handed` is the last entry given to the driver to apply, and `stable` is
the last durable entry.

    first_index - 1 <= applied <= handed <= commit <= last_index;  stable <= last_index
    [ durable in the LogView ... | in the LogView, not durable | buffered in `_unstable`, not in the LogView yet ]

New entries are buffered until the next `ready()`, or until a read needs them in the `LogView`. All proposals between
two Readies are therefore stored with one call. A leader also builds its appends and heartbeats only in `ready()`, so
those proposals share messages, and no message queue builds up. A follower queues only its newest acknowledgement,
which implies the earlier ones.

Under load, a leader saves messages and syncs in two ways. First, while round trips are short, it collects proposals
until the previous append is acknowledged. Second, it marks as *spare* the peers that the last commit did not need,
and sends them entries only every `bulk_us`. That round goes to all peers at once, so the fastest ones form the next
quorum. If one of those dies, commits are delayed once, by `bulk_us`.

With `deferred_bytes_max`, a follower applies entries only when they fill a batch, or when a heartbeat arrives. The
leader leaves out heartbeats while all peers acknowledge appends, which renew its lease as well. `hurry` ends all these
delays for the entries that exist so far (B9).

The leader's lease relies on voters refusing to vote for one minimum election timeout after each of its messages
arrives. Once a majority of the current voters has acknowledged a message, no other replica can lead until that
timeout has passed since the message was sent. The lease is counted from the latest such send time, and allows for
clocks that run up to `lease_drift_percent` fast. The caller must compare `lease_until_us` with a fresh clock reading
(L2).

A quiescent group sends no messages, and runs no timers. Heartbeats between its nodes stand in for its own, so that its
leader can still renew its lease (`support`, Z2). A follower may also be quiescent without a leader, while it waits for
its turn to campaign (Z1).

The core maintains these invariants. `validate` asserts the ones that can be checked on a single replica.

1. A Ready's messages depend only on state that this or an earlier Ready persists, and are sent once that state is
   durable (P1). A leader whose term and vote are already durable may send earlier (B5, dissertation §10.2.1). Since
   only one Ready is outstanding, a leader whose disk hangs stops sending, and is replaced. It can still transfer its
   leadership (`take_transfer_messages`, A1).
2. Each committed entry is given to the driver once, in order, and not before the Ready that makes it durable.
3. A message from another term is handled only according to the "rules for all servers" (Raft paper, figure 2).
4. A replica votes once per term, and the vote is durable before it is sent. A candidate's own vote is durable before
   it requests others. Pre-vote changes neither term nor vote.
5. A replica grants no vote for one minimum election timeout after the leader's last message, or after a restart
   (leader stickiness, L3). The exception is a forced candidate, which the leader itself chose after giving up its
   lease (L4).
6. A leader counts itself toward a quorum only up to `stable`, which rises when the driver advances a Ready (P1). It
   commits by counting replicas only for entries of its own term (Raft paper §5.4.2).
7. A follower never replaces an entry at or below its commit index.
8. The last configuration in the log is in effect. A leader proposes another only after that one has applied, and
   after committing an entry of its own term (G2). The new configuration either differs by at most one voter
   (dissertation §4.1) or is a joint configuration (§4.3). A joint configuration promotes only learners that have
   caught up (G4), and any leader that finds one completes the change (G3).
9. A leader has no lease until its term's no-op entry commits (L3). After sending TimeoutNow it has none for the rest of
   the term, even if the transfer fails (L4).
10. An acknowledgement extends the lease only if the send time that it echoes lies between the leader's election and
    now. A follower is covered by node heartbeats only while it is quiescent and has a leader (Z2).
11. A replica that has discarded its state (`uninitialized`) keeps its log, and votes according to it. It accepts no
    entries, applies none and does not campaign until a snapshot has restored it (G8).

Each message is validated before it changes any state. A message that no correct peer would send is counted and
ignored.

The driver truncates applied entries from the log, and transfers snapshots when a Ready requests them. Followers do
not forward proposals to the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import Any

from txndb.exceptions import CorruptionError, InternalError
from txndb.primitives.ids import ReplicaId
from txndb.raft import quorum
from txndb.raft.progress import Progress, State
from txndb.raft.support import Cover, NodeSupport
from txndb.raft.types import (
    KIND_CONFIG,
    KIND_NORMAL,
    NEVER_US,
    NO_REPLICA,
    Append,
    AppendResponse,
    Config,
    ConfigRefused,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    LogView,
    Message,
    NotLeader,
    Options,
    PeerStatus,
    PreVote,
    PreVoteResponse,
    ProposalDropped,
    Ready,
    Role,
    Snapshot,
    SnapshotMessage,
    SoftState,
    Status,
    TimeoutNow,
    Vote,
    VoteResponse,
)
from txndb.resources.limits import APPLY_ENTRIES_MAX

MESSAGES_MAX = 4096
"""The maximum number of queued replies. Further ones are dropped, as a network might drop them."""
CAUGHT_UP_ENTRIES = 64
"""A peer that lags by at most this many entries may become a voter (G4) or the leader."""
BULK_ENTRIES_MAX = CAUGHT_UP_ENTRIES // 2
"""The most entries that a leader delays sending to a follower that is not needed for a quorum.

It is below `CAUGHT_UP_ENTRIES`, so that such a follower still counts as caught up.
"""
GATHER_BYTES_MAX = 64 * 1024
"""With more uncommitted bytes than this, a leader stops batching proposals and sends them at once, because large
entries gain more from pipelining.
"""


class Raft:
    """The Raft state machine of one replica."""

    def __init__(
        self,
        options: Options,
        log: LogView,
        hard_state: HardState,
        config: Config,
        applied: int,
        now_us: int,
        randrange: Callable[[int], int],
        *,
        newborn: bool = False,
        uninitialized: bool = False,
        support: NodeSupport | None = None,
    ) -> None:
        """Start a replica as a follower, from its persisted state. A sole voter becomes leader at once.

        `config` is the configuration in force at the index `applied`. Later ones are found in the log.

        A restarted replica refuses votes for one election timeout, because a leader's lease may rely on its earlier
        acknowledgements (L3). A replica that never ran before (`newborn`, or a hard state of term 0) may vote at once.
        """
        self.options = options
        self.apply_entries_max = APPLY_ENTRIES_MAX
        """The most entries to apply at once. The owner lowers it while entries are slow to apply."""
        self.id = options.replica
        self.log = log
        self.uninitialized = uninitialized
        self.handover_payload: Callable[[], bytes] = bytes
        """Returns the data to send to the next leader when this leader starts a transfer by itself, because a
        configuration change removes it. See `payload` in `transfer`.
        """
        self._randrange = randrange
        self._now_us = now_us
        self._init_log(hard_state, applied)
        self._init_configs(config)
        self.vote = hard_state.vote if self.term == hard_state.term else NO_REPLICA
        self._persisted = (hard_state.term, hard_state.vote)
        self.role = Role.FOLLOWER
        self.leader = NO_REPLICA
        self._quiesced = False
        self.quiesced_us = now_us
        """When this replica last quiesced its group as leader."""
        self._quiescence = 0
        """The number of a leader's present quiescence, or 0 while it is awake."""
        self._support = support or NodeSupport()
        self._cover = Cover(self._support, options.group)
        self.failed_elections = 0
        """How many elections this replica has begun since it last had a leader."""
        self._malformed_count = 0
        # Timers are stored as the times at which they expire.
        self._election_timeout_us = 0
        self._election_us = 0
        self._reset_election_timer()
        # A restarted replica may have acknowledged a leader and must honor its lease (L3), unless its term is 0.
        silent = newborn or hard_state.term == 0
        self._sticky_until_us = now_us if silent else now_us + options.election_min_us
        self.heard_us = now_us
        """The time of the last message from a leader."""
        self._votes: dict[ReplicaId, bool] = {}
        self._init_leadership()
        self._init_outputs()
        if self.config.electorate == (self.id,) and len(self._configs) == 1:
            # A sole voter becomes leader at once, but only if its configuration is committed. Otherwise the leader
            # that removed itself may still hold a lease based on this replica's acknowledgements (L3).
            self._campaign()

    def _init_log(self, hard_state: HardState, applied: int) -> None:
        log = self.log
        self.last_index = last = log.last_index()
        self._last_term = log.term(last)
        self.term = max(hard_state.term, self._last_term)
        self.commit = max(hard_state.commit, applied)
        if not log.first_index() - 1 <= applied <= self.commit <= last:
            raise CorruptionError(
                f"replica {self.id}: inconsistent log indexes: expected truncated {log.first_index() - 1} <= applied "
                f"{applied} <= commit {self.commit} <= last {last}"
            )
        self.applied = applied
        self._handed = applied
        self._defers_apply = False
        """Whether this follower keeps its committed entries for a later batch."""
        self._is_apply_paused = False
        self._deferred_bytes = 0
        """The size of the entries that have arrived since some were last handed out."""
        self.stable = last
        self._unstable: list[Entry] = []
        """The entries appended since the last Ready. They are contiguous and end at last_index."""
        self._synced_count = 0
        """How many leading entries of `_unstable` have already been appended to `self.log`."""
        self._persisting_index = 0
        """The last index that the Ready in progress is writing to disk, or 0. It is lowered if those entries are
        overwritten meanwhile.
        """
        self._restoring: Snapshot | None = None
        """A snapshot that was accepted, but that the caller has not installed yet. `self.log` must not be read until it
        has.
        """
        self._restore_handed = False

    def _init_configs(self, config: Config) -> None:
        self._configs: list[tuple[int, Config]] = [(self.applied, config)]
        """The configurations in the log, as (index, config). The first is the latest one known to be committed."""
        lo = self.applied + 1
        while lo <= self.last_index:
            entries = self.log.entries(lo, self.last_index + 1, self.options.append_bytes_max)
            if not entries:
                raise CorruptionError(f"replica {self.id}: entry {lo} is missing from the log")
            self._note_configs(entries)
            lo = entries[-1].index + 1
        self.config = self._configs[-1][1]
        self._prune_configs()

    def _init_leadership(self) -> None:
        """Initialize the leader's state."""
        self._progress: dict[ReplicaId, Progress] = {}
        self._peers: list[Progress] = []
        self._votes_self = False
        """Whether this replica is itself a voter of the configuration in force."""
        self._term_start = 0
        """The index of the no-op entry that this leader appended when it was elected."""
        self._uncommitted_bytes = 0
        self._sends_due = False
        self._heartbeat_due = False
        self._heartbeat_us = NEVER_US
        self._commit_notice_us = NEVER_US
        self._commits_quickly = False
        """Whether the last commit's round trip was shorter than `gather_us`. Only then are proposals held back for
        batching.
        """
        self._replicated_us = 0
        """When the leader last had something to send. After a pause, a round would collect nothing."""
        self._urgent_index = 0
        """All peers must get and apply the entries up to this index without delay."""
        self._bulk_index = 0
        """The last log index at the time when entries were last sent to all followers, including those not needed for a
        quorum.

        A follower that has been sent less than this is catching up, so entries for it are never delayed.
        """
        self.bulk_due_us = NEVER_US
        """When the delayed entries must be sent to the followers that the last commit did not need, or NEVER_US if
        there are none.

        The caller must tick at that time: if a faster follower has failed, commits wait for these entries.
        """
        self._transfer_to = NO_REPLICA
        self._transfer_payload: Callable[[], bytes] = bytes
        self._transfer_us = NEVER_US
        self._lease_lost = False
        """Whether this leader has sent TimeoutNow to transfer leadership, which ends its lease for the rest of the term
        (L4).
        """
        self._lease_floor_us = self._now_us
        """Acknowledgements of messages sent before this time do not count for the lease."""
        self._lease_us: int | None = None
        """The cached result of `_quorum_sent_us`, from which the lease is counted, or None if it must be recomputed."""

    def _init_outputs(self) -> None:
        """Initialize the outputs for the next Ready, other than the log."""
        self._messages: list[Message] = []
        self._snapshots_wanted: list[ReplicaId] = []
        self._ack: tuple[ReplicaId, int, int] | None = None
        """The newest append acknowledgement to send, as (leader, index, sent_us). It subsumes earlier ones."""
        self._heartbeat_ack: tuple[ReplicaId, int] | None = None
        """The newest heartbeat to answer: (leader, sent_us)."""
        self._covered_ack = (0, 0)
        """The quiescence and the epoch to name in that answer."""
        self._soft = (self.term, self.role, self.leader)
        self._ready_number = 0
        self._outstanding = False
        self._applies_later = False
        """Whether the Ready in progress has entries to apply or a role change. If so, `take_committed` returns nothing,
        to keep them in order.
        """

    # -- messages and time -------------------------------------------------------------------------------------------

    def step(self, message: Message, now_us: int) -> None:
        """Process one message from a peer."""
        if now_us > self._now_us:
            self._now_us = now_us
        if message.to != self.id or message.sender in (self.id, NO_REPLICA):
            self._malformed()
            return
        if message.term == self.term or self._admit(message):
            handler = _HANDLERS.get(type(message))
            if handler is None:
                self._malformed()
            else:
                handler(self, message)

    def _admit(self, message: Message) -> bool:
        """Handle a message whose term differs from this replica's, and return whether to go on processing it."""
        kind = type(message)
        if message.term < self.term:
            if kind is Append or kind is Heartbeat or kind is SnapshotMessage:
                # Tell a stale leader that its term is over.
                self._send(HeartbeatResponse(message.sender, self.id, self.term, -1, 0))
            elif kind is Vote:
                self._send(VoteResponse(message.sender, self.id, self.term, False))
            return kind is PreVote
        if kind is PreVote:
            return True
        if isinstance(message, PreVoteResponse) and message.granted:
            return True
        if isinstance(message, Vote):
            if not message.forced and self._is_leader_sticky():
                return False  # the term is ignored too (dissertation §4.2.3)
        leads = kind is Append or kind is Heartbeat or kind is SnapshotMessage or kind is TimeoutNow
        self._become_follower(message.term, message.sender if leads else NO_REPLICA)
        return True

    def _send(self, message: Message) -> None:
        if len(self._messages) < MESSAGES_MAX:
            self._messages.append(message)

    def _malformed(self) -> None:
        """Count and ignore a message that no correct peer would send. This never asserts."""
        self._malformed_count += 1

    def tick(self, now_us: int) -> None:
        """Run the timers that are due. This must be called at `deadline_us`, and is harmless at any other time."""
        self._advance_now(now_us)
        now_us = self._now_us
        if self._quiesced:
            return
        if self.role is not Role.LEADER:
            if now_us >= self._election_us:
                self._campaign()
            return
        self.send_withheld(now_us)
        if now_us >= self._commit_notice_us:
            self._heartbeat_due = True
            self._commit_notice_us = NEVER_US
        if self._peers and self.options.deferred_bytes_max:
            self._postpone_heartbeat()
        if now_us >= self._heartbeat_us:
            self._heartbeat_us = now_us + self.options.heartbeat_us
            self._heartbeat_due = True
            if not self._has_active_quorum(self.options.election_max_us):
                self._become_follower(self.term, NO_REPLICA)  # check-quorum, dissertation §6.2
                return
        if now_us >= self._transfer_us:
            self._end_transfer()
        self._maybe_leave_joint()

    def _postpone_heartbeat(self) -> None:
        """Count the heartbeat's interval from the latest message that every peer has acknowledged."""
        if all(peer.state is State.REPLICATE for peer in self._peers):
            acked_us = min([peer.acked_us for peer in self._peers])
            self._heartbeat_us = max(self._heartbeat_us, acked_us + self.options.heartbeat_us)

    @property
    def deadline_us(self) -> int:
        """The next instant at which `tick` has something to do; NEVER_US when it has none."""
        if self._quiesced:
            return NEVER_US
        if self.role is not Role.LEADER:
            return self._election_us if self._may_campaign() else NEVER_US
        if not self._peers:
            return NEVER_US
        return min(self._heartbeat_us, self._commit_notice_us, self._transfer_us, self.bulk_due_us)

    def send_withheld(self, now_us: int) -> None:
        """Send delayed entries to the followers that are not needed for a quorum, if they are due. Unlike `tick`,
        this does not check election or quorum timeouts.
        """
        self._advance_now(now_us)
        if now_us >= self.bulk_due_us:
            self._release_withheld()

    def _release_withheld(self) -> None:
        self._bulk_index = self.last_index
        self.bulk_due_us = NEVER_US
        self._sends_due = True

    def hurry(self) -> None:
        """On the leader, make all peers get the whole log now, and apply it as soon as it is committed (B9)."""
        if self.role is Role.LEADER and self._urgent_index < self.last_index and not self._quiesced:
            self._urgent_index = self.last_index
            self._release_withheld()

    def silent(self, now_us: int) -> list[ReplicaId]:
        """Return the replicas whose silence may soon cause an election or make this leader step down.

        A follower returns its leader, if it has not heard from it for half the minimum election timeout. A leader that
        has not heard from a quorum for that long returns the silent peers.
        """
        self._advance_now(now_us)
        if self._quiesced:
            return []
        since_us = self._now_us - self.options.election_min_us // 2
        if self.role is Role.LEADER:
            if self._has_active_quorum(self.options.election_min_us // 2):
                return []
            return [peer.replica for peer in self._peers if peer.active_us <= since_us]
        return [self.leader] if self.leader != NO_REPLICA and self.heard_us <= since_us else []

    def leaderless_us(self, now_us: int) -> int:
        """Return how long this replica has not heard from a leader, or 0 if it is quiesced and has not missed one."""
        is_content = self.role is Role.LEADER or (self._quiesced and not self.failed_elections)
        return 0 if is_content else now_us - self.heard_us

    def excuse(self, replica: ReplicaId, now_us: int, reachable_us: int, patience_us: int = 0) -> None:
        """Postpone the election or step-down that `replica`'s silence would cause, if its node is busy rather than
        down.

        `reachable_us` is how long that node has been reachable. It counts as busy if that is longer than the silence,
        up to a limit of about `busy_us_max`, or `patience_us` if that is longer. This only ever delays an election, so
        safety does not depend on it.
        """
        self._advance_now(now_us)
        now_us = self._now_us
        options = self.options
        patience_us = max(patience_us, options.busy_us_max)
        peer = self._progress.get(replica) if self.role is Role.LEADER else None
        if peer is not None:
            if now_us - peer.heard_us < min(reachable_us, patience_us):
                peer.active_us = now_us
        elif replica == self.leader:
            spread_us = self._election_timeout_us - options.election_min_us  # stagger the followers
            if now_us - self.heard_us < min(reachable_us, patience_us + spread_us):
                self._election_us = max(self._election_us, now_us + options.heartbeat_us)

    def _advance_now(self, now_us: int) -> None:
        """Update the stored time to `now_us`, unless that would move it backward."""
        if now_us > self._now_us:
            self._now_us = now_us

    # -- elections: the candidate ------------------------------------------------------------------------------------

    def campaign(self, now_us: int) -> None:
        """Stand for election now instead of at the timeout, with pre-vote."""
        self._advance_now(now_us)
        if self.role is not Role.LEADER:
            self._campaign()

    def _campaign(self) -> None:
        """Start a pre-vote."""
        self._end_quiescence()
        self._reset_election_timer()
        self._defers_apply = False
        if not self._may_campaign():
            return
        if self.config.electorate == (self.id,):
            self._elect(forced=False)
            return
        self.failed_elections += 1
        self.role = Role.PRE_CANDIDATE
        self.leader = NO_REPLICA
        self._votes = {self.id: True}
        for voter in self.config.electorate:
            if voter != self.id:
                self._send(PreVote(voter, self.id, self.term + 1, self.last_index, self._last_term))

    def _may_campaign(self) -> bool:
        """Return whether this replica may stand for election.

        It must have its state, and be a voter. A voter that an uncommitted configuration removes may still stand,
        because it could be the only replica with the latest entries. Its own vote does not count then (dissertation
        §4.2.2, figure 4.6).
        """
        if self._restoring is not None or self.uninitialized:
            return False
        return any(self.id in config.electorate for _, config in self._configs)

    def _elect(self, forced: bool) -> None:
        """Begin a term and ask for votes in it."""
        if self.role is Role.LEADER:
            self._resign()
        self._end_quiescence()
        self._defers_apply = False
        self.term += 1
        self.vote = self.id
        self._ack = None
        self._heartbeat_ack = None
        self.role = Role.CANDIDATE
        self.leader = NO_REPLICA
        self._reset_election_timer()
        self._votes = {self.id: True}
        if self.config.electorate == (self.id,):
            self._become_leader()
            return
        for voter in self.config.electorate:
            if voter != self.id:
                self._send(Vote(voter, self.id, self.term, self.last_index, self._last_term, forced))

    def _on_pre_vote_response(self, message: PreVoteResponse) -> None:
        if self.role is not Role.PRE_CANDIDATE:
            return
        if message.term != (self.term + 1 if message.granted else self.term):
            return
        if message.sender in self.config.electorate:
            self._votes[message.sender] = message.granted
        outcome = self._count_votes()
        if outcome is True:
            self._elect(forced=False)
        elif outcome is False:
            self._become_follower(self.term, NO_REPLICA)

    def _on_vote_response(self, message: VoteResponse) -> None:
        if self.role is not Role.CANDIDATE:
            return
        if message.sender in self.config.electorate:
            self._votes[message.sender] = message.granted
        outcome = self._count_votes()
        if outcome is True:
            self._become_leader()
        elif outcome is False:
            self._become_follower(self.term, NO_REPLICA)

    def _count_votes(self) -> bool | None:
        """Return True if a majority granted, False if no majority is possible, and None if undecided."""
        if quorum.holds(self.config, lambda voter: self._votes.get(voter, False)):
            return True
        if not quorum.holds(self.config, lambda voter: self._votes.get(voter, True)):
            return False
        return None

    def _on_timeout_now(self, message: TimeoutNow) -> None:
        if self.role is Role.LEADER or not self._may_campaign():
            return
        if self.leader not in (NO_REPLICA, message.sender):
            self._malformed()
            return
        self._elect(forced=True)

    def _reset_election_timer(self) -> None:
        options = self.options
        spread = options.election_max_us - options.election_min_us
        self._election_timeout_us = options.election_min_us + (self._randrange(spread) if spread > 0 else 0)
        # The election that is under way has not failed yet.
        failures = self.failed_elections - (self.role is Role.CANDIDATE)
        doublings = max(0, min(failures, options.doublings_max))
        self._election_us = self._now_us + (self._election_timeout_us << doublings)

    def retry_election(self, now_us: int) -> None:
        """Take back the doublings of the election timeout, because a voter has become reachable."""
        self._advance_now(now_us)
        if self.failed_elections > 1:
            self.failed_elections = 1
            self._election_us = min(self._election_us, self._now_us + self._election_timeout_us)

    # -- elections: the voter ----------------------------------------------------------------------------------------

    def _on_pre_vote(self, message: PreVote) -> None:
        if self._quiesced and (self.leader != NO_REPLICA or self._is_leader_sticky()):
            # While quiesced, silence says nothing about the leader. Wake up, listen for it, and answer the retry.
            self._wake()
            return
        if message.term > self.term:
            if self._is_leader_sticky():
                return
            if self._is_up_to_date(message):
                self._send(PreVoteResponse(message.sender, self.id, message.term, True))
                if self.role is Role.PRE_CANDIDATE and message.sender < self.id:
                    # Both would win their pre-votes, and then split the real vote.
                    self._become_follower(self.term, NO_REPLICA)
                return
            if self.options.bulk_us and self.role is Role.FOLLOWER:
                self._campaign()  # a spare peer has timed out first and cannot win, so do not wait for a second timeout
        self._send(PreVoteResponse(message.sender, self.id, self.term, False))

    def _on_vote(self, message: Vote) -> None:
        """Grant or refuse a vote request of the current term. `_admit` has already handled requests of other terms."""
        if self._is_leader_sticky() and not message.forced:
            return
        free = self.vote == message.sender or (self.vote == NO_REPLICA and self.leader == NO_REPLICA)
        granted = free and self._is_up_to_date(message)
        if granted:
            self.vote = message.sender
            self._reset_election_timer()
        self._send(VoteResponse(message.sender, self.id, self.term, granted))

    def _is_leader_sticky(self) -> bool:
        """Return whether to ignore vote requests for now, because the current leader was recently active.

        A vote could break that leader's lease (L3), or depose a leader that a majority still follows.
        """
        if self.role is Role.LEADER:
            return self._has_active_quorum(self.options.election_min_us)
        self._hear_node_heartbeats()
        return self._now_us < self._sticky_until_us

    def _hear_node_heartbeats(self) -> None:
        """Count the last node heartbeat that has covered this follower as a message from its leader (Z2)."""
        heard_us = self._cover.heard_us
        if heard_us > self.heard_us:
            self.heard_us = heard_us
            self._sticky_until_us = max(self._sticky_until_us, heard_us + self.options.election_min_us)

    def _is_up_to_date(self, message: PreVote | Vote) -> bool:
        """Whether the candidate's log ends in a later term, or in the same and is not shorter (Raft paper §5.4.1)."""
        return (message.last_term, message.last_index) >= (self._last_term, self.last_index)

    # -- roles -------------------------------------------------------------------------------------------------------

    def _become_leader(self) -> None:
        now_us = self._now_us
        self.role = Role.LEADER
        self.leader = self.id
        self.failed_elections = 0
        self._progress = {}
        self._adapt_peers()
        self._term_start = self.last_index + 1
        self._lease_lost = False
        self._lease_floor_us = now_us
        self._heartbeat_us = now_us + self.options.heartbeat_us
        self._uncommitted_bytes = 0
        self._append_own(KIND_NORMAL, b"")

    def _become_follower(self, term: int, leader: ReplicaId) -> None:
        """Follow `leader` (0 if unknown) in `term`, which is never below the current term."""
        self._end_quiescence()
        if leader != NO_REPLICA:
            self.failed_elections = 0
        if term > self.term:
            self.term = term
            self.vote = NO_REPLICA
            self._ack = None
            self._heartbeat_ack = None
        if self.role is Role.LEADER:
            self._resign()
        self.role = Role.FOLLOWER
        self.leader = leader
        self._reset_election_timer()

    def _resign(self) -> None:
        """Discard the state that only a leader keeps, such as its peers' progress and its lease."""
        self._progress = {}
        self._peers = []
        self._sends_due = False
        self._heartbeat_due = False
        self._heartbeat_us = NEVER_US
        self._commit_notice_us = self.bulk_due_us = NEVER_US
        self._commits_quickly = False
        self._urgent_index = self._bulk_index = 0
        self._transfer_to = NO_REPLICA
        self._transfer_payload = bytes
        self._transfer_us = NEVER_US
        self._lease_us = None
        self._uncommitted_bytes = 0
        self._snapshots_wanted = []

    # -- the leader: proposals ---------------------------------------------------------------------------------------

    def propose(self, data: bytes, now_us: int) -> int:
        """Append one entry to the leader's log and return its index. A later leader may still overwrite it."""
        if now_us > self._now_us:
            self._now_us = now_us
        self._must_accept_proposals()
        size = self._uncommitted_bytes + len(data)
        if size > self.options.uncommitted_bytes_max and self._uncommitted_bytes:
            raise ProposalDropped("too many bytes of proposals are waiting to be committed")
        self._uncommitted_bytes = size
        index = self.last_index + 1
        self._unstable.append(Entry(index, self.term, KIND_NORMAL, data))
        self.last_index = index
        self._last_term = self.term
        return index

    def _must_accept_proposals(self) -> None:
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader)
        if self._transfer_to:
            raise ProposalDropped("leadership is being transferred")
        if self._quiesced:
            self._wake()

    def _append_own(self, kind: int, data: bytes) -> int:
        index = self.last_index + 1
        self._extend((Entry(index, self.term, kind, data),))
        self._urgent_index = index
        self._release_withheld()
        return index

    # -- the leader: outgoing messages ------------------------------------------------------------------------------

    def _emit_leader_messages(self) -> None:
        """Queue the leader's pending appends and heartbeats. `ready()` calls this after storing all buffered entries in
        the log.
        """
        if self._sends_due or self._unstable:
            self._replicate()
        if self._heartbeat_due:
            self._emit_heartbeats()

    def _replicate(self) -> None:
        last = self.last_index
        bulk_us = self.options.bulk_us
        is_round = self._now_us >= self.bulk_due_us or last > self._bulk_index + BULK_ENTRIES_MAX
        was_idle = self._now_us - self._replicated_us >= 2 * bulk_us
        if is_round or was_idle or self._transfer_to:
            self._release_withheld()
        self._replicated_us = self._now_us
        self._sends_due = False
        told = True
        for peer in self._peers:
            if peer.is_spare and self._bulk_index < peer.next <= last and peer.state is State.REPLICATE:
                # All leaders on a node choose the same time, and so share a frame and the follower's sync.
                self.bulk_due_us = self._now_us + bulk_us - self._now_us % bulk_us
            else:
                told = self._emit_appends(peer) and told
            if peer.told_commit < self._urgent_index and self._can_apply_more(peer):
                self._emit_heartbeat(peer)
        if told:  # the appends carried the commit index to every peer, or will
            self._commit_notice_us = NEVER_US

    def _can_apply_more(self, peer: Progress) -> bool:
        """Return whether a heartbeat would make a peer apply entries that it may have deferred."""
        return bool(self.options.deferred_bytes_max) and peer.told_commit < min(peer.match, self.commit)

    def _emit_appends(self, peer: Progress) -> bool:
        """Send the entries that the peer lacks, as far as the limit on appends in flight allows.

        Return False if the peer is up to date, because then no append tells it the commit index. A peer that is held
        back by the limit learns that index when sending resumes.
        """
        appends_max = self.options.inflight_appends_max
        bytes_max = self.options.inflight_bytes_max
        if peer.next > self.last_index and peer.state is State.REPLICATE:
            return False
        while peer.may_send(appends_max, bytes_max) and self._emit_append(peer):
            if peer.next > self.last_index:
                break
        return True

    def _emit_append(self, peer: Progress) -> bool:
        first = peer.next
        prev = first - 1
        if prev < self.log.first_index() - 1:
            self._want_snapshot(peer)
            return False
        prev_term = self.term if prev >= self._term_start else self._term_at(prev)
        entries = self._entries_from(first)
        now_us = self._now_us
        self._messages.append(
            Append(peer.replica, self.id, self.term, prev, prev_term, entries, self.commit, now_us)
        )
        if peer.state is State.REPLICATE:
            peer.sent(entries[-1].index, now_us, sum([len(entry.data) for entry in entries]))
        else:
            peer.probe_sent = True
        return True

    def _entries_from(self, first: int) -> list[Entry]:
        """Return the entries to send from index `first` on. Buffered entries are reused, not read from the log."""
        if first > self.last_index:
            return []
        options = self.options
        unstable = self._unstable
        if unstable and unstable[0].index == first:
            if self._uncommitted_bytes <= options.append_bytes_max:
                return unstable
        return list(self.log.entries(first, self.last_index + 1, options.append_bytes_max))

    def _emit_heartbeats(self, quiesce: bool = False) -> None:
        self._heartbeat_due = False
        self._commit_notice_us = NEVER_US
        for peer in self._peers:
            self._emit_heartbeat(peer, quiesce)

    def _emit_heartbeat(self, peer: Progress, quiesce: bool = False) -> None:
        peer.told_commit = min(peer.match, self.commit)
        quiescence = self._quiescence if quiesce else 0
        self._messages.append(
            Heartbeat(peer.replica, self.id, self.term, peer.told_commit, self._now_us, quiescence, quiesce)
        )

    # -- the leader: replies and the commit index  -------------------------------------------------------------------

    def _on_append_response(self, message: AppendResponse) -> None:
        if self.role is not Role.LEADER:
            return
        peer = self._progress.get(message.sender)
        if peer is None:
            return
        index = message.index
        if index > self.last_index:
            self._malformed()
            return
        self._note_ack(peer, message.sent_us)
        if message.rejected:
            self._on_rejection(peer, message)
            return
        if peer.state is State.SNAPSHOT:
            if index + 1 < self.log.first_index():
                return
            peer.probe(index + 1)
        if peer.accepted(index):
            if index > self.commit:
                self._commits_quickly = self._now_us - message.sent_us < self.options.gather_us
                self._maybe_commit()
                if self.role is not Role.LEADER:
                    return
            if self._transfer_to == peer.replica:
                self._maybe_hand_over(peer)
        if peer.next <= self.last_index or (
            peer.told_commit < self._urgent_index and self._can_apply_more(peer)
        ):
            self._sends_due = True

    def _on_rejection(self, peer: Progress, message: AppendResponse) -> None:
        rejected = message.index
        if peer.state is State.SNAPSHOT or rejected <= peer.match:
            return  # a stale reply to an older append
        if peer.state is State.PROBE and rejected != peer.next - 1:
            return
        # Skip whole terms: find the leader's last entry whose term is at most the hinted term (Raft paper §5.3).
        candidate = self._find_match(min(message.hint_index, rejected - 1), message.hint_term)
        peer.probe(candidate + 1)
        self._sends_due = True

    def _on_heartbeat_response(self, message: HeartbeatResponse) -> None:
        if self.role is not Role.LEADER:
            return
        peer = self._progress.get(message.sender)
        if peer is None:
            return
        self._note_ack(peer, message.sent_us)
        if message.quiescence and message.quiescence == self._quiescence:
            peer.quiescence = message.quiescence
            peer.epoch = message.epoch
        if message.uninitialized:
            self.unquiesce(self._now_us)
            if peer.state is not State.SNAPSHOT:
                self._want_snapshot(peer)
        elif peer.state is State.SNAPSHOT:
            self._probe_log_start(peer)
        elif peer.state is State.PROBE:
            peer.probe_sent = False
            self._sends_due = True
        elif peer.state is State.REPLICATE:
            # An unanswered append that was sent before this heartbeat is presumed lost. Resending it is harmless.
            if peer.inflight and peer.inflight[0][1] < message.sent_us:
                peer.probe(peer.match + 1)
            if peer.next <= self.last_index:
                self._sends_due = True

    def _maybe_commit(self) -> None:
        """Advance the commit index to the highest index that is durable on a majority."""
        index = quorum.reached(self.config, self._durable_indexes())
        if index <= self.commit or not self._may_commit(index):
            return
        self.commit = index
        for peer in self._peers:
            peer.is_spare = peer.match < index
            if peer.told_commit < self._urgent_index and self._can_apply_more(peer):
                self._sends_due = True
        notice_us = self._now_us + self.options.commit_notice_us
        if notice_us < self._commit_notice_us:
            self._commit_notice_us = notice_us
        if len(self._configs) > 1:
            self._prune_configs()
            if not self._votes_self and self._configs[0][0] <= index and len(self._configs) == 1:
                self._emit_heartbeats()
                self._become_follower(
                    self.term, NO_REPLICA
                )  # the leader removed itself (dissertation §4.2.2)

    def _durable_indexes(self) -> dict[ReplicaId, int]:
        """Return each member's highest durable index that matches the leader's log."""
        values = {peer.replica: peer.match for peer in self._peers}
        values[self.id] = self.stable
        return values

    def _may_commit(self, index: int) -> bool:
        """Return whether `index` is from this term. Older entries commit only along with such an entry (Raft paper
        §5.4.2).
        """
        return index >= self._term_start

    # -- the leader: its lease ---------------------------------------------------------------------------------------

    @property
    def lease_until_us(self) -> int:
        """The time, on this leader's clock, until which it may serve reads without a quorum round. 0 means no lease."""
        if self.role is not Role.LEADER or self.commit < self._term_start:
            return 0
        if self._lease_lost:
            return 0  # the transfer's target may become leader at any moment (L4)
        sent_us = self._lease_us
        if sent_us is None:
            sent_us = self._lease_us = self._quorum_sent_us()
        if sent_us < 0:
            return 0
        if sent_us == NEVER_US:  # the only voter
            sent_us = self._now_us
        options = self.options
        return sent_us + options.election_min_us * (100 - options.lease_drift_percent) // 100

    def _quorum_sent_us(self) -> int:
        """Return the leader's latest send time that a majority of the voters has acknowledged, or -1."""
        values = {peer.replica: peer.acked_us for peer in self._peers}
        values[self.id] = NEVER_US
        return quorum.reached(self.config, values)

    def _note_ack(self, peer: Progress, sent_us: int) -> None:
        """Record a peer's acknowledgement of a message sent at `sent_us`."""
        now_us = self._now_us
        peer.active_us = peer.heard_us = now_us
        if peer.acked_us < sent_us <= now_us and sent_us >= self._lease_floor_us:
            peer.acked_us = sent_us
            self._lease_us = None

    def renew_lease(self, now_us: int) -> bool:
        """Extend a quiescent leader's lease by the replies to node heartbeats, and ask for further heartbeats (Z2).

        Return whether a quorum is covered, as far as is known. If not, only waking the group can give it a lease.
        """
        self._advance_now(now_us)
        self._count_node_replies()
        group = self.options.group
        covered = {self.id}
        for peer in self._covered_peers():
            support = self._support.support_of(peer.replica)
            if support.want(self._now_us) and support.may_cover(group, peer.quiescence, peer.epoch):
                covered.add(peer.replica)
        return quorum.holds(self.config, covered.__contains__)

    def _covered_peers(self) -> list[Progress]:
        return [peer for peer in self._peers if self._quiescence and peer.quiescence == self._quiescence]

    def _count_node_replies(self) -> None:
        """Count the last reply of each covered peer's node as that peer's acknowledgement."""
        for peer in self._covered_peers():
            support = self._support.support_of(peer.replica)
            if support.acked_us > peer.acked_us and support.covers(
                self.options.group, peer.quiescence, peer.epoch
            ):
                peer.acked_us = support.acked_us
                self._lease_us = None

    def _has_active_quorum(self, window_us: int) -> bool:
        """Return whether a majority of the voters has shown signs of life in the last `window_us`."""
        values = {peer.replica: peer.active_us for peer in self._peers}
        values[self.id] = NEVER_US
        return quorum.reached(self.config, values) > self._now_us - window_us

    # -- the leader: handing over ------------------------------------------------------------------------------------

    def transfer(self, target: ReplicaId, now_us: int, payload: Callable[[], bytes] = bytes) -> None:
        """Transfer leadership: refuse further proposals, and send TimeoutNow as soon as `target` holds the whole log.

        Sending TimeoutNow gives up the lease (L4). `payload` is called at that moment, and its result, such as the
        range's lock table, travels to `target` in that message.
        """
        self._advance_now(now_us)
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader)
        if target == self.id:
            return
        peer = self._progress.get(target)
        if peer is None or target not in self.config.voters:
            raise ConfigRefused(f"replica {target} is not a voter")
        if self._transfer_to:
            raise ProposalDropped("another leadership transfer is in progress")
        if self._quiesced:
            self._wake()
        self._transfer_to = target
        self._transfer_payload = payload
        self._transfer_us = self._now_us + self.options.election_max_us
        self._sends_due = True
        self._maybe_hand_over(peer)

    @property
    def is_transferring(self) -> bool:
        """Whether this leader has begun to transfer its leadership."""
        return self._transfer_to != NO_REPLICA

    def may_succeed(self, replica: ReplicaId) -> bool:
        """Return whether a peer had about all committed entries when it last answered, however long ago that was.

        Unlike `has_caught_up`, this also works for a leader that has not been able to send for a while.
        """
        peer = self._progress.get(replica)
        return (
            peer is not None
            and peer.state is State.REPLICATE
            and self.commit - peer.match <= CAUGHT_UP_ENTRIES
        )

    def take_transfer_messages(self) -> list[Message]:
        """Return the messages that advance a transfer, for a driver that cannot take the next Ready yet (A1).

        They need no sync, because a leader's term and vote are durable (B5). They include no new heartbeats, so the
        followers still elect another leader if the transfer fails.
        """
        peer = self._progress.get(self._transfer_to)
        if peer is None:
            return []
        self._sync_log()
        self._emit_appends(peer)
        messages = self._messages
        self._messages = []
        return messages

    def _maybe_hand_over(self, peer: Progress) -> None:
        if peer.match == self.last_index and not self._lease_lost:
            self._lease_lost = True  # give up the lease before serving anything else (L4)
            self._messages.append(TimeoutNow(peer.replica, self.id, self.term, self._transfer_payload()))

    def _end_transfer(self) -> None:
        """End a timed-out transfer. If TimeoutNow was sent, the lease is gone (L4), so start a new term."""
        self._transfer_to = NO_REPLICA
        self._transfer_us = NEVER_US
        if self._lease_lost and self._may_campaign():
            self._elect(forced=True)

    # -- the follower ------------------------------------------------------------------------------------------------

    def _follow(self, leader: ReplicaId) -> bool:
        """Record a message from the current leader. This restarts the election timer, and the period in which this
        replica refuses votes to protect the leader's lease (L3).
        """
        if self.role is not Role.FOLLOWER or self.leader != leader:
            if self.role is Role.LEADER or self.leader not in (NO_REPLICA, leader):
                self._malformed()  # two leaders in one term
                return False
            self._become_follower(self.term, leader)
        now_us = self._now_us
        if self._quiesced:
            self._end_quiescence()
        self.heard_us = now_us
        self._sticky_until_us = now_us + self.options.election_min_us
        self._election_us = now_us + self._election_timeout_us
        return True

    def _on_append(self, message: Append) -> None:
        if not self._follow(message.sender) or self._restoring is not None:
            return
        if self.uninitialized:
            self._heartbeat_ack = (message.sender, message.sent_us)
            return
        prev = message.prev_index
        prev_term = message.prev_term
        entries = message.entries
        if not _is_well_formed(prev, prev_term, entries, message.term):
            self._malformed()
            return
        end = prev + len(entries)
        if prev == self.last_index and prev_term == self._last_term:
            if entries:
                self._extend(entries)
        elif prev < self.commit:
            # All logs agree up to the commit index, so continue from there.
            if end > self.commit:
                self._merge(entries[self.commit - prev :])
            else:
                end = self.commit
        elif not self._holds(prev, prev_term):
            self._reject(message)
            return
        elif entries:
            self._merge(entries)
        commit = message.commit if message.commit < end else end
        if commit > self.commit:
            self._defers_apply = (
                (self._defers_apply or self._handed == self.commit)
                and commit - self._handed < self.apply_entries_max // 2
                and self._deferred_bytes < self.options.deferred_bytes_max
            )
            self.commit = commit
            if len(self._configs) > 1:
                self._prune_configs()
        ack = self._ack
        if ack is None or ack[1] < end:
            self._ack = (
                message.sender,
                end,
                message.sent_us if ack is None else max(ack[2], message.sent_us),
            )
        else:
            self._ack = (message.sender, ack[1], max(ack[2], message.sent_us))

    def _holds(self, index: int, term: int) -> bool:
        """Return whether the log has an entry with this index and term (the consistency check of Raft paper §5.3)."""
        return index <= self.last_index and self._term_at(index) == term

    def _merge(self, entries: Sequence[Entry]) -> None:
        """Add a leader's entries to the log, skipping those that it already has and overwriting it from the first
        conflict.

        These are steps 3 and 4 of AppendEntries in figure 2 of the Raft paper.
        """
        for position, entry in enumerate(entries):
            if entry.index > self.last_index:
                self._extend(entries[position:])
                return
            if self._term_at(entry.index) != entry.term:
                self._truncate(entry.index)
                self._extend(entries[position:])
                self._sync_log()
                return

    def _reject(self, message: Append) -> None:
        hint = self._find_match(message.prev_index, message.prev_term)
        hint_term = self._term_at(hint)
        self._send(
            AppendResponse(
                message.sender, self.id, self.term, message.prev_index, message.sent_us, True, hint, hint_term
            )
        )

    def _on_heartbeat(self, message: Heartbeat) -> None:
        if not self._follow(message.sender):
            return
        self._defers_apply = False
        if message.commit > self.commit and self._restoring is None:
            # The leader sends a commit index that this replica has acknowledged, so a shorter log has lost entries.
            if message.commit > self.last_index:
                self._malformed()
            else:
                self.commit = message.commit
                if len(self._configs) > 1:
                    self._prune_configs()
        if (
            message.quiesce
            and 0 < self.last_index == self.commit == message.commit
            and not self.uninitialized
        ):
            self._quiesced = True
            if message.quiescence and (epoch := self._cover.begin(message.sender, message.quiescence)):
                self._covered_ack = (message.quiescence, epoch)
        ack = self._heartbeat_ack
        self._heartbeat_ack = (
            message.sender,
            message.sent_us if ack is None else max(ack[1], message.sent_us),
        )

    def _emit_acks(self) -> None:
        if self._ack is not None:
            leader, index, sent_us = self._ack
            self._ack = None
            self._messages.append(AppendResponse(leader, self.id, self.term, index, sent_us))
        if self._heartbeat_ack is not None:
            leader, sent_us = self._heartbeat_ack
            self._heartbeat_ack = None
            quiescence, epoch = self._covered_ack
            self._messages.append(
                HeartbeatResponse(leader, self.id, self.term, sent_us, quiescence, self.uninitialized, epoch)
            )

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def _want_snapshot(self, peer: Progress) -> None:
        peer.await_snapshot()
        self._snapshots_wanted.append(peer.replica)

    def _probe_log_start(self, peer: Progress) -> None:
        """Send an empty append at the start of the log, to test whether a peer that waits for a snapshot still needs
        one.

        The snapshot may be queued for a long time. The peer can follow the log without it if it has meanwhile applied
        the split that creates its range, or if it got a snapshot and only the report of that was lost.
        """
        prev = self.log.first_index() - 1
        self._messages.append(
            Append(peer.replica, self.id, self.term, prev, self._term_at(prev), [], self.commit, self._now_us)
        )

    @property
    def is_restoring(self) -> bool:
        """Whether a snapshot was accepted, and is not installed yet."""
        return self._restoring is not None

    def discard_state(self) -> None:
        """Record that the caller has discarded this replica's applied data. It then needs a snapshot to take part again
        (invariant 11).
        """
        self.uninitialized = True
        self._become_follower(self.term, self.leader if self.role is Role.FOLLOWER else NO_REPLICA)

    def needs(self, message: SnapshotMessage) -> bool:
        """Return whether this replica would install the snapshot if its data arrived now."""
        if message.term < self.term or self._restoring is not None:
            return False
        if self.uninitialized:
            return message.index >= self.log.first_index() - 1
        return message.index > self.commit and not self._holds(message.index, message.index_term)

    def awaits_snapshot(self, replica: ReplicaId) -> bool:
        """Return whether this replica is the leader, and is waiting for a snapshot to be sent to `replica`."""
        peer = self._progress.get(replica)
        return peer is not None and peer.state is State.SNAPSHOT

    def report_snapshot(self, replica: ReplicaId, ok: bool, index: int) -> None:
        """Record that a snapshot requested in `snapshots_wanted` was installed up to `index`, or that it failed."""
        peer = self._progress.get(replica) if self.role is Role.LEADER else None
        if peer is None or peer.state is not State.SNAPSHOT:
            return
        if ok:
            peer.probe(min(index, self.last_index) + 1)
            self._sends_due = True
        else:
            peer.probe(peer.match + 1)
            peer.probe_sent = True  # ask again only when it answers a heartbeat

    def _on_snapshot(self, message: SnapshotMessage) -> None:
        if not self._follow(message.sender) or self._restoring is not None:
            return
        index = message.index
        if not message.config.is_well_formed() or message.index_term > message.term:
            self._malformed()
            return
        if self.uninitialized:
            if not self.needs(message):
                return
            self.uninitialized = False
            if self._holds(index, message.index_term):
                self._restore_within_log(message)
                return
        elif index <= self.commit:
            self._ack = (message.sender, self.commit, -1)
            return
        if index <= self.last_index and self._term_at(index) == message.index_term:
            self.commit = index  # the log holds the snapshot's last entry, so its suffix stays (P4)
            self._prune_configs()
            self._ack = (message.sender, index, -1)
            return
        self._restoring = Snapshot(index, message.index_term, message.config)
        self._restore_handed = False
        self._unstable = []
        self._synced_count = 0
        self._persisting_index = 0
        self._configs = [(index, message.config)]
        self._on_config_changed()
        self.last_index = self.commit = self.stable = self._handed = self.applied = index
        self._last_term = message.index_term
        self._ack = (message.sender, index, -1)

    def _restore_within_log(self, message: SnapshotMessage) -> None:
        """Accept a snapshot whose last entry is already in the log, for a replica that has discarded its applied data.

        The later log entries are kept, because this replica may have acknowledged them (P4).
        """
        self._sync_log()
        self._handed = self.applied = message.index
        self.commit = max(self.commit, message.index)
        self._init_configs(message.config)
        self._restoring = Snapshot(message.index, message.index_term, message.config, keeps_log=True)
        self._restore_handed = False
        self._ack = (message.sender, message.index, -1)

    # -- quiescence --------------------------------------------------------------------------------------------------

    @property
    def quiesced(self) -> bool:
        """Whether the group is quiesced, as far as this replica knows."""
        return self._quiesced

    def quiesce(self, absent: Container[ReplicaId] = ()) -> bool:
        """On the leader, stop the heartbeats of an idle, fully replicated group, and return whether that was possible.

        The peers in `absent` need not be up to date, because the caller unquiesces the group when they return.
        """
        if self.role is not Role.LEADER or self._quiesced or self._transfer_to or self._restoring:
            return False
        last = self.last_index
        if not self._handed == self.commit == self.stable == last or self.config.outgoing:
            return False
        present = (peer for peer in self._peers if peer.replica not in absent)
        if any(peer.match != last or peer.state is not State.REPLICATE for peer in present):
            return False
        self._quiescence = self._support.number_quiescence()
        self._emit_heartbeats(quiesce=True)
        self._quiesced = True
        self.quiesced_us = self._now_us
        return True

    def awaits_peers(self, absent: Container[ReplicaId]) -> bool:
        """Return whether a present peer of this leader has yet to catch up, or to acknowledge the quiescence."""
        present = (peer for peer in self._peers if peer.replica not in absent)
        if self._quiesced:
            return any(peer.acked_us < self.quiesced_us for peer in present)
        return not all(self.may_succeed(peer.replica) for peer in present)

    def rest(self) -> None:
        """On any replica but a leader, forget the leader and stop the timers until `unquiesce` or a leader's message.

        Meanwhile it answers pre-votes and votes, once its promise to the leader has ended (Z1).
        """
        if self.role is not Role.LEADER:
            self._become_follower(self.term, NO_REPLICA)
            self._quiesced = True

    def unquiesce(self, now_us: int) -> None:
        """Unquiesce. A leader resumes heartbeats, and a follower starts its election timer."""
        self._advance_now(now_us)
        if self._quiesced:
            self._wake()

    def wake_leader(self) -> None:
        """On a follower, make a quiescent leader resume its heartbeats.

        The message is a pre-vote, which leaders of all versions wake for. This replica does not campaign, so it ignores
        any answer.
        """
        if self.role is Role.FOLLOWER and self.leader != NO_REPLICA:
            self._send(PreVote(self.leader, self.id, self.term + 1, self.last_index, self._last_term))

    def _wake(self) -> None:
        """End quiescence. A leader keeps its lease, and sends heartbeats at once.

        A follower listens for its leader for an election timeout. One without a leader campaigns as soon as its promise
        not to vote has ended, because a campaign is a vote for itself.
        """
        self._count_node_replies()
        self._end_quiescence()
        if self.role is Role.LEADER:
            for peer in self._peers:
                peer.active_us = peer.heard_us = self._now_us
            self._heartbeat_due = True
            self._heartbeat_us = self._now_us + self.options.heartbeat_us
        elif self.leader == NO_REPLICA:
            self._election_us = max(self._now_us, self._sticky_until_us)
        else:
            self._reset_election_timer()

    def _end_quiescence(self) -> None:
        """Let a follower stop being covered, and a leader count no newer replies (Z2)."""
        self._quiesced = False
        self._quiescence = 0
        self._covered_ack = (0, 0)
        self._hear_node_heartbeats()
        self._cover.end()

    # -- configurations ----------------------------------------------------------------------------------------------

    def propose_config(self, config: Config, now_us: int) -> int:
        """Propose a membership change, and return its log index. It takes effect on each replica as soon as it is in
        that replica's log.

        The proposal is refused unless it meets invariant 8, such as one change at a time.
        """
        self._advance_now(now_us)
        self._must_accept_proposals()
        if self.commit < self._term_start:
            raise ProposalDropped("the leader has not committed an entry of its own term yet")
        if not self.is_settled() or self.config.outgoing:
            raise ProposalDropped("another configuration change is in progress")
        self._must_follow(config)
        return self._append_own(KIND_CONFIG, config.encode())

    @property
    def config_index(self) -> int:
        """The index of the last configuration in the log, or an applied index if the log has none."""
        return self._configs[-1][0]

    def is_settled(self) -> bool:
        """Whether the leader has committed an entry of its term and applied the last configuration, so that it may
        propose another (G2).
        """
        return self.commit >= self._term_start and self.config_index <= self.applied

    def _must_follow(self, config: Config) -> None:
        """Raise unless it is safe to change from the current configuration to `config`.

        Every new quorum must intersect every current one. So `config` must add or remove a single voter, or be a joint
        configuration whose new voters have caught up.
        """
        now = self.config
        if not config.is_well_formed() or not config.voters:
            raise ConfigRefused(f"invalid Raft configuration with voters {config.voters}")
        if not config.outgoing:
            if config == now or len(set(config.voters) ^ set(now.voters)) > 1:
                raise ConfigRefused(
                    f"changing the voters from {now.voters} to {config.voters} must add or remove a single voter"
                )
            return
        if config.outgoing != now.voters:
            raise ConfigRefused(f"the outgoing voters must be {now.voters}, not {config.outgoing}")
        for voter in config.voters:
            if voter not in now.voters and not self.may_promote(voter):
                raise ProposalDropped(
                    f"cannot promote replica {voter}: it is not a learner that has caught up"
                )

    def may_promote(self, learner: ReplicaId) -> bool:
        """Return whether a learner may be promoted. A voter without the data would only delay commits (G4)."""
        return self.has_caught_up(learner)

    def has_caught_up(self, replica: ReplicaId) -> bool:
        """Return whether a peer of this leader is replicating and lags by few entries."""
        peer = self._progress.get(replica)
        if peer is None or peer.state is not State.REPLICATE:
            return False
        answers = self._quiesced or self._now_us - peer.heard_us < self.options.election_max_us
        return answers and self.last_index - peer.match <= CAUGHT_UP_ENTRIES

    def _maybe_leave_joint(self) -> None:
        """On the leader, propose the final configuration once a joint configuration has been applied (G3).

        If the final configuration would remove this leader, transfer leadership to one of its voters instead (G6).
        """
        config = self.config
        if not config.outgoing or self.role is not Role.LEADER or self._transfer_to or not self.is_settled():
            return
        if self.id in config.voters:
            self._append_own(KIND_CONFIG, Config(config.voters, (), config.learners).encode())
        elif able := [voter for voter in config.voters if self.has_caught_up(voter)]:
            successor = max(able, key=lambda voter: (self._progress[voter].match, voter))
            self.transfer(successor, self._now_us, self.handover_payload)

    def _note_configs(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind == KIND_CONFIG:
                self._configs.append((entry.index, Config.decode(entry.data)))

    def _on_config_changed(self) -> None:
        """Adopt the last configuration in the log (dissertation §4.1). A leader also updates its list of peers."""
        self.config = self._configs[-1][1]
        if self.role is Role.LEADER:
            self._adapt_peers()

    def _adapt_peers(self) -> None:
        old = self._progress
        self._progress = {
            member: old.get(member) or Progress(member, self.last_index + 1, self._now_us)
            for member in self.config.members
            if member != self.id
        }
        self._peers = list(self._progress.values())
        for peer in self._peers:
            peer.is_spare = False
        self._votes_self = self.id in self.config.electorate
        self._lease_us = None

    def _prune_configs(self) -> None:
        """Drop configurations that a committed later one replaced."""
        configs = self._configs
        while len(configs) > 1 and configs[1][0] <= self.commit:
            del configs[0]

    # -- the log -----------------------------------------------------------------------------------------------------

    def _sync_log(self) -> None:
        """Append the entries that are buffered in `_unstable` to `self.log`. This does not make them durable."""
        count = self._synced_count
        unstable = self._unstable
        if count < len(unstable):
            self.log.append(unstable[count:] if count else unstable)
            self._synced_count = len(unstable)

    def _term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, which must lie between the log's truncation point and its end."""
        if index == self.last_index:
            return self._last_term
        self._sync_log()
        return self.log.term(index)

    def _extend(self, entries: Sequence[Entry]) -> None:
        """Add entries to the end of the log, in the in-memory buffer. A configuration among them takes
        effect at once.
        """
        for entry in entries:
            self._deferred_bytes += len(entry.data)
            if entry.kind == KIND_CONFIG:
                self._note_configs((entry,))
                self._on_config_changed()
        self._unstable.extend(entries)
        last = entries[-1]
        self.last_index = last.index
        self._last_term = last.term

    def _truncate(self, index: int) -> None:
        """Drop the log's entries from `index` on. The caller must append their replacements at once."""
        keep = len(self._unstable) - (self.last_index - index + 1)
        if keep < 0:
            keep = 0
        del self._unstable[keep:]
        self._synced_count = min(self._synced_count, keep)
        self.last_index = index - 1
        self.stable = min(self.stable, index - 1)
        self._persisting_index = min(self._persisting_index, index - 1)
        if self._configs[-1][0] >= index:
            while self._configs[-1][0] >= index:
                self._configs.pop()
            self._on_config_changed()

    def _find_match(self, index: int, term: int) -> int:
        """Return the highest log index, up to `index`, whose term is at most `term`: the last point where two logs may
        agree.

        Terms never decrease along the log, so this is a binary search.
        """
        self._sync_log()
        low = self.log.first_index() - 1
        high = min(index, self.last_index)
        if high < low:
            return 0
        while low < high:
            middle = (low + high + 1) >> 1
            if self._term_at(middle) <= term:
                low = middle
            else:
                high = middle - 1
        return low

    # -- Ready -------------------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return whether `ready()` may be called, and would return something to persist, send or apply."""
        if self._outstanding:
            return False
        return bool(
            (self._unstable and not (self._commits_quickly and self._gathers()))
            or self._messages
            or self._sends_due
            or self._heartbeat_due
            or self._ack
            or self._heartbeat_ack
            or (
                self._handed < self.commit
                and self._restoring is None
                and not (self._defers_apply or self.uninitialized or self._is_apply_paused)
            )
            or (self._restoring is not None and not self._restore_handed)
            or self._snapshots_wanted
            or self._persisted != (self.term, self.vote)
            or self._soft != (self.term, self.role, self.leader)
        )

    def _gathers(self) -> bool:
        """Whether the leader holds back new proposals to batch them, until earlier ones commit or a
        heartbeat is due.
        """
        return self.commit < self._unstable[0].index - 1 and self._uncommitted_bytes <= GATHER_BYTES_MAX

    def ready(self) -> Ready:
        """Return the next batch of state to persist, messages to send and entries to apply.

        The caller handles its fields in order, and then calls `advance`.
        """
        if self._outstanding:
            raise InternalError(f"Ready {self._ready_number} has not been advanced yet")
        self._outstanding = True
        self._ready_number += 1
        self._sync_log()
        if self.role is Role.LEADER:
            self._emit_leader_messages()
        if self._ack or self._heartbeat_ack:
            self._emit_acks()
        snapshot = self._restoring
        self._restore_handed = snapshot is not None
        entries = self._unstable
        if entries:
            self._unstable = []
            self._synced_count = 0
            self._persisting_index = self.last_index
        must_persist = bool(entries) or snapshot is not None or self._persisted != (self.term, self.vote)
        hard_state = self._take_hard_state() if must_persist else None
        committed = (
            self._hand_out(self.commit) if self._handed < self.commit and not self._defers_apply else ()
        )
        soft = (self.term, self.role, self.leader)
        soft_state = None
        if soft != self._soft:
            self._soft = soft
            soft_state = SoftState(*soft)
        self._applies_later = bool(committed) or soft_state is not None
        messages = self._messages
        self._messages = []
        snapshots_wanted = self._snapshots_wanted
        self._snapshots_wanted = []
        return Ready(
            self._ready_number,
            hard_state,
            entries,
            snapshot,
            messages,
            committed,
            soft_state,
            snapshots_wanted,
            must_persist,
            # Term and vote change only together with the soft state, so they are already durable if it is unchanged.
            sends_early=self.role is Role.LEADER and soft_state is None,
        )

    @property
    def has_backlog(self) -> bool:
        """Whether some entries are committed and locally durable, but have not been returned to the caller for
        applying.
        """
        return self._handed < self.commit and self._handed < self.stable and not self._is_apply_paused

    def take_committed(self) -> Sequence[Entry]:
        """Return a leader's committed, locally durable entries for applying, even while a Ready is outstanding.

        The caller applies them at once, and then calls `applied_to`. An entry can commit through followers alone,
        before the leader has synced it (B5), and is then not returned yet.
        """
        last = self.commit if self.commit < self.stable else self.stable
        if last <= self._handed or self.role is not Role.LEADER or self._applies_later:
            return ()
        return self._hand_out(last) if self._soft == (self.term, self.role, self.leader) else ()

    def _hand_out(self, last: int) -> Sequence[Entry]:
        """Return the next committed entries up to `last` for the driver to apply."""
        if self._restoring is not None or self.uninitialized or self._is_apply_paused:
            return ()
        first = self._handed + 1
        entries = self.log.entries(
            first, min(last + 1, first + self.apply_entries_max), self.options.apply_bytes_max
        )
        if not entries or entries[0].index != first:
            raise InternalError(f"replica {self.id}: committed entry {first} is not in the log")
        self._handed = entries[-1].index
        self._deferred_bytes = 0
        if self._uncommitted_bytes:  # Committed proposals of this term no longer count against the limit.
            for entry in entries:
                if entry.index > self._term_start and entry.kind == KIND_NORMAL:
                    self._uncommitted_bytes -= len(entry.data)
        return entries

    def pause_applying(self, unapplied: Sequence[Entry]) -> None:
        """Take back the last entries that were handed out, and hand out none until `resume_applying`."""
        if self._restoring is not None or self.uninitialized:
            return  # A snapshot replaces them.
        self._is_apply_paused = True
        self._handed = unapplied[0].index - 1
        self.applied_to(self._handed)
        if self.role is Role.LEADER:
            for entry in unapplied:
                if entry.index > self._term_start and entry.kind == KIND_NORMAL:
                    self._uncommitted_bytes += len(entry.data)

    def resume_applying(self) -> None:
        self._is_apply_paused = False

    def _take_hard_state(self) -> HardState:
        self._persisted = (self.term, self.vote)
        return HardState(self.term, self.vote, self.commit)

    def advance(self, number: int) -> None:
        """Record that the caller has finished the Ready with this number.

        Its state is durable, its messages are sent, and its committed entries count as applied.
        """
        if not self._outstanding or number != self._ready_number:
            raise InternalError(
                f"cannot advance Ready {number}: it is not outstanding (the latest is {self._ready_number})"
            )
        self._outstanding = self._applies_later = False
        if self._restore_handed:
            self._restore_handed = False
            self._restoring = None
        if self._persisting_index > self.stable:
            self.stable = self._persisting_index
            if self.role is Role.LEADER:
                self._maybe_commit()
        self._persisting_index = 0
        self.applied_to(self._handed)

    def applied_to(self, index: int) -> None:
        """Record that the driver has applied all entries up to `index`."""
        if self.applied < index <= self._handed:
            self.applied = index
        if self.config.outgoing:
            self._maybe_leave_joint()

    # -- status and checking  ----------------------------------------------------------------------------------------

    def status(self) -> Status:
        """Return a copy of this replica's state, for monitoring and tests."""
        return Status(
            replica=self.id,
            term=self.term,
            vote=self.vote,
            role=self.role,
            leader=self.leader,
            first_index=self.log.first_index(),
            last_index=self.last_index,
            stable=self.stable,
            commit=self.commit,
            applied=self.applied,
            config=self.config,
            quiesced=self._quiesced,
            lease_until_us=self.lease_until_us,
            uncommitted_bytes=self._uncommitted_bytes,
            malformed_count=self._malformed_count,
            peers=tuple(
                PeerStatus(p.replica, p.match, p.next, p.state.name.lower(), len(p.inflight), p.active_us)
                for p in self._peers
            ),
        )

    def validate(self) -> None:
        """Assert every invariant; called by tests and simulation after each event."""
        self._validate_log()
        self._validate_configs()
        self._validate_role()
        self._validate_lease()

    def _validate_log(self) -> None:
        if self._restoring is None and not self.uninitialized:
            assert self.log.first_index() - 1 <= self._handed, (
                "the log was truncated beyond the entries handed out for applying"
            )
        assert self.applied <= self._handed <= self.commit <= self.last_index
        assert self.stable <= self.last_index and self._persisting_index <= self.last_index
        assert self._last_term <= self.term, "the last entry has a later term than the replica"
        assert self.term >= self._persisted[0], "the term is below the persisted term"
        unstable = self._unstable
        if unstable:
            assert unstable[-1].index == self.last_index, "the unstable entries do not end at the last index"
            assert len(unstable) == self.last_index - unstable[0].index + 1, (
                "the unstable entries are not contiguous"
            )
            terms = [entry.term for entry in unstable]
            assert terms == sorted(terms), "the terms of the unstable entries decrease"

    def _validate_configs(self) -> None:
        configs = self._configs
        assert configs[-1][0] <= self.last_index, "a configuration lies beyond the end of the log"
        if len(configs) > 1:
            indexes = [index for index, _ in configs]
            assert indexes == sorted(set(indexes)), "configuration indexes are out of order"
            assert indexes[1] > self.commit, "a superseded configuration was not pruned"
        assert self.config is configs[-1][1], "the active configuration is not the last one in the log"

    def _validate_role(self) -> None:
        if self.role in (Role.CANDIDATE, Role.LEADER):
            assert self.vote == self.id, "a candidate or leader has not voted for itself"
        if self.role in (Role.CANDIDATE, Role.PRE_CANDIDATE):
            assert self.leader == NO_REPLICA
            assert self._votes.get(self.id) is True
        if self.role is not Role.LEADER:
            assert not self._progress and not self._sends_due, "a non-leader has replication state"
            assert self._transfer_us == NEVER_US
            return
        assert self._term_start <= self.last_index and self._last_term == self.term, (
            "the leader's log does not end in its own term"
        )
        assert self.leader == self.id
        assert not self._defers_apply, "a leader defers applying its entries"
        uncommitted = sum(index > self.commit for index, _ in self._configs)
        assert uncommitted <= 1 or self.commit < self._term_start, (
            "several configuration changes are uncommitted"
        )
        assert list(self._progress) == [member for member in self.config.members if member != self.id]
        for peer in self._peers:
            peer.validate(self.last_index)
        assert self._uncommitted_bytes >= 0

    def _validate_lease(self) -> None:
        if self._cover.is_covered:
            assert self._quiesced and self.role is Role.FOLLOWER and self.leader != NO_REPLICA, (
                "a replica is covered although it is not a quiescent follower"
            )
        if self.role is not Role.LEADER:
            assert self.lease_until_us == 0, "a non-leader has a lease"
        elif self._lease_lost:
            assert self.lease_until_us == 0, "the leader kept its lease after sending TimeoutNow"
        for peer in self._peers:
            assert peer.acked_us <= self._now_us, "a peer acknowledged a send time in the future"


_HANDLERS: dict[type[Message], Callable[[Raft, Any], None]] = {
    PreVote: Raft._on_pre_vote,
    PreVoteResponse: Raft._on_pre_vote_response,
    Vote: Raft._on_vote,
    VoteResponse: Raft._on_vote_response,
    Append: Raft._on_append,
    AppendResponse: Raft._on_append_response,
    Heartbeat: Raft._on_heartbeat,
    HeartbeatResponse: Raft._on_heartbeat_response,
    SnapshotMessage: Raft._on_snapshot,
    TimeoutNow: Raft._on_timeout_now,
}


def _is_well_formed(prev: int, prev_term: int, entries: Sequence[Entry], term: int) -> bool:
    """Return whether the entries of an append are valid.

    Their indexes must follow `prev` without gaps, their terms must not decrease or exceed the message's `term`, and any
    configuration among them must decode.
    """
    index = prev
    last_term = prev_term
    for entry in entries:
        index += 1
        entry_term = entry.term
        if entry.index != index or entry_term < last_term:
            return False
        last_term = entry_term
        if entry.kind != KIND_NORMAL and not _is_config(entry):
            return False
    return last_term <= term


def _is_config(entry: Entry) -> bool:
    if entry.kind != KIND_CONFIG:
        return False
    try:
        Config.decode(entry.data)
    except CorruptionError:
        return False
    return True
