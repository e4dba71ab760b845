"""Implements the commands of the golden scripts in `tests/golden/raft`, which drive a simulated Raft group.

Runs are deterministic. Replica n has an election timeout of 500 + 100 * (n - 1) ms, messages arrive in the order sent,
and nothing happens except through these commands:

    group 1 2 3 [voters=1,2] [append=BYTES] [inflight=N] [window=BYTES] [uncommitted=BYTES] [beats=yes]
          [gather=MS] [bulk=MS] [defer=BYTES]                  create the group
    join 4                     add a replica without a configuration
    settle                     deliver messages until none is left
    deliver [FROM>TO …]        deliver the messages now in flight (on these links), but not their responses
    drop [FROM>TO …]           drop the messages in flight (on these links)
    time MS [quiet]            advance the time, fire timers and deliver messages ("quiet": deliver none)
    campaign N | propose N DATA… | transfer N TO | config N VOTERS | quiesce N | unquiesce N | hurry N
    learners N [LEARNERS] | joint N VOTERS      N proposes these learners, or a joint change to these voters
    keep FROM>TO …             take the messages on these links aside; `replay` delivers them
    beat N                     N's node sends a heartbeat to each other node
    read N                     a request reaches N, which renews its lease if it is quiescent, and says whether it
    serves rest N                     N forgets its leader, and waits for `unquiesce` uninitialize N             N
    discards its state silently COMMAND …         run the command without printing its trace snapshots fail|ok|wait
    set the outcome of later snapshots ("wait": never sent or reported) isolate N | cut FROM>TO | heal | crash N |
    restart N | compact N INDEX hold N | release N         stall or resume N's disk; while it is stalled, N's Ready
    stays outstanding, and N sends only the messages of a transfer status [N …] | log [N …] | lease N | peers N

Most commands print a trace. In it, `1>2 …` is a message from replica 1 to 2, and `2: …` is something that replica 2
did, such as persisting entries. Heartbeats and their responses appear only with beats=yes. After every command,
`validate()` checks each replica's invariants.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.support.golden import Command
from tests.support.raft.cluster import Cluster, Member, NodeMessage
from txndb.exceptions import InternalError
from txndb.primitives.ids import ReplicaId
from txndb.raft import (
    KIND_CONFIG,
    NEVER_US,
    Append,
    AppendResponse,
    Config,
    Entry,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Options,
    PreVote,
    PreVoteResponse,
    Ready,
    Vote,
    VoteResponse,
)
from txndb.raft.support import INCARNATION_SHIFT, NodeHeartbeat
from txndb.resources.limits import COMMIT_NOTICE_US, HEARTBEAT_US


def format_config(config: Config) -> str:
    parts = (("", config.voters), (" outgoing=", config.outgoing), (" learners=", config.learners))
    return "".join(name + ",".join(map(str, part)) for name, part in parts if part)


def replicas(text: str) -> tuple[ReplicaId, ...]:
    return tuple(ReplicaId(int(number)) for number in text.split(",") if number)


def format_entry(entry: Entry) -> str:
    """Format a Raft log entry as `index/term content`."""
    if entry.kind == KIND_CONFIG:
        text = "config " + format_config(Config.decode(entry.data))
    else:
        text = entry.data.decode() or "-"
    return f"{entry.index}/{entry.term} {text}"


def format_entries(entries: Sequence[Entry]) -> str:
    return "[" + ", ".join(format_entry(entry) for entry in entries) + "]"


def format_number(number: int) -> str:
    """Format a quiescence or an epoch as `incarnation.counter`."""
    return "{}.{}".format(*divmod(number, 1 << INCARNATION_SHIFT)) if number else "0"


def format_message(message: Message) -> str:
    """Format a message as one line, without its send time."""
    head = f"{message.sender}>{message.to} {type(message).__name__} t{message.term}"
    match message:
        case PreVote() | Vote():
            forced = " forced" if isinstance(message, Vote) and message.forced else ""
            return f"{head} last={message.last_index}/{message.last_term}{forced}"
        case PreVoteResponse() | VoteResponse():
            return f"{head} {'granted' if message.granted else 'refused'}"
        case Append():
            entries = format_entries(message.entries)
            return f"{head} prev={message.prev_index}/{message.prev_term} {entries} commit={message.commit}"
        case AppendResponse(rejected=True):
            return f"{head} rejected={message.index} hint={message.hint_index}/{message.hint_term}"
        case AppendResponse():
            return f"{head} match={message.index}"
        case Heartbeat():
            quiesce = " quiesce" if message.quiesce else ""
            return f"{head} commit={message.commit} round={format_number(message.quiescence)}{quiesce}"
        case HeartbeatResponse():
            epoch = f" epoch={format_number(message.epoch)}" if message.epoch else ""
            return f"{head} round={format_number(message.quiescence)}{epoch}"
        case NodeMessage(item=NodeHeartbeat()):
            return f"{message.sender}>{message.to} NodeHeartbeat"
        case NodeMessage(item=reply):
            withdrawn = "".join(f" withdrawn={format_number(number)}" for number in reply.withdrawn.values())
            return f"{message.sender}>{message.to} NodeHeartbeatReply epoch={format_number(reply.epoch)}{withdrawn}"
        case _:
            return head


class TracingCluster(Cluster):
    """A simulated Raft group that records every sent message and every batch of Raft output (`Ready`)."""

    trace: list[str]
    beats = False
    snapshots = "ok"

    def send(self, message: Message) -> None:
        if self.beats or not isinstance(message, Heartbeat | HeartbeatResponse):
            self.trace.append(format_message(message))
        super().send(message)

    def on_snapshot_wanted(self, leader: Member, replica: ReplicaId) -> None:
        if self.snapshots == "fail":
            leader.up.report_snapshot(replica, False, 0)
        elif self.snapshots == "ok":
            super().on_snapshot_wanted(leader, replica)

    def on_committed(self, member: Member, entries: Sequence[Entry]) -> None:
        self.trace.append(f"{member.id}: apply {format_entries(entries)}")

    def on_ready(self, member: Member, ready: Ready) -> None:
        line = self.trace.append
        if ready.soft_state is not None:
            soft = ready.soft_state
            line(f"{member.id}: {soft.role.name.lower()} t{soft.term} leader={soft.leader}")
        if ready.snapshot is not None:
            line(f"{member.id}: install snapshot {ready.snapshot.index}/{ready.snapshot.term}")
        if ready.entries:
            line(f"{member.id}: persist {format_entries(ready.entries)}")
        if ready.committed:
            self.on_committed(member, ready.committed)
        for replica in ready.snapshots_wanted:
            line(f"{member.id}: snapshot wanted by {replica}")


class RaftScript:
    """Runs a golden script on a simulated Raft group. `run_golden` calls `handle` for each command."""

    def __init__(self) -> None:
        self._cluster: TracingCluster | None = None
        self._kept: list[Message] = []

    @property
    def cluster(self) -> TracingCluster:
        if self._cluster is None:
            raise InternalError("no group yet")
        return self._cluster

    def handle(self, command: Command) -> str:
        if command.name == "group":
            self._group(command)
            return ""
        cluster = self.cluster
        cluster.trace = []
        method = getattr(self, f"_do_{command.name}", None)
        if method is None:
            raise InternalError(f"no command {command.name}")
        output: str | None = method(*command.args, **command.options)
        for member in cluster.members.values():
            if member.raft is not None:
                member.raft.validate()
        return output if output is not None else "\n".join(cluster.trace)

    def _group(self, command: Command) -> None:
        options = command.options
        voters = options.get("voters")

        def make_options(replica: ReplicaId) -> Options:
            return Options(
                replica,
                append_bytes_max=int(options.get("append", 1 << 20)),
                inflight_appends_max=int(options.get("inflight", 64)),
                inflight_bytes_max=int(options.get("window", 8 << 20)),
                uncommitted_bytes_max=int(options.get("uncommitted", 1 << 20)),
                gather_us=1000 * int(options.get("gather", 0)),
                deferred_bytes_max=int(options.get("defer", 0)),
                commit_notice_us=HEARTBEAT_US if "defer" in options else COMMIT_NOTICE_US,
                bulk_us=1000 * int(options.get("bulk", 0)),
            )

        TracingCluster.trace = []
        self._cluster = TracingCluster(
            [int(arg) for arg in command.args],
            make_options,
            lambda replica: lambda stop: (replica - 1) * 100_000 % stop,
            [int(voter) for voter in voters.split(",")] if voters else None,
        )
        self._cluster.beats = "beats" in options

    def _member(self, number: str) -> Member:
        return self.cluster.members[int(number)]

    # -- running the group -------------------------------------------------------------------------------------------

    def _do_settle(self) -> None:
        self.cluster.settle()

    def _take_messages(self, pairs: tuple[str, ...]) -> list[Message]:
        """Remove and return the messages in flight on the given links, or on all links if none is given."""
        cluster = self.cluster
        taken = [m for m in cluster.network if not pairs or f"{m.sender}>{m.to}" in pairs]
        cluster.network = [m for m in cluster.network if m not in taken]
        return taken

    def _do_deliver(self, *pairs: str) -> None:
        self.cluster.pump_all()
        for message in self._take_messages(pairs):
            self.cluster.deliver(message)

    def _do_drop(self, *pairs: str) -> None:
        self.cluster.pump_all()
        beats = self.cluster.beats
        for message in self._take_messages(pairs):
            if beats or not isinstance(message, Heartbeat | HeartbeatResponse):
                self.cluster.trace.append(f"lost {format_message(message)}")

    def _do_keep(self, *pairs: str) -> None:
        self.cluster.pump_all()
        self._kept += self._take_messages(pairs)

    def _do_replay(self) -> None:
        kept, self._kept = self._kept, []
        for message in kept:
            self.cluster.trace.append(f"late {format_message(message)}")
            self.cluster.deliver(message)

    def _do_time(self, amount_ms: str, *mode: str) -> None:
        cluster = self.cluster
        cluster.advance_to(cluster.now_us + int(amount_ms) * 1000, settle=not mode)

    def _do_join(self, number: str) -> None:
        self.cluster.add(int(number), Config(()))

    # -- requests ----------------------------------------------------------------------------------------------------

    def _do_campaign(self, number: str) -> None:
        self._member(number).up.campaign(self.cluster.now_us)

    def _do_propose(self, number: str, *data: str) -> str:
        raft = self._member(number).up
        return "\n".join(f"index {raft.propose(item.encode(), self.cluster.now_us)}" for item in data)

    def _do_hurry(self, number: str) -> None:
        self._member(number).up.hurry()

    def _do_config(self, number: str, voters: str) -> str:
        config = Config(replicas(voters))
        return f"index {self._member(number).up.propose_config(config, self.cluster.now_us)}"

    def _do_learners(self, number: str, learners: str = "") -> str:
        raft = self._member(number).up
        return f"index {raft.propose_config(Config(raft.config.voters, (), replicas(learners)), self.cluster.now_us)}"

    def _do_joint(self, number: str, voters: str) -> str:
        raft = self._member(number).up
        return (
            f"index {raft.propose_config(Config(replicas(voters), raft.config.voters), self.cluster.now_us)}"
        )

    def _do_uninitialize(self, number: str) -> None:
        self._member(number).up.discard_state()

    def _do_silently(self, name: str, *arguments: str) -> str:
        getattr(self, f"_do_{name}")(*arguments)
        return ""

    def _do_transfer(self, number: str, target: str) -> None:
        self._member(number).up.transfer(ReplicaId(int(target)), self.cluster.now_us)

    def _do_quiesce(self, number: str) -> str:
        return str(self._member(number).up.quiesce())

    def _do_unquiesce(self, number: str) -> None:
        self._member(number).up.unquiesce(self.cluster.now_us)

    def _do_rest(self, number: str) -> None:
        self._member(number).up.rest()

    def _do_beat(self, number: str) -> None:
        self._member(number).send_node_heartbeats()

    def _do_read(self, number: str) -> str:
        raft = self._member(number).up
        if raft.quiesced:
            raft.renew_lease(self.cluster.now_us)
        if raft.lease_until_us <= self.cluster.now_us:
            return "has no lease"
        is_replaced = any(leader.up.term > raft.term for leader in self.cluster.leaders())
        return "SERVES ALTHOUGH IT IS REPLACED" if is_replaced else "serves"

    # -- faults ------------------------------------------------------------------------------------------------------

    def _do_isolate(self, number: str) -> None:
        self.cluster.isolate(int(number))

    def _do_cut(self, pair: str) -> None:
        sender, _, receiver = pair.partition(">")
        self.cluster.cut.add((int(sender), int(receiver)))

    def _do_heal(self) -> None:
        self.cluster.heal()

    def _do_snapshots(self, mode: str) -> None:
        self.cluster.snapshots = mode

    def _do_crash(self, number: str) -> None:
        self._member(number).crash()

    def _do_restart(self, number: str) -> None:
        self._member(number).restart()

    def _do_compact(self, number: str, index: str) -> None:
        self._member(number).compact(int(index))

    def _do_hold(self, number: str) -> None:
        self._member(number).held = True

    def _do_release(self, number: str) -> None:
        self._member(number).held = False
        self.cluster.pump_all()

    # -- inspection --------------------------------------------------------------------------------------------------

    def _chosen(self, numbers: tuple[str, ...]) -> list[Member]:
        members = self.cluster.members
        return [members[int(n)] for n in numbers] if numbers else [m for _, m in sorted(members.items())]

    def _do_status(self, *numbers: str) -> str:
        lines = []
        for member in self._chosen(numbers):
            if member.raft is None:
                lines.append(f"{member.id}: down")
                continue
            status = member.raft.status()
            asleep = " asleep" if status.quiesced else ""
            lines.append(
                f"{member.id}: {status.role.name.lower()} t{status.term} vote={status.vote} leader={status.leader} "
                f"last={status.last_index} stable={status.stable} commit={status.commit} "
                f"voters={format_config(status.config)}{asleep}"
            )
        return "\n".join(lines)

    def _do_log(self, *numbers: str) -> str:
        lines = []
        for member in self._chosen(numbers):
            point = member.log.point
            lines.append(f"{member.id}: ({point[0]}/{point[1]}) {format_entries(member.log.items)}")
        return "\n".join(lines)

    def _do_lease(self, number: str) -> str:
        until_us = self._member(number).up.lease_until_us
        return (
            "none" if until_us == 0 else f"until {until_us // 1000} ms, now {self.cluster.now_us // 1000} ms"
        )

    def _do_deadline(self, number: str) -> str:
        deadline_us = self._member(number).up.deadline_us
        return "never" if deadline_us == NEVER_US else f"{deadline_us // 1000} ms"

    def _do_peers(self, number: str) -> str:
        return "\n".join(
            f"{peer.replica}: {peer.state} match={peer.match} next={peer.next} inflight={peer.inflight_count}"
            for peer in self._member(number).up.status().peers
        )
