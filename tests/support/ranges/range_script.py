"""Implements the commands of the golden scripts in `tests/golden/leaseholder`, which send requests to ranges.

All ranges share one virtual clock. Keys are words, and range 1 initially covers [a, z). Timestamps are printed in
microseconds after the start, with `~` for "to the end of that microsecond" and `+n` for a logical part.

NAME stands for a transaction, and the option age=N sets its priority in lock conflicts (lower is older). Like a
gateway, the script remembers the token (the id of the lock table entry) that came with each granted lock, and sends it
with later requests. An anchor is the key whose range stores the transaction's outcome.

    range [E=US]                           create range 1 with a leader in term 6; E is the clock error bound
    range reclaims                         the same in lock epoch 1; all transactions have the gateway 1
    get NAME KEY… [x] [token=none] [wait=US]    lock (x: exclusively) and read, waiting at most US
    get … grace=US                         wait at most US before wounding younger holders (K9)
    probe ORIGIN HOLDER TARGET             deliver a deadlock probe
    scan NAME FROM TO [x] [limit=N] [reverse=1] [wait=US]
    snapget AT KEY…                        snapshot reads; snapscan AT FROM TO; readindex AT FROM TO
    onephase NAME k=v|k=- … [at=N] [before=N] [after=N] [reads=no]      at: candidate timestamp (default 0)
    prepare NAME anchor=K k=v …            validate NAME at=N [K|A..B …]      default: everything read
    decide NAME anchor=K at=N K K …        (first and last key of each participant)
    resolve NAME at=N K … | recover NAME anchor=K | forget NAME anchor=K | release NAME | check NAME
    onephase|prepare … [free=K,…] [absent=K,…]      free: keys to lock now; absent: keys that must not exist
    prepare … parallel=1 [listed_keys=K,…] [after=N]     prepare for a parallel commit
    prepare … parallel=1 carry=K,…         the record carries these locks; `K^` is the existence key of K
    withdraw NAME FROM TO                  end the waits of the attempt's lock requests
    sweep NAME NUMBER FROM TO [x]          release the shared locks in a span (x: make the exclusive ones shared)
    fence NAME K … | recover NAME anchor=K force=1 | forgetmany NAME …
    settle NAME=AT[,K,K…] …                resolve each attempt, or decide it if participants are given
    transfer_locks NAME SUCCESSOR          SUCCESSOR takes over the locks and tokens of NAME
    downgrade NAME NUMBER [shared=K,…] [freed=K,…]
    escalate NAME FROM TO [x]              replace the shared (x: exclusive) locks by spans
    splitat KEY ID
    apply [N]                              commit and apply N (default all) of the entries proposed, as one batch
    newterm [lost=N]                       another leader on the same replicated state; the last N proposals are lost
    transfer [lost=N]                      like newterm, but `read_ts` and locks are handed over (L4)
    transfer locks=N                       the same, but more than N locks are only offered, in pieces of that size
    piece [lost]                           the next piece arrives (lost: it does not, and the new leader gives up)
    report NAME K|K!|A..B …                note locks for the next `reclaim` (!: exclusive)
    report … [sealed=ANCHOR] [successor=NAME]
    reclaim [unanswered]                   the new leader has collected the reports (unanswered: it has got none)
    recalled NAME | silent                 the gateway acknowledges a recall, or cannot be reached
    recover|resolve … own=1                the request comes from the transaction's own gateway
    birth ID [handover=no]                 start the leaseholder of the range ID that a split created
    on ID                                  send later commands to this range
    time US                                advance the clock and fire due timers
    lease on|off [proposals=no]            set whether the lease is valid and whether Raft accepts proposals
    drop NAME                              the gateway no longer knows the attempt (K5)
    ask [late]                             gateways are asked about their attempts (late: after a pause)
    alive NAME                             the gateway confirms that the attempt is still running
    ticks US                               make every later clock reading advance the time by US
    early                                  fire the range's timer early
    clockerror US                          set the node's estimate of its clock error
    replicas NODE…                         propose a change of replicas
    gc AT | outcomegc NAME                 propose GC of versions, or of the outcomes whose names sort before NAME
    packed K=V... at=T | finish START END  an ingest that stays pending, and the request that makes it readable
    store                                  write the versions of all pending ingests
    show | records

In the output, `#n` stands for the nth request. After every command, `validate()` checks the invariants of every
leaseholder and range state.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from tests.support.golden import Command
from tests.support.ranges.lock_script import format_item, items_of, make_txn, name_of
from tests.support.storage.versioned import migrated
from txndb.clock import Clock, TimeSource
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId, RangeId, ReplicaId, Timestamp, make_timestamp
from txndb.raft.types import KIND_CONFIG, KIND_NORMAL, Config, Entry
from txndb.ranges import api
from txndb.ranges.command import Command as RangeCommand
from txndb.ranges.command import GcCommand, OutcomeGcCommand, encode_command
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.handover import HANDOVER_LOCKS_MAX, add_piece, decode_handover
from txndb.ranges.leaseholder import Handover, Leaseholder
from txndb.ranges.lock_epochs import FIRST_EPOCHS, NO_EPOCHS
from txndb.ranges.locks import EntryState, LockEntry
from txndb.ranges.outputs import (
    AskForLocks,
    HurryCommit,
    NotifyWounded,
    OfferLocks,
    RecallLocks,
    SendProbe,
    SendResponse,
    WakeIn,
)
from txndb.ranges.state import RangeState, apply_entries, bootstrap_batch
from txndb.ranges.state.ingests import first_ingest_batch
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.version_files import unpack_writes

START_US = 1_000_000_000
STATUS = {
    api.OutcomeStatus.COMMITTED: "committed",
    api.OutcomeStatus.ABORTED: "aborted",
    api.OutcomeStatus.UNKNOWN_TOO_OLD: "too old: unknown",
}


class VirtualTime(TimeSource):
    """A simulated clock (`TimeSource`) that is advanced by the commands of a golden script."""

    def __init__(self) -> None:
        self.now_us = START_US
        self.own_error_us = 0
        self.reading_us = 0

    def wall_us(self) -> int:
        self.now_us += self.reading_us
        return self.now_us

    def monotonic_us(self) -> int:
        return self.now_us

    def leave_host(self) -> None:
        """Do nothing, because this clock is never shared with other nodes."""

    def error_us(self, off_host: bool = False) -> int:
        return self.own_error_us


def stamp(at: int) -> Timestamp:
    """Convert microseconds since the start of the script to a timestamp. Zero maps to the zero timestamp."""
    return make_timestamp(START_US + at) if at else Timestamp(0)


def age_of(name: str) -> int:
    return {"O": 10, "Y": 90}.get(name[0], ord(name[0]) - 45)


def format_stamp(at: int) -> str:
    if not at:
        return "0"
    micros, logical = (at >> 12) - START_US, at & 4095
    return f"{micros}" + ("~" if logical == 4095 else f"+{logical}" if logical else "")


class ScriptRange:
    """One range's replicated state, leaseholder and pending Raft proposals.

    This class replaces Raft by implementing the `Leadership` interface that the leaseholder calls.
    """

    def __init__(self, script: RangeScript, state: RangeState) -> None:
        self.script = script
        self.state = state
        self.term = 6
        self.log: list[RangeCommand | Config] = []
        self.applied: dict[int, Entry] = {}
        self.appended = state.applied_index + 1  # the no-op
        self.leaseholder: Leaseholder
        self.out: list[Any] = []
        """The actions that the leaseholder has queued, such as responses to send, which `carry_out` performs.

        `propose` adds a trace line for each Raft proposal to the same list, so that the trace shows both in order.
        """
        self.pieces: Iterator[bytes] = iter(())
        """The locks that the last leaseholder has offered to its successor."""
        self.lease = True
        self.accepts = True

    def lead(self, handover: Handover | None) -> None:
        """Apply the current term's no-op entry and start a new leaseholder."""
        entry = Entry(self.appended, self.term, KIND_NORMAL, b"")
        apply_entries(self.state, [entry])
        script = self.script
        self.leaseholder = Leaseholder(
            self, self.out, self.state, script.clock, self.term, lambda program: lambda value: True
        )
        self.handover = handover
        self.serve()

    def serve(self) -> None:
        if self.leaseholder.maybe_serve(self.handover):
            self.handover = None
        self.carry_out()

    def carry_out(self) -> None:
        """Process the responses, abort notices, deadlock probes and timer requests that the leaseholder has queued."""
        while self.out:
            outputs = self.out[:]
            self.out.clear()
            for output in outputs:
                match output:
                    case SendResponse(handle, response):
                        self.script.on_answer(handle, response)
                    case NotifyWounded(entry):
                        self.script.say(f"notice: {name_of(entry)} lost")
                    case SendProbe(probe):
                        path = (probe.origin.attempt, probe.holder, probe.target.attempt)
                        self.script.say("probe " + " ".join(one.rstrip(b".").decode() for one in path))
                    case AskForLocks():
                        self.script.say("asks for locks")
                    case HurryCommit(txn):
                        self.script.say(f"hurry {txn.attempt.rstrip(b'.').decode()}")
                    case RecallLocks(txn):
                        self.script.say(f"recall {txn.attempt.rstrip(b'.').decode()}")
                    case OfferLocks(_, pieces):
                        self.pieces = pieces
                    case WakeIn(delay_us):
                        self.script.wake(self, delay_us)
                    case _:
                        self.script.say(output)

    def propose(self, command: RangeCommand) -> int:
        if not self.accepts:
            raise UnavailableError("leadership is being transferred")
        self.log.append(command)
        self.out.append(f"propose {format_command(command)}")
        return self.appended + len(self.log)

    def hurry_followers(self) -> None:
        self.out.append("hurry followers")

    def config_index(self) -> int:
        """Return 0, so that scripts can show how commands behind a configuration are rejected."""
        return 0

    def lease_valid(self) -> bool:
        return self.lease and self.clock_trusted()

    def clock_trusted(self) -> bool:
        return self.script.clock.within_bound()

    def leader_hint(self) -> ReplicaId:
        return ReplicaId(0)


def log_entry(index: int, term: int, proposed: RangeCommand | Config) -> Entry:
    if isinstance(proposed, Config):
        return Entry(index, term, KIND_CONFIG, proposed.encode())
    return Entry(index, term, KIND_NORMAL, encode_command(proposed))


def key_of_word(word: str) -> bytes:
    return word.replace("^", "\0").encode()


def format_command(command: RangeCommand) -> str:
    fields = msgspec.structs.asdict(command)
    parts = []
    for name, value in fields.items():
        if name in ("term", "generation", "right_replicas", "rows_max", "records_max"):
            continue
        if name in ("key", "parallel", "listed_keys", "force", "carried_locks") and not value:
            continue
        if name in ("at", "bound", "threshold", "before"):
            value = format_stamp(value)
        elif name == "attempt":
            value = value.rstrip(b".").decode()
        elif name == "txn":
            value = value.attempt.rstrip(b".").decode()
        elif name == "settlements":
            value = ",".join(one.attempt.rstrip(b".").decode() for one in value)
        elif name == "carried_locks":
            value = ",".join(format_item((key, None, mode)) for key, mode in value)
        elif name == "writes":
            value = unpack_writes(value) if isinstance(value, bytes) else value
            value = ",".join(f"{k.decode()}={'-' if v is None else v.decode()}" for k, v in value)
        elif name in ("participants", "listed_keys", "attempts"):
            value = ",".join(key.rstrip(b".").decode() for key in value)
        elif isinstance(value, bytes):
            value = value.decode()
        parts.append(f"{name}={value}")
    return f"{type(command).__name__.removesuffix('Command')} " + " ".join(parts)


def format_descriptor(descriptor: RangeDescriptor) -> str:
    return f"r{descriptor.range_id} {descriptor.start.decode()}..{descriptor.end.decode()} g{descriptor.generation}"


def prepared_writes(state, record):
    """Return all writes that a transaction has prepared in a range, in key order."""
    return sorted(write for number in record.parts for write in state.read_part(record, number))


def format_response(response: api.Response) -> str:
    match response:
        case api.Escalated(spans=spans):
            return "escalated " + " ".join(format_item((start, end, 1)) for start, end in spans)
        case api.Values(values=values):
            shown = " ".join("-" if value is None else value.decode() for value in values)
            return f"values {shown} newest={format_stamp(response.newest)}"
        case api.Rows():
            rows = " ".join(f"{key.decode()}={value.decode()}" for key, value in response.rows)
            resume = f" resume={response.resume.decode()!r}" if response.resume else ""
            return f"rows {rows} newest={format_stamp(response.newest)}{resume}"
        case api.AppliedIndex():
            return f"applied index={response.index}"
        case api.Prepared():
            return f"prepared bound={format_stamp(response.bound)}"
        case api.BoundFixed():
            interval = f"{response.start.decode()}..{response.end.decode()}"
            return f"bounded bound={format_stamp(response.bound)} in {interval}"
        case api.Outcome():
            at = f" at={format_stamp(response.at)}" if response.at else ""
            return f"outcome {STATUS[response.status]}{at}"
        case api.Declined():
            return "declined: " + ("a key exists" if response.exists else "busy")
        case api.Settled():
            return "settled " + (
                " ".join(one.rstrip(b".").decode() for one in response.attempts) or "nothing"
            )
        case api.Undecided():
            return "undecided " + ",".join(key.decode() for key in response.keys)
        case api.Resolved():
            return f"resolved {response.start.decode()}..{response.end.decode()}"
        case api.Wounded():
            return f"wounded: {response.reason}"
        case api.Moved():
            return "moved " + ", ".join(format_descriptor(d) for d in response.descriptors)
        case api.NotLeaseholder():
            return "not leaseholder" + (", unknown whether it happened" if response.unknown else "")
        case api.Refused():
            return f"refused {response.sqlstate}: {response.message}"
        case _:
            return type(response).__name__.lower()


class RangeScript:
    """Runs the commands of a golden script against the ranges of one node, on a virtual clock.

    It also plays the transactions' coordinator, by remembering the locks that each named transaction was granted.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.requests = 0

    def _do_range(self, command: Command) -> None:
        self.time = VirtualTime()
        self.clock = Clock(self.time, int(command.options.get("E", "0")))
        self.engine = migrated(MemoryEngine())
        replica = make_replica_id(NodeId(1), 1)
        batch = WriteBatch()
        descriptor = RangeDescriptor(RangeId(1), b"a", b"z", (replica,), 1, 2)
        bootstrap_batch(
            batch,
            descriptor,
            replica,
            Timestamp(0),
            FIRST_EPOCHS if "reclaims" in command.args else NO_EPOCHS,
        )
        self.engine.write(batch)
        self.ranges: dict[int, ScriptRange] = {}
        self.spans: dict[str, list[tuple[bytes, bytes | None, bytes]]] = {}
        self.asked: dict[int, tuple[str, list[api.Span], bool]] = {}
        self.wakes: list[tuple[int, int]] = []
        self.handovers: dict[int, Handover | None] = {}
        self.reports: list[LockEntry] = []
        self._begin(RangeId(1), Handover(6, stamp(1), []) if "reclaims" in command.args else None)

    def _begin(self, range_id: RangeId, handover: Handover | None) -> None:
        state = RangeState.load(self.engine, range_id)
        assert state is not None
        self.at = self.ranges[range_id] = ScriptRange(self, state)
        self.at.lead(handover)

    # -- dispatch ---------------------------------------------------------------------------------------------

    def say(self, line: str) -> None:
        self.lines.append(line)

    def handle(self, command: Command) -> str:
        getattr(self, f"_do_{command.name}")(command)
        for each in self.ranges.values():
            each.leaseholder.validate()
            each.state.validate()
        lines, self.lines = self.lines, []
        return "\n".join(lines)

    def wake(self, at: ScriptRange, delay_us: int) -> None:
        self.wakes.append((self.time.now_us + delay_us, at.state.range_id))

    def on_answer(self, handle: int, response: api.Response) -> None:
        self.say(f"#{handle} {format_response(response)}")
        name, spans, reverse = self.asked[handle]
        if isinstance(response, api.Values | api.Rows) and name:
            if isinstance(response, api.Rows):
                ((start, end),) = spans
                spans = [(response.resume or start, end)] if reverse else [(start, response.resume or end)]
            self.spans.setdefault(name, []).extend((s, e, response.token) for s, e in spans)

    def _send(self, request: api.Request, name: str = "", spans: list[api.Span] | None = None) -> None:
        self.requests += 1
        handle = self.requests
        reverse = isinstance(request, api.Scan) and request.reverse
        self.asked[handle] = (name, spans or [], reverse)
        response = self.at.leaseholder.handle(request, handle)
        self.at.carry_out()
        if response is None:
            self.say(f"#{handle} waits")
        else:
            self.on_answer(handle, response)

    def _txn(self, command: Command) -> tuple[str, api.TxnMeta, bytes]:
        name = command.args[0]
        txn = make_txn(name, int(command.options.get("age", "0")) or age_of(name))
        here = self.at.state.descriptor
        held = [token for start, _, token in self.spans.get(name, []) if here.contains(start)]
        token = held[0] if held and command.options.get("token") != "none" else b""
        return name, txn, token

    @staticmethod
    def _writes(command: Command, *other: str) -> list[api.Write]:
        found: list[api.Write] = []
        for key, value in sorted(command.options.items()):
            if key not in (*other, "free", "absent"):
                found.append((key.encode(), None if value == "-" else value.encode()))
        return found

    @staticmethod
    def _keys(command: Command, option: str) -> list[bytes]:
        return [key_of_word(key) for key in command.options.get(option, "").split(",") if key]

    # -- requests --------------------------------------------------------------------------------------------

    def _do_get(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        mode = 2 if command.args[-1] == "x" else 1
        keys = [key_of_word(key) for key in command.args[1:] if key != "x"]
        wait_us = int(command.options.get("wait", "0"))
        request = api.Get(
            txn, token, keys, mode, True, wait_us, grace_us=int(command.options.get("grace", "0"))
        )
        self._send(request, name, [(key, None) for key in keys])

    def _do_scan(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        start, end = (word.encode() for word in command.args[1:3])
        mode = 2 if "x" in command.args[3:] else 1
        limit, reverse = int(command.options.get("limit", "0")), "reverse" in command.options
        wait_us = int(command.options.get("wait", "0"))
        request = api.Scan(txn, token, start, end, mode, limit, reverse, b"", wait_us)
        self._send(request, name, [(start, end)])

    def _do_snapget(self, command: Command) -> None:
        keys = [key.encode() for key in command.args[1:]]
        self._send(api.SnapshotGet(stamp(int(command.args[0])), keys))

    def _do_snapscan(self, command: Command) -> None:
        start, end = (word.encode() for word in command.args[1:3])
        self._send(api.SnapshotScan(stamp(int(command.args[0])), start, end, 0, False, b""))

    def _do_readindex(self, command: Command) -> None:
        start, end = (word.encode() for word in command.args[1:3])
        self._send(api.ReadIndex(stamp(int(command.args[0])), start, end))

    def _do_onephase(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        options = command.options
        writes = self._writes(command, "at", "before", "after", "age", "reads", "anchor", "token")
        spans: list[api.Span] = [(start, end) for start, end, _ in self.spans.get(name, [])]
        request = api.OnePhase(
            txn,
            token,
            [] if options.get("reads") == "no" else spans,
            writes,
            options["anchor"].encode() if "anchor" in options else writes[0][0],
            stamp(int(options.get("at", "0"))),
            stamp(int(options.get("before", "0"))),
            stamp(int(options.get("after", "1000000000"))),
            self._keys(command, "free"),
            self._keys(command, "absent"),
        )
        self._send(request)

    def _do_prepare(self, command: Command) -> None:
        _, txn, token = self._txn(command)
        writes = self._writes(
            command, "at", "age", "anchor", "token", "staged", "parallel", "listed_keys", "after", "carry"
        )
        anchor = command.options["anchor"].encode()
        at = stamp(int(command.options.get("at", "0")))
        free, absent, listed = (self._keys(command, option) for option in ("free", "absent", "listed_keys"))
        staged, parallel = "staged" in command.options, "parallel" in command.options
        locks: list[api.Span] = [] if staged else [(key, None) for key, _ in writes if key not in free]
        locks += [(key, None) for key in self._keys(command, "carry")]
        after = stamp(int(command.options.get("after", "1000000000")))
        self._send(
            api.Prepare(txn, token, locks, writes, anchor, at, staged, free, absent, parallel, after, listed)
        )

    def _do_probe(self, command: Command) -> None:
        origin, holder, target = (make_txn(name, age_of(name)) for name in command.args)
        self.at.leaseholder.on_probe(api.Probe(origin, holder.attempt, target, (target.attempt,)))
        self.at.carry_out()

    def _do_settle(self, command: Command) -> None:
        steps = []
        for name in command.options:
            at, *participants = self._keys(command, name)
            steps.append(api.Settlement(make_txn(name, 1).attempt, stamp(int(at)), participants))
        self._send(api.Settle(steps))

    def _do_fence(self, command: Command) -> None:
        self._send(api.Fence(self._txn(command)[1].attempt, [key.encode() for key in command.args[1:]]))

    def _do_forgetmany(self, command: Command) -> None:
        self._send(api.ForgetMany([make_txn(name, 1).attempt for name in command.args]))

    def _do_transfer_locks(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        self.spans[command.args[1]] = list(self.spans[name])
        self._send(api.TransferLocks(txn.attempt, token, b"a", b"b", make_txn(command.args[1], txn.age_ts)))

    def _do_bound(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        at = stamp(int(command.options.get("at", "0")))
        self._send(api.FixBound(txn, command.args[1].encode(), command.options["anchor"].encode(), at))

    def _do_lockspan(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        start, end = (word.encode() for word in command.args[1:3])
        self._send(api.LockSpan(txn, token, start, end), name, [(start, end)])

    def _do_packed(self, command: Command) -> None:
        writes = self._writes(command, "at")
        at = stamp(int(command.options["at"]))
        self._send(api.PackedIngest(at, writes[0][0], writes[-1][0], msgspec.msgpack.encode(writes)))

    def _do_finish(self, command: Command) -> None:
        self._send(api.FinishIngest(command.args[0].encode(), command.args[1].encode()))

    def _do_store(self, command: Command) -> None:
        state = self.at.state
        for queue in list(state.pending_ingests.queues.values()):
            while queue.ingests:
                entry = self.at.applied[queue.ingests[0].index]
                state.engine.write(first_ingest_batch(state, queue, entry))

    def _do_downgrade(self, command: Command) -> None:
        _, txn, token = self._txn(command)
        shared, freed = (self._keys(command, name) for name in ("shared", "freed"))
        self._send(api.DowngradeLocks(txn, token, int(command.args[1]), shared, freed))

    def _do_withdraw(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        self._send(api.Withdraw(txn.attempt, *map(key_of_word, command.args[1:3])))

    def _do_sweep(self, command: Command) -> None:
        _, txn, token = self._txn(command)
        span = (*map(key_of_word, command.args[2:4]), 2 if "x" in command.args[4:] else 1)
        self._send(api.DowngradeLocks(txn, token, int(command.args[1]), [], [], [span], sweeps=True))

    def _do_escalate(self, command: Command) -> None:
        _, txn, token = self._txn(command)
        start, end = (word.encode() for word in command.args[1:3])
        self._send(api.Escalate(txn, token, start, end, 2 if "x" in command.args[3:] else 1))

    def _do_validate(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        here = self.at.state.descriptor
        spans: list[api.Span] = [(s, e) for s, e, _ in self.spans[name] if here.contains(s)]
        if len(command.args) > 1:
            spans = []
            for word in command.args[1:]:
                start, dots, end = word.partition("..")
                spans.append((start.encode(), end.encode() if dots else None))
            token = self.spans[name][0][2]
        self._send(api.Validate(txn, token, spans, stamp(int(command.options["at"]))))

    def _do_decide(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        at = stamp(int(command.options["at"]))
        participants = [key.encode() for key in command.args[1:]]
        self._send(api.Decide(txn, command.options["anchor"].encode(), at, participants))

    def _do_resolve(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        keys = [key.encode() for key in command.args[1:]]
        self._send(
            api.Resolve(txn.attempt, stamp(int(command.options["at"])), keys, "own" in command.options)
        )

    def _do_recover(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        self._send(
            api.Recover(
                txn.attempt,
                command.options["anchor"].encode(),
                "force" in command.options,
                "own" in command.options,
            )
        )

    def _do_forget(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        self._send(api.Forget(txn.attempt, command.options["anchor"].encode()))

    def _do_release(self, command: Command) -> None:
        name, txn, token = self._txn(command)
        self._send(api.Release(txn, token, self.spans[name][0][0] if name in self.spans else b"a"))

    def _do_check(self, command: Command) -> None:
        name, txn, _ = self._txn(command)
        spans: list[api.Span] = [(start, end) for start, end, _ in self.spans[name]]
        self._send(api.Validate(txn, self.spans[name][0][2], spans, Timestamp(0)))

    def _do_splitat(self, command: Command) -> None:
        self._send(api.SplitAt(key_of_word(command.args[0]), RangeId(int(command.args[1]))))

    # -- environment -----------------------------------------------------------------------------------------

    def _do_apply(self, command: Command) -> None:
        at = self.at
        count = int(command.args[0]) if command.args else len(at.log)
        entries = [log_entry(at.appended + 1 + i, at.term, each) for i, each in enumerate(at.log[:count])]
        effects = apply_entries(at.state, entries)
        at.log = at.log[len(effects) :]
        at.appended += len(effects)
        at.applied |= {entry.index: entry for entry in entries[: len(effects)]}
        if len(effects) < len(entries):
            self.say("applying waits for ingests")
        for effect in effects:
            if effect.verdict:
                self.say(f"verdict {effect.verdict.name}")
            if effect.right is not None:
                self.say(f"born {format_descriptor(effect.right)}")
                handover = (
                    at.leaseholder.on_split_applied(effect.right, 6) if at.leaseholder.serving else None
                )
                self.handovers[effect.right.range_id] = handover
                at.carry_out()
            at.leaseholder.on_applied(effect)
            at.carry_out()

    def _do_transfer(self, command: Command) -> None:
        payload = self.at.leaseholder.freeze(int(command.options.get("locks", HANDOVER_LOCKS_MAX)))
        handover = decode_handover(payload, self.at.term + 1)
        if handover is None:
            self.say("handed over no table")
        elif handover.is_arriving:
            self.say("offered the locks in pieces")
        else:
            self.say("handed over " + (" ".join(name_of(entry) for entry in handover.entries) or "nothing"))
        self._do_newterm(command, handover)

    def _do_piece(self, command: Command) -> None:
        at = self.at
        assert at.handover is not None and at.handover.table is not None
        if command.args:
            at.handover = None
        else:
            assert add_piece(at.handover, next(at.pieces, b""))
            count = sum(
                len(entry.points) + len(list(entry.spans)) for entry in at.handover.table.entries.values()
            )
            self.say(f"locks received: {count}" if at.handover.is_arriving else "all pieces have arrived")
        at.serve()
        self.say("serving" if at.leaseholder.serving else "not serving")

    def _do_newterm(self, command: Command, handover: Handover | None = None) -> None:
        at = self.at
        at.leaseholder.stop()
        at.carry_out()
        lost = int(command.options.get("lost", "0"))
        commands = at.log[: len(at.log) - lost]
        at.log = []
        for each in commands:
            at.appended += 1
            apply_entries(at.state, [log_entry(at.appended, at.term, each)])
        at.term += 1
        at.appended += 1
        at.lead(handover)

    def _do_report(self, command: Command) -> None:
        _, txn, token = self._txn(command)
        entry = LockEntry(txn, token)
        entry.downgrade_number = 0
        for word in command.args[1:]:
            start, _, end = word.rstrip("!").encode().partition(b"..")
            mode = 2 if word.endswith("!") else 1
            if end:
                entry.spans.add(start, end, mode)
            else:
                entry.points[start] = mode
        if anchors := self._keys(command, "sealed"):
            entry.state, entry.writes = EntryState.PROPOSED, dict.fromkeys(anchors)
        if "successor" in command.options:
            entry.successor = make_txn(command.options["successor"], txn.age_ts)
        self.reports.append(entry)

    def _do_reclaim(self, command: Command) -> None:
        self.at.leaseholder.on_reports({} if command.args else {NodeId(1): self.reports})
        self.reports = []
        self.at.carry_out()

    def _do_recalled(self, command: Command) -> None:
        self.at.leaseholder.on_recalled(self._txn(command)[1].attempt)
        self.at.carry_out()

    def _do_silent(self, command: Command) -> None:
        self.at.leaseholder.on_silent_gateway(NodeId(1))
        self.at.carry_out()

    def _do_birth(self, command: Command) -> None:
        range_id = RangeId(int(command.args[0]))
        handover = None if command.options.get("handover") == "no" else self.handovers[range_id]
        self._begin(range_id, handover)

    def _do_on(self, command: Command) -> None:
        self.at = self.ranges[int(command.args[0])]

    def _do_time(self, command: Command) -> None:
        end = self.time.now_us + int(command.args[0])
        while True:
            due = sorted(wake for wake in self.wakes if wake[0] <= end)
            if not due:
                break
            self.wakes.remove(due[0])
            self.time.now_us = max(self.time.now_us, due[0][0])
            each = self.ranges[due[0][1]]
            if not each.leaseholder.serving:
                each.serve()
            each.leaseholder.on_time()
            each.carry_out()
        self.time.now_us = max(self.time.now_us, end)

    def _do_lease(self, command: Command) -> None:
        self.at.lease = command.args[0] == "on"
        self.at.accepts = command.options.get("proposals") != "no"
        if self.at.lease:
            self.at.leaseholder.on_lease()
            self.at.carry_out()

    def _do_clockerror(self, command: Command) -> None:
        self.time.own_error_us = int(command.args[0])

    def _do_early(self, command: Command) -> None:
        number = self.at.state.range_id
        self.wakes = [wake for wake in self.wakes if wake[1] != number]
        self.at.leaseholder.on_time()
        self.at.carry_out()

    def _do_ticks(self, command: Command) -> None:
        self.time.reading_us = int(command.args[0])

    def _do_drop(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        record = self.at.leaseholder.drop_dead(txn.attempt)
        self.at.carry_out()
        if record is not None:
            self.say(f"to be recovered, anchor {record.anchor.decode()}")

    def _do_ask(self, command: Command) -> None:
        ask, silent = self.at.leaseholder.gateways_to_ask(self.time.now_us, late="late" in command.args)
        self.say("asked: " + (" ".join(name_of(entry) for entry in ask) or "nobody"))
        if silent:
            self.say("silent: " + " ".join(attempt.rstrip(b".").decode() for attempt in silent))

    def _do_alive(self, command: Command) -> None:
        _, txn, _ = self._txn(command)
        self.at.leaseholder.on_alive(txn.attempt, self.time.now_us)

    def _do_replicas(self, command: Command) -> None:
        self.at.log.append(Config(tuple(make_replica_id(NodeId(int(node)), 1) for node in command.args)))

    def _do_gc(self, command: Command) -> None:
        here = self.at.state.descriptor
        at = stamp(int(command.args[0]))
        self.at.propose(GcCommand(self.at.term, here.generation, at, here.start, here.end, 100))

    def _do_outcomegc(self, command: Command) -> None:
        here = self.at.state.descriptor
        before = Timestamp(int.from_bytes(command.args[0].encode().ljust(8, b"."), "big"))
        self.at.propose(OutcomeGcCommand(self.at.term, here.generation, before, here.start, here.end, 100))

    # -- inspection ------------------------------------------------------------------------------------------

    def _do_show(self, command: Command) -> None:
        holder = self.at.leaseholder
        serving = f"read_ts={format_stamp(holder.read_ts)}" if holder.serving else "not serving yet"
        self.say(f"{format_descriptor(self.at.state.descriptor)} term {self.at.term} {serving}")
        for entry in holder.locks.entries.values():
            bound = f" bound={format_stamp(entry.bound)}" if entry.bound else ""
            self.say(f"{name_of(entry)} {entry.state.name.lower()}{bound} {' '.join(items_of(entry))}")
        for waiter in holder.locks.waiters():
            self.say(f"waits: {name_of(waiter.entry)} {' '.join(format_item(item) for item in waiter.items)}")

    def _do_records(self, command: Command) -> None:
        state = self.at.state
        self.say(f"max_applied_ts={format_stamp(state.max_applied_ts)}")
        for record in state.prepares.values():
            writes = ",".join(key.decode() for key, _ in prepared_writes(state, record))
            name = record.txn.attempt.rstrip(b".").decode()
            self.say(
                f"prepared {name} {writes} bound={format_stamp(record.bound)} anchor={record.anchor.decode()}"
            )
        for decision in state.decisions.values():
            self.say(f"decided {decision.attempt.rstrip(b'.').decode()} at={format_stamp(decision.at)}")
