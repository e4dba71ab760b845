"""The replicated state of a range: what every replica computes alike from its log.

Applying is deterministic: the same entries give the same engine bytes on every replica, whatever the node, the time
and the batch boundaries. Effects and the applied index go into one engine batch, so recovery replays from
the applied index.

Invariants (checked by `validate`):
1. `max_applied_ts` >= every version written here (rule T4).
2. A command of another term or generation changes nothing (rule C1).
3. An attempt has at most one outcome; a decision applies only while its prepare record exists (rule M5).
4. A prepare record's writes lie inside the descriptor.
5. A frozen range has no prepare or decision record, and no command changes it but the thaw (rule G14).

It does not know locks, leases or time. Driven by `txndb.ranges.replica`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from operator import itemgetter

import msgspec
from msgspec.structs import replace

from txndb.encoding.keys import data_span
from txndb.errors import InternalError
from txndb.ids import TIMESTAMP_MAX, AttemptId, RangeId, ReplicaId, Timestamp, attempt_start
from txndb.raft.types import KIND_CONFIG, Config, Entry
from txndb.ranges import keys
from txndb.ranges.api import OutcomeStatus, Settlement, TxnMeta, Write
from txndb.ranges.command import (
    AbortCommand,
    ChecksumCommand,
    ClearCommand,
    CloseCommand,
    Command,
    DecideCommand,
    FenceCommand,
    FixBoundCommand,
    ForgetCommand,
    ForgetManyCommand,
    FreezeCommand,
    GcCommand,
    IngestCommand,
    MergeCommand,
    OnePhaseCommand,
    OutcomeGcCommand,
    PrepareCommand,
    ResolveCommand,
    SetMergeableCommand,
    SettleCommand,
    SplitCommand,
    ThawCommand,
    decode_command,
)
from txndb.ranges.deadspans import DeadSpans
from txndb.ranges.descriptor import FIRST_NEIGHBOUR, RangeDescriptor
from txndb.ranges.pages import PageCache
from txndb.ranges.sizes import SizeSketch
from txndb.storage import mvcc
from txndb.storage.engine import Engine, WriteBatch

RAFT_INITIAL_INDEX = 10
"""A new range's log begins after this index, so that a fresh replica always needs a snapshot."""
RAFT_INITIAL_TERM = 5


class OutcomeRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The outcome of an attempt, in its anchor's range. It lists the participants until all have resolved (rule M5)."""

    status: int
    at: Timestamp
    participants: list[bytes]


_key_of = itemgetter(0)

WRITTEN_APART_MAX = 64
"""A write of more keys than this invalidates the caches for the whole span around them, not key by key."""

UNBOUNDED = TIMESTAMP_MAX
"""The bound of writes that are staged: no reader waits for them. Records from before cluster version 9 have
2^63 - 1, which means the same until 2041, and afterwards only makes readers wait."""


class PrepareRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A participant's undecided writes. They are not visible, and every leader locks them exclusively (rule L1)."""

    txn: TxnMeta
    bound: Timestamp
    anchor: bytes
    writes: list[Write]


class ListingPrepareRecord(PrepareRecord, frozen=True, array_like=True, gc=False):
    """The anchor's record of a parallel commit (rule M8). Other records lack the field, so that replicas of different
    releases store the same bytes."""

    listed_keys: list[bytes] = []


class PreparedAttempt:
    """An attempt's prepare record in memory: the parts it was prepared in, each a record of its own in the engine."""

    __slots__ = ("anchor", "bound", "is_complete", "listed_keys", "parts", "txn")

    def __init__(self, record: ListingPrepareRecord | PrepareCommand) -> None:
        self.txn = record.txn
        self.bound = record.bound
        """The bound of the first part. Readers at or above it wait (M3)."""
        self.anchor = record.anchor
        self.listed_keys = record.listed_keys
        """At the anchor of a parallel commit, every key that the attempt writes (M8)."""
        self.is_complete = False
        """Whether the bound was fixed after all parts: there is a record of it, and no further part comes."""
        self.parts: dict[int, Sequence[Write]] = {}
        """The writes of each part. They are tuples, because Python's garbage collector scans lists repeatedly."""

    @property
    def writes(self) -> list[Write]:
        """All writes, by key."""
        return sorted(chain.from_iterable(self.parts.values()), key=_key_of)

    def missing(self, writes: list[Write]) -> list[Write]:
        """Return the `writes` (sorted, as every part is) that are not prepared yet. After a split, parts are cut at
        other keys than before, so a part may be half prepared (R5)."""
        first = writes[0][0]
        last = writes[-1][0]
        held = {
            write[0]
            for part in self.parts.values()
            if part[0][0] <= last and first <= part[-1][0]
            for write in part
        }
        return [write for write in writes if write[0] not in held] if held else writes

    def add(self, number: int, writes: list[Write]) -> None:
        self.parts[number] = tuple(writes)

    def fix(self, bound: Timestamp) -> None:
        """Fix the bound once all parts are prepared. Readers at or above it wait."""
        self.bound = bound
        self.is_complete = True

    def part_of(self, start: bytes, end: bytes) -> int | None:
        """Return the lowest part whose span of keys overlaps [start, end), if any."""
        meeting = [n for n, part in self.parts.items() if part[0][0] < end and start <= part[-1][0]]
        return min(meeting, key=lambda number: self.parts[number][0][0], default=None)

    def first_key(self) -> bytes:
        """The lowest key not resolved yet."""
        return min(part[0][0] for part in self.parts.values())

    def lowest_part(self) -> int:
        """The part that holds `first_key`."""
        if len(self.parts) == 1:
            return next(iter(self.parts))
        return min(self.parts, key=lambda number: self.parts[number][0][0])

    def record(self, writes: Sequence[Write]) -> PrepareRecord:
        """The engine's record of one part."""
        if self.listed_keys:
            return ListingPrepareRecord(self.txn, self.bound, self.anchor, list(writes), self.listed_keys)
        return PrepareRecord(self.txn, self.bound, self.anchor, list(writes))


class DecisionRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A decision whose participants have not all resolved; kept beside its outcome until `Forget` (rule M5)."""

    attempt: AttemptId
    anchor: bytes
    at: Timestamp
    participants: list[bytes]


class Applied(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The part of a range's state that every engine batch writes."""

    index: int
    term: int
    max_applied_ts: Timestamp


class RangeSettings(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rarely changing part of a range's state: the descriptor and the thresholds."""

    descriptor: RangeDescriptor
    outcome_gc_ts: Timestamp
    gc_threshold: Timestamp
    closed_ts: Timestamp = Timestamp(0)
    freeze: FreezeCommand | None = None


class UninitializedMarker(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Takes the place of a replica's state in the engine. Since cluster version 3."""

    replica_id: ReplicaId
    partial: RangeDescriptor | None = None
    """Chunks of a snapshot may lie in this descriptor's spans (G8)."""
    merged_away: bool = False
    """The range was merged into its left neighbour, and its tombstone is still to be written (P3)."""
    former: RangeDescriptor | None = None
    """The descriptor of the deleted state, by which replica GC checks whether the range still exists (G5)."""


class Verdict(enum.IntEnum):
    """The result of applying a command."""

    APPLIED = 0
    OTHER_TERM = 1
    OTHER_GENERATION = 2
    OUTCOME_EXISTS = 3
    TOO_OLD = 4
    NO_RECORD = 5
    NO_NEIGHBOUR = 6
    """A merge found no frozen range here: this replica cannot go on without a snapshot."""
    PREPARED = 7
    """An abort or a fence did nothing, because a parallel commit is prepared here (rule M8)."""


class Effect(msgspec.Struct, frozen=True, gc=False):
    """The result of one applied entry, for the leaseholder that proposed it."""

    index: int
    term: int
    command: Command | None
    verdict: Verdict
    outcome: OutcomeRecord | None = None
    right: RangeDescriptor | None = None
    resume: bytes = b""
    """Where a batch of GC stopped. It is empty if nothing is left."""
    part: Sequence[Write] = ()
    """The writes that a resolve has made visible, or dropped."""
    resume_after: bytes = b""
    """For outcome GC: the last attempt examined among those anchored at `resume`."""
    read_ts: Timestamp = Timestamp(0)
    """For a merge: the highest timestamp at which the right range was read."""
    pairs: Iterator[tuple[bytes, bytes]] | None = None
    """For a checksum: the state at this entry."""
    settled: Sequence[Settlement] = ()
    """The settlements that have made all of their attempt's writes here visible."""


_encode = msgspec.msgpack.Encoder().encode
_decode_outcome = msgspec.msgpack.Decoder(OutcomeRecord).decode
_decode_prepare = msgspec.msgpack.Decoder(ListingPrepareRecord).decode
_decode_decision = msgspec.msgpack.Decoder(DecisionRecord).decode
_decode_applied = msgspec.msgpack.Decoder(Applied).decode
_decode_settings = msgspec.msgpack.Decoder(RangeSettings).decode
_READ_THE_ENGINE = (GcCommand, OutcomeGcCommand, ChecksumCommand)


class RangeState:
    """One replica's applied state, with its prepare and unfinished decision records in memory."""

    def __init__(
        self,
        engine: Engine,
        replica_id: ReplicaId,
        settings: RangeSettings,
        applied: Applied,
    ) -> None:
        self.engine = engine
        self.replica_id = replica_id
        self.descriptor = settings.descriptor
        self.range_id = settings.descriptor.range_id
        self.outcome_gc_ts = settings.outcome_gc_ts
        self.gc_threshold = settings.gc_threshold
        self.closed_ts = settings.closed_ts
        self.freeze = settings.freeze
        self.applied_index = applied.index
        self.applied_term = applied.term
        self.max_applied_ts = applied.max_applied_ts
        self.prepares: dict[bytes, PreparedAttempt] = {}
        self.dead = DeadSpans()
        """The spans in which scans have found only deleted rows."""
        self.pages = PageCache()
        self.measured_bytes = 0
        """The size of all pairs at the last measurement."""
        self.unmeasured_bytes = 0
        """The bytes applied since then. It is negative while there is no need to measure again."""
        self.size_bytes = 0
        """The size shown to operators: the measured size plus everything applied since."""
        self.sketch = SizeSketch()
        self.right_sketches: dict[RangeId, SizeSketch] = {}
        """The sketches of right halves, until the store opens their replicas."""
        self._fresh_outcomes: dict[bytes, OutcomeRecord] = {}
        """The outcomes in the batch that is being built, by key. The engine does not show them yet."""
        self.decisions: dict[bytes, DecisionRecord] = {}
        self._load_records()
        self._handlers: dict[type[Command], Callable[..., Effect]] = {
            OnePhaseCommand: self._on_one_phase,
            PrepareCommand: self._on_prepare,
            DecideCommand: self._on_decide,
            AbortCommand: self._on_abort,
            ResolveCommand: self._on_resolve,
            ForgetCommand: self._on_forget,
            ForgetManyCommand: self._on_forget_many,
            FenceCommand: self._on_fence,
            SettleCommand: self._on_settle,
            SplitCommand: self._on_split,
            GcCommand: self._on_gc,
            OutcomeGcCommand: self._on_outcome_gc,
            ClearCommand: self._on_clear,
            IngestCommand: self._on_ingest,
            FixBoundCommand: self._on_bound,
            FreezeCommand: self._on_freeze,
            ThawCommand: self._on_thaw,
            MergeCommand: self._on_merge,
            SetMergeableCommand: self._on_mergeable,
            CloseCommand: self._on_close,
            ChecksumCommand: self._on_checksum,
        }

    def _load_records(self) -> None:
        prefix = keys.prepare_prefix(self.range_id)
        for key, value in self.engine.iterate(prefix, keys.prefix_end(prefix)):
            record = _decode_prepare(value)
            prepared = self.prepares.setdefault(record.txn.attempt, PreparedAttempt(record))
            number = keys.decode_prepare_part(key)
            if number == keys.BOUND_PART:
                prepared.fix(record.bound)
            else:
                prepared.add(number, record.writes)
        prefix = keys.decision_prefix(self.range_id)
        for _, value in self.engine.iterate(prefix, keys.prefix_end(prefix)):
            decision = _decode_decision(value)
            self.decisions[decision.attempt] = decision

    @classmethod
    def load(cls, engine: Engine, range_id: RangeId) -> RangeState | None:
        """Read a range's state; None where this store holds no initialised replica of it."""
        settings = engine.get(keys.settings_key(range_id))
        applied = engine.get(keys.applied_key(range_id))
        replica = engine.get(keys.replica_key(range_id))
        if settings is None or applied is None or replica is None:
            return None
        return cls(
            engine,
            ReplicaId(int.from_bytes(replica, "big")),
            _decode_settings(settings),
            _decode_applied(applied),
        )

    # -- applying ------------------------------------------------------------------------------------------

    def apply(self, entries: Sequence[Entry]) -> list[Effect]:
        """Apply committed entries in order, in as few engine batches as possible, and return their effects."""
        batch = WriteBatch()
        effects: list[Effect] = []
        for entry in entries:
            if entry.index != self.applied_index + 1:
                raise InternalError(
                    f"range {self.range_id}: applied {self.applied_index}, next entry {entry.index}"
                )
            self.applied_index = entry.index
            self.applied_term = entry.term
            if entry.kind == KIND_CONFIG:
                self._set_config(batch, Config.decode(entry.data))
                effects.append(Effect(entry.index, entry.term, None, Verdict.APPLIED))
            elif not entry.data:
                effects.append(Effect(entry.index, entry.term, None, Verdict.APPLIED))
            else:
                command = decode_command(entry.data)
                if isinstance(command, _READ_THE_ENGINE) and batch.ops:
                    # These read what earlier entries wrote, so all replicas must end the batch here to read alike.
                    self._write_out(batch, entry.index - 1)
                    batch = WriteBatch()
                effects.append(self._apply_command(batch, entry, command))
                if effects[-1].verdict is Verdict.NO_NEIGHBOUR:
                    self.applied_index -= 1
                    break
                if isinstance(command, OutcomeGcCommand):  # the next entry must not see what it collects
                    self._write_out(batch, entry.index)
                    batch = WriteBatch()
        self._write_out(batch, self.applied_index)
        return effects

    def _write_out(self, batch: WriteBatch, index: int) -> None:
        applied = Applied(index, self.applied_term, self.max_applied_ts)
        batch.put(keys.applied_key(self.range_id), _encode(applied))
        self.engine.write(batch)
        self.unmeasured_bytes += batch.bytes
        self.size_bytes += batch.bytes
        self.sketch.unplaced_bytes += batch.bytes
        self._fresh_outcomes.clear()

    def _apply_command(self, batch: WriteBatch, entry: Entry, command: Command) -> Effect:
        if command.term != entry.term:
            return Effect(entry.index, entry.term, command, Verdict.OTHER_TERM)
        frozen = self.freeze is not None and not isinstance(command, ThawCommand)
        if command.generation != self.descriptor.generation or frozen:
            return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
        handler = self._handlers[type(command)]
        return handler(batch, entry, command)

    def _settings(self) -> RangeSettings:
        return RangeSettings(
            self.descriptor, self.outcome_gc_ts, self.gc_threshold, self.closed_ts, self.freeze
        )

    def _put_settings(self, batch: WriteBatch) -> None:
        batch.put(keys.settings_key(self.range_id), _encode(self._settings()))

    def set_descriptor(self, batch: WriteBatch, descriptor: RangeDescriptor) -> None:
        """Replace the descriptor as of this batch (G7)."""
        self.descriptor = descriptor
        self._put_settings(batch)

    def _set_config(self, batch: WriteBatch, config: Config) -> None:
        if config != self.descriptor.config:
            self.set_descriptor(batch, self.descriptor.with_config(config))

    def _write_versions(self, batch: WriteBatch, writes: Sequence[Write], at: Timestamp) -> None:
        if writes:
            keys = list(map(_key_of, writes))
            self._invalidate_caches(min(keys), max(keys), keys if len(keys) <= WRITTEN_APART_MAX else None)
            mvcc.write_all(batch, writes, at)
        if at > self.max_applied_ts:
            self.max_applied_ts = at  # replicated, so that every later leader goes above it (T4)

    def _invalidate_caches(self, lowest: bytes, highest: bytes, written: list[bytes] | None = None) -> None:
        """Invalidate dead spans and cached pages for the `written` keys, or for all from `lowest` to `highest`."""
        # Rule C1 rejects such a command. A write outside the range would never be seen again.
        if lowest < self.descriptor.start or highest >= self.descriptor.end:
            raise InternalError(f"range {self.range_id}: a write lies outside the range's boundaries")
        if written is not None:
            for key in written if self.dead.spans else ():
                self.dead.on_write(key)
            for key in written if self.pages.starts else ():
                self.pages.on_write(key)
        else:
            self.dead.on_writes(lowest, highest)
            self.pages.on_writes(lowest, highest)

    # -- outcomes ------------------------------------------------------------------------------------------

    def outcome(self, attempt: AttemptId, anchor: bytes) -> OutcomeRecord | None:
        """The recorded outcome of an attempt anchored here."""
        key = keys.outcome_key(anchor, attempt)
        fresh = self._fresh_outcomes.get(key)
        if fresh is not None:
            return fresh
        value = self.engine.get(key)
        return None if value is None else _decode_outcome(value)

    def too_old(self, attempt: AttemptId) -> bool:
        """Whether the attempt is so old that its outcome may have been collected (rule M6)."""
        return attempt_start(attempt) < self.outcome_gc_ts

    def _put_outcome(
        self, batch: WriteBatch, attempt: AttemptId, anchor: bytes, record: OutcomeRecord
    ) -> None:
        key = keys.outcome_key(anchor, attempt)
        batch.put(key, _encode(record))
        self._fresh_outcomes[key] = record

    def _drop_prepare(self, batch: WriteBatch, attempt: AttemptId) -> PreparedAttempt | None:
        prepared = self.prepares.pop(attempt, None)
        if prepared is not None:
            for number in prepared.parts:
                batch.delete(keys.prepare_key(self.range_id, attempt, number))
            self._drop_bound(batch, attempt, prepared)
        return prepared

    def _drop_bound(self, batch: WriteBatch, attempt: AttemptId, prepared: PreparedAttempt) -> None:
        if prepared.is_complete:
            batch.delete(keys.prepare_key(self.range_id, attempt, keys.BOUND_PART))

    def _put_part(self, batch: WriteBatch, range_id: RangeId, prepared: PreparedAttempt, number: int) -> None:
        record = prepared.record(prepared.parts[number])
        batch.put(keys.prepare_key(range_id, prepared.txn.attempt, number), _encode(record))

    # -- handlers, one per command -------------------------------------------------------------------------

    def _on_one_phase(self, batch: WriteBatch, entry: Entry, command: OnePhaseCommand) -> Effect:
        existing = self.outcome(command.attempt, command.anchor)
        if existing is not None:
            return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
        if self.too_old(command.attempt):
            return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
        self._write_versions(batch, command.writes, command.at)
        record = OutcomeRecord(OutcomeStatus.COMMITTED, command.at, [])
        self._put_outcome(batch, command.attempt, command.anchor, record)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)

    def _on_prepare(self, batch: WriteBatch, entry: Entry, command: PrepareCommand) -> Effect:
        attempt = command.txn.attempt
        existing = self._outcome_against(command)
        if existing is not None:
            return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
        if self.too_old(attempt):
            return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
        prepared = self.prepares.get(attempt)
        if prepared is None:
            prepared = self.prepares[attempt] = PreparedAttempt(command)
            missing = command.writes
            number = 0
        else:
            missing = prepared.missing(command.writes)
            number = max(prepared.parts) + 1  # derived from stored parts, as after a restart
        if missing:
            prepared.add(number, missing)
            self._put_part(batch, self.range_id, prepared, number)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _outcome_against(self, command: PrepareCommand) -> OutcomeRecord | None:
        """Return the outcome at the anchor, or the fence at a written key, that refuses a prepare."""
        attempt = command.txn.attempt
        if not command.parallel:
            return self.outcome(attempt, command.anchor) if self.descriptor.contains(command.anchor) else None
        for key, _ in command.writes:
            outcome = self.outcome(attempt, key)
            if outcome is not None:
                return outcome
        return None

    def unprepared(self, attempt: AttemptId, wanted: list[bytes]) -> list[bytes]:
        """Return those of the keys that the attempt has not prepared here."""
        prepared = self.prepares.get(attempt)
        held = {key for key, _ in prepared.writes} if prepared is not None else ()
        return [key for key in wanted if key not in held]

    def _on_fence(self, batch: WriteBatch, entry: Entry, command: FenceCommand) -> Effect:
        """A fence is stored as an ABORTED outcome under the fenced key. So it follows the key through splits and
        merges, and is collected only when `outcome_gc_ts` refuses the prepare instead (M8)."""
        attempt = command.attempt
        key = command.key
        if not self.unprepared(attempt, [key]):
            return Effect(entry.index, entry.term, command, Verdict.PREPARED)
        if not self.too_old(attempt) and self.outcome(attempt, key) is None:
            self._put_outcome(batch, attempt, key, OutcomeRecord(OutcomeStatus.ABORTED, Timestamp(0), []))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def undecided(self, attempt: AttemptId) -> PreparedAttempt | None:
        """Return the anchor's record of a parallel commit, whose client may already know that it committed (M8)."""
        prepared = self.prepares.get(attempt)
        return prepared if prepared is not None and prepared.listed_keys else None

    def _on_ingest(self, batch: WriteBatch, entry: Entry, command: IngestCommand) -> Effect:
        if command.versions and command.at <= self.gc_threshold:
            # A deletion that came after it may have been collected: the row would be back.
            return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
        self._write_versions(batch, command.writes, command.at)
        if command.versions:
            self._invalidate_caches(command.lowest, command.highest)
            batch.add(command.versions, len(entry.data))
            self.sketch.place(command.lowest, len(entry.data))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_bound(self, batch: WriteBatch, entry: Entry, command: FixBoundCommand) -> Effect:
        prepared = self.prepares.get(command.attempt)
        if prepared is None:
            return Effect(entry.index, entry.term, command, Verdict.NO_RECORD)
        if not prepared.is_complete:
            prepared.fix(command.bound)
            record = prepared.record([])
            batch.put(keys.prepare_key(self.range_id, command.attempt, keys.BOUND_PART), _encode(record))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_decide(self, batch: WriteBatch, entry: Entry, command: DecideCommand) -> Effect:
        existing = self.outcome(command.attempt, command.anchor)
        if existing is not None:
            return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
        if command.attempt not in self.prepares:
            return Effect(entry.index, entry.term, command, Verdict.NO_RECORD)
        record = OutcomeRecord(OutcomeStatus.COMMITTED, command.at, command.participants)
        self._put_outcome(batch, command.attempt, command.anchor, record)
        decision = DecisionRecord(command.attempt, command.anchor, command.at, command.participants)
        self.decisions[command.attempt] = decision
        batch.put(keys.decision_key(self.range_id, command.attempt), _encode(decision))
        if len(self.prepares[command.attempt].parts) == 1:  # several parts are resolved one by one
            prepared = self._drop_prepare(batch, command.attempt)
            if prepared is not None:
                self._write_versions(batch, prepared.writes, command.at)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)

    def _on_abort(self, batch: WriteBatch, entry: Entry, command: AbortCommand) -> Effect:
        existing = self.outcome(command.attempt, command.anchor)
        if existing is not None:
            return Effect(entry.index, entry.term, command, Verdict.OUTCOME_EXISTS, existing)
        if self.too_old(command.attempt) and command.attempt not in self.prepares:
            return Effect(entry.index, entry.term, command, Verdict.TOO_OLD)
        if not command.force and self.undecided(command.attempt) is not None:
            return Effect(entry.index, entry.term, command, Verdict.PREPARED)
        # An attempt that is still prepared at its anchor is undecided, however old, and cannot be decided without that
        # record (M6).
        record = OutcomeRecord(OutcomeStatus.ABORTED, Timestamp(0), [])
        self._put_outcome(batch, command.attempt, command.anchor, record)
        self._drop_prepare(batch, command.attempt)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, record)

    def _on_resolve(self, batch: WriteBatch, entry: Entry, command: ResolveCommand) -> Effect:
        """Resolve one part. The effect's `resume` is the lowest key of the remaining parts."""
        prepared = self.prepares.get(command.attempt)
        if prepared is None:
            return Effect(entry.index, entry.term, command, Verdict.APPLIED)
        number = prepared.part_of(command.key, command.key + b"\0") if command.key else None
        if number is None:
            number = prepared.lowest_part()
        writes = prepared.parts.pop(number)
        batch.delete(keys.prepare_key(self.range_id, command.attempt, number))
        if command.at:
            self._write_versions(batch, writes, command.at)
        resume = b""
        if prepared.parts:
            resume = prepared.first_key()
        else:
            del self.prepares[command.attempt]
            self._drop_bound(batch, command.attempt, prepared)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=resume, part=writes)

    def _on_settle(self, batch: WriteBatch, entry: Entry, command: SettleCommand) -> Effect:
        settled = []
        for settlement in command.settlements:
            prepared = self.prepares.get(settlement.attempt)
            if prepared is None:
                continue
            if settlement.participants:
                decide = DecideCommand(
                    term=0,
                    generation=0,
                    attempt=settlement.attempt,
                    at=settlement.at,
                    anchor=prepared.anchor,
                    participants=settlement.participants,
                )
                self._on_decide(batch, entry, decide)
            else:
                self._on_resolve(
                    batch,
                    entry,
                    ResolveCommand(term=0, generation=0, attempt=settlement.attempt, at=settlement.at),
                )
            if settlement.attempt not in self.prepares:
                settled.append(settlement)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, settled=settled)

    def _on_forget(self, batch: WriteBatch, entry: Entry, command: ForgetCommand) -> Effect:
        existing = self.outcome(command.attempt, command.anchor)
        if existing is not None and existing.participants:
            settled = OutcomeRecord(existing.status, existing.at, [])
            self._put_outcome(batch, command.attempt, command.anchor, settled)
        if self.decisions.pop(command.attempt, None) is not None:
            batch.delete(keys.decision_key(self.range_id, command.attempt))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_forget_many(self, batch: WriteBatch, entry: Entry, command: ForgetManyCommand) -> Effect:
        for attempt in command.attempts:
            decision = self.decisions.pop(attempt, None)
            if decision is not None:
                self._put_outcome(
                    batch, attempt, decision.anchor, OutcomeRecord(OutcomeStatus.COMMITTED, decision.at, [])
                )
                batch.delete(keys.decision_key(self.range_id, attempt))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_split(self, batch: WriteBatch, entry: Entry, command: SplitCommand) -> Effect:
        left = self.descriptor
        if not left.start < command.cut < left.end or left.outgoing:
            return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
        generation = left.generation + 1
        right = RangeDescriptor(
            command.right_id,
            command.cut,
            left.end,
            command.right_replicas,
            generation,
            # Its replicas count from 1. Earlier releases, whose splits are never mergeable, pass the left's count on.
            2 if command.mergeable else left.next_sequence,
            mergeable=command.mergeable,
            neighbour=left.neighbour,
            merged_id_max=left.merged_id_max,
        )
        self.unmeasured_bytes = max(self.unmeasured_bytes, 0)
        right_sketch = self.sketch.split(command.cut)
        neighbour = left.neighbour and right.range_id
        self.set_descriptor(batch, replace(left, end=command.cut, generation=generation, neighbour=neighbour))
        for attempt, prepared in list(self.prepares.items()):
            self._divide_prepare(batch, AttemptId(attempt), prepared, command)
        for decision in [record for record in self.decisions.values() if record.anchor >= command.cut]:
            del self.decisions[decision.attempt]
            batch.delete(keys.decision_key(self.range_id, decision.attempt))
            batch.put(keys.decision_key(command.right_id, decision.attempt), _encode(decision))
        local_replica = next(
            (replica for replica in right.replicas if keys.same_node(replica, self.replica_id)), None
        )
        if local_replica is None:
            # A learner, or a replica added later from an older snapshot: the right half has no replica here.
            for start, end in keys.replicated_spans(right):
                batch.delete_range(start, end)
            return Effect(entry.index, entry.term, command, Verdict.APPLIED)
        self._put_right_half(batch, right, local_replica)
        self.right_sketches[right.range_id] = right_sketch
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, right=right)

    def _put_right_half(self, batch: WriteBatch, right: RangeDescriptor, replica_id: ReplicaId) -> None:
        """Write the initial state of the right half, apart from its share of the records (R1, T4)."""
        settings = RangeSettings(right, self.outcome_gc_ts, self.gc_threshold, self.closed_ts)
        batch.put(keys.settings_key(right.range_id), _encode(settings))
        applied = Applied(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, self.max_applied_ts)
        batch.put(keys.applied_key(right.range_id), _encode(applied))
        batch.put(keys.replica_key(right.range_id), replica_id.to_bytes(8, "big"))

    def _divide_prepare(
        self, batch: WriteBatch, attempt: AttemptId, prepared: PreparedAttempt, command: SplitCommand
    ) -> None:
        """Give each half the writes of its keys, with the same bound and anchor (R1). A half without writes gets no
        record (R4).
        """
        if prepared.is_complete and any(part[-1][0] >= command.cut for part in prepared.parts.values()):
            bound_key = keys.prepare_key(command.right_id, attempt, keys.BOUND_PART)
            batch.put(bound_key, _encode(prepared.record([])))
        for number, writes in list(prepared.parts.items()):
            right = [write for write in writes if write[0] >= command.cut]
            if not right:
                continue
            record = prepared.record(right)
            batch.put(keys.prepare_key(command.right_id, attempt, number), _encode(record))
            left = [write for write in writes if write[0] < command.cut]
            if left:
                prepared.parts[number] = left
                self._put_part(batch, self.range_id, prepared, number)
            else:
                del prepared.parts[number]
                batch.delete(keys.prepare_key(self.range_id, attempt, number))
        if not prepared.parts:
            del self.prepares[attempt]
            self._drop_bound(batch, attempt, prepared)

    def _on_mergeable(self, batch: WriteBatch, entry: Entry, command: SetMergeableCommand) -> Effect:
        self.set_descriptor(
            batch, replace(self.descriptor, mergeable=command.mergeable, generation=command.generation + 1)
        )
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_freeze(self, batch: WriteBatch, entry: Entry, command: FreezeCommand) -> Effect:
        if self.prepares or self.decisions or not command.left.may_merge(self.descriptor):
            return Effect(entry.index, entry.term, command, Verdict.OTHER_GENERATION)
        self.freeze = command
        self.set_descriptor(batch, replace(self.descriptor, generation=command.generation + 1))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_thaw(self, batch: WriteBatch, entry: Entry, command: ThawCommand) -> Effect:
        self.freeze = None
        self.set_descriptor(batch, replace(self.descriptor, generation=command.generation + 1))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_merge(self, batch: WriteBatch, entry: Entry, command: MergeCommand) -> Effect:
        """Merge the right range. Versions and outcomes are stored by key, so they need not move (R2)."""
        left = self.descriptor
        right = command.right
        other = RangeState.load(self.engine, right.range_id)
        if other is None or other.freeze is None or other.descriptor != right:
            return Effect(entry.index, entry.term, command, Verdict.NO_NEIGHBOUR)
        self.max_applied_ts = max(self.max_applied_ts, other.max_applied_ts)
        self.outcome_gc_ts = max(self.outcome_gc_ts, other.outcome_gc_ts)
        self.gc_threshold = max(self.gc_threshold, other.gc_threshold)
        self.closed_ts = max(self.closed_ts, other.closed_ts)
        merged = replace(
            left,
            end=right.end,
            generation=max(left.generation, right.generation) + 1,
            next_sequence=max(left.next_sequence, right.next_sequence),
            neighbour=right.neighbour or FIRST_NEIGHBOUR,
            merged_id_max=max(left.merged_id_max, right.merged_id_max, right.range_id),
        )
        self.set_descriptor(batch, merged)
        # What was cached for these keys before a split is out of date.
        self.dead.on_writes(right.start, right.end)
        self.pages.on_writes(right.start, right.end)
        self.unmeasured_bytes = 0
        self.sketch = SizeSketch()
        put_marker(batch, right.range_id, UninitializedMarker(other.replica_id, merged_away=True))
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, read_ts=other.freeze.read_ts)

    def _on_close(self, batch: WriteBatch, entry: Entry, command: CloseCommand) -> Effect:
        self.closed_ts = max(self.closed_ts, command.at)
        self._put_settings(batch)
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_checksum(self, batch: WriteBatch, entry: Entry, command: ChecksumCommand) -> Effect:
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, pairs=self.pairs())

    def _raise_gc_threshold(self, batch: WriteBatch, threshold: Timestamp) -> None:
        if threshold > self.gc_threshold:
            self.gc_threshold = threshold
            self._put_settings(batch)

    def _on_clear(self, batch: WriteBatch, entry: Entry, command: ClearCommand) -> Effect:
        self._raise_gc_threshold(batch, command.threshold)
        batch.delete_range(*data_span(command.start, command.end))
        self.dead.on_writes(command.start, command.end)
        self.pages.on_writes(command.start, command.end)
        self.sketch = SizeSketch()
        return Effect(entry.index, entry.term, command, Verdict.APPLIED)

    def _on_gc(self, batch: WriteBatch, entry: Entry, command: GcCommand) -> Effect:
        self._raise_gc_threshold(batch, command.threshold)
        page = mvcc.gc(
            self.engine,
            batch,
            command.start,
            command.end,
            command.threshold,
            rows_max=command.rows_max,
            examined_max=command.examined_max,
        )
        if page.removed:
            self.sketch = SizeSketch()
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=page.resume_key or b"")

    def _on_outcome_gc(self, batch: WriteBatch, entry: Entry, command: OutcomeGcCommand) -> Effect:
        if command.before > self.outcome_gc_ts:
            self.outcome_gc_ts = command.before
            self._put_settings(batch)
        before = command.before.to_bytes(8, "big")
        resume = after = b""
        for examined, (key, value) in enumerate(self._outcomes_from(command, before), 1):
            if key[-16:-8] < before:
                record = _decode_outcome(value)
                # An unresolved decision stays (M5), and so does an outcome that may just have been asked for (M7).
                if not record.participants and record.at < command.before:
                    batch.delete(key)
            if examined >= command.records_max:
                resume, after = keys.decode_outcome_key(key)
                break
        return Effect(entry.index, entry.term, command, Verdict.APPLIED, resume=resume, resume_after=after)

    def _outcomes_from(self, command: OutcomeGcCommand, before: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the outcome records that a batch may examine. A key ends in its attempt's 16 bytes, which begin with
        the start timestamp. Only one or two records that are too young are yielded per anchor: the rest are younger
        still, and a row that is written constantly has a million of them."""
        start, end = keys.outcome_span(command.start, command.end)
        if command.after:
            start = keys.outcome_key(command.start, AttemptId(command.after)) + b"\0"
        young_anchor = None
        while start:
            seek = b""
            for pair in self.engine.iterate(start, end):
                yield pair
                key = pair[0]
                if key[-16:-8] < before:
                    continue
                # Seek only at an anchor's second young record, because a single step is cheaper than a seek.
                if key[:-16] == young_anchor:
                    seek = keys.outcome_span(keys.decode_outcome_key(key)[0] + b"\0", command.end)[0]
                    break
                young_anchor = key[:-16]
            start = seek

    # -- birth, snapshots ----------------------------------------------------------------------------------

    def spans(self) -> list[tuple[bytes, bytes]]:
        """The engine spans that a snapshot of this range carries, apart from the applied state."""
        return keys.replicated_spans(self.descriptor)

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Return a stable view of everything that replicas must agree on. The settings are encoded again, because each
        release stores the fields that it knows."""
        header = _encode((self._settings(), self.applied_index, self.applied_term, self.max_applied_ts))
        return chain([(b"", header)], *[self.engine.iterate(start, end) for start, end in self.spans()])

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        if self.freeze is not None and (self.prepares or self.decisions):
            raise InternalError(f"invariant 5: range {self.range_id} is frozen with a transaction in it")
        for record in self.prepares.values():
            for key, _ in record.writes:
                if not self.descriptor.contains(key):
                    raise InternalError(
                        f"invariant 4: range {self.range_id} has a prepared key outside of it"
                    )
        stored = self.engine.get(keys.applied_key(self.range_id))
        if stored is None or _decode_applied(stored).index != self.applied_index:
            raise InternalError(
                f"range {self.range_id}: the stored applied index is not {self.applied_index}"
            )


def bootstrap_batch(
    batch: WriteBatch, descriptor: RangeDescriptor, replica_id: ReplicaId, max_applied_ts: Timestamp
) -> None:
    """Add a brand-new range's state to a batch (bootstrap)."""
    batch.put(
        keys.settings_key(descriptor.range_id), _encode(RangeSettings(descriptor, Timestamp(0), Timestamp(0)))
    )
    applied = Applied(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, max_applied_ts)
    batch.put(keys.applied_key(descriptor.range_id), _encode(applied))
    batch.put(keys.replica_key(descriptor.range_id), replica_id.to_bytes(8, "big"))


def delete_records(batch: WriteBatch, descriptor: RangeDescriptor) -> None:
    """Delete what a snapshot of the range would carry."""
    for start, end in keys.replicated_spans(descriptor):
        batch.delete_range(start, end)


def delete_state(batch: WriteBatch, engine: Engine, range_id: RangeId) -> None:
    """Delete whatever the engine holds of a range, including a partial snapshot."""
    settings = engine.get(keys.settings_key(range_id))
    marker = read_marker(engine, range_id)
    if settings is not None:
        delete_records(batch, _decode_settings(settings).descriptor)
    if marker is not None and marker.partial is not None:
        delete_records(batch, marker.partial)
        put_marker(batch, range_id, replace(marker, partial=None))
    for key in keys.state_keys(range_id):
        batch.delete(key)


def put_marker(batch: WriteBatch, range_id: RangeId, marker: UninitializedMarker) -> None:
    """Replace a replica's state keys with a marker that says that it is uninitialized."""
    for key in keys.state_keys(range_id):
        batch.delete(key)
    batch.put(keys.marker_key(range_id), _encode(marker))


def read_marker(engine: Engine, range_id: RangeId) -> UninitializedMarker | None:
    """Return the marker that `put_marker` wrote, if any."""
    value = engine.get(keys.marker_key(range_id))
    return None if value is None else msgspec.msgpack.decode(value, type=UninitializedMarker)


def read_settings(data: bytes) -> RangeSettings:
    return _decode_settings(data)


def read_applied(data: bytes) -> Applied:
    return _decode_applied(data)
