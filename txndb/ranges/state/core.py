"""One replica's applied state, and the basic changes of which commands are composed.

A method that takes a batch changes the state in memory at once, and adds the same change to the batch. Only the
application of log entries may call such methods, or replicas would diverge. The exceptions are `remove_ingests` and
the recovery from a lost quorum.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from txndb.exceptions import InternalError
from txndb.primitives.ids import AttemptId, RangeId, ReplicaId, Timestamp, attempt_start
from txndb.raft.types import Config
from txndb.ranges import keys
from txndb.ranges.api import Write, key_of
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.pages import PageCache
from txndb.ranges.state.pending_ingests import IngestQueue, PendingIngests
from txndb.ranges.state.prepared import PreparedAttempt
from txndb.ranges.state.records import (
    Applied,
    DecisionRecord,
    OutcomeRecord,
    RangeSettings,
    encode_record,
    read_applied,
    read_decision,
    read_outcome,
    read_prepare,
    read_settings,
)
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.versioned import VersionedEngine


class RangeState:
    """One replica's applied state, with its prepare and unfinished decision records in memory."""

    def __init__(
        self,
        engine: VersionedEngine,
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
        self.lock_epochs = settings.lock_epochs
        self.applied_index = applied.index
        self.applied_term = applied.term
        self.max_applied_ts = applied.max_applied_ts
        self.prepares: dict[bytes, PreparedAttempt] = {}
        self.pending_ingests = PendingIngests(engine, self.range_id)
        self.pages = PageCache()
        self.measured_bytes = 0
        """The size of the range's stored data when it was last measured."""
        self.unmeasured_bytes = 0
        """The bytes applied since the last size measurement. It is negative while there is no need to measure again."""
        self.size_bytes = 0
        """The size shown to operators: the measured size plus everything applied since."""
        self._fresh_outcomes: dict[bytes, OutcomeRecord] = {}
        """The outcomes in the batch that is being built, by key. The engine does not show them yet."""
        self._fresh_parts: dict[bytes, Sequence[Write]] = {}
        """The staged parts in the batch that is being built, by key."""
        self.decisions: dict[bytes, DecisionRecord] = {}
        self._load_records()

    def _load_records(self) -> None:
        prefix = keys.prepare_prefix(self.range_id)
        for key, value in self.engine.iterate(prefix, keys.prefix_end(prefix)):
            record = read_prepare(value)
            prepared = self.prepares.setdefault(record.txn.attempt, PreparedAttempt(record))
            number = keys.decode_prepare_part(key)
            if number == keys.BOUND_PART:
                prepared.fix(record.bound)
            else:
                prepared.add(
                    number, record.writes, len(value), mvcc.superseded_bytes(self.engine, record.writes)
                )
        prefix = keys.decision_prefix(self.range_id)
        for _, value in self.engine.iterate(prefix, keys.prefix_end(prefix)):
            decision = read_decision(value)
            self.decisions[decision.attempt] = decision

    @classmethod
    def load(cls, engine: VersionedEngine, range_id: RangeId) -> RangeState | None:
        """Read a range's state; None where this store holds no initialised replica of it."""
        settings = engine.get(keys.settings_key(range_id))
        applied = engine.get(keys.applied_key(range_id))
        replica = engine.get(keys.replica_key(range_id))
        if settings is None or applied is None or replica is None:
            return None
        return cls(
            engine,
            ReplicaId(int.from_bytes(replica, "big")),
            read_settings(settings),
            read_applied(applied),
        )

    # -- changes - ------------------------------------------------------------------------------------------

    def write_out(self, batch: WriteBatch, index: int) -> None:
        applied = Applied(index, self.applied_term, self.max_applied_ts)
        batch.put(keys.applied_key(self.range_id), encode_record(applied))
        self.engine.write(batch)
        self._count_growth(batch.bytes)
        self._fresh_outcomes.clear()
        self._fresh_parts.clear()

    def _count_growth(self, size_bytes: int) -> None:
        self.unmeasured_bytes += size_bytes
        self.size_bytes += size_bytes

    def measure_again(self) -> None:
        """Have the split queue sum up the range's size soon."""
        self.unmeasured_bytes = max(self.unmeasured_bytes, 0)

    def estimate_bytes(self) -> int:
        """Return the present size of the range's versions. That reads nothing, unless it has yet to be measured."""
        span = self.spans()[-1]
        size_bytes = self.engine.extents.measured_bytes(*span)
        if size_bytes is None:
            return max(self.engine.approximate_bytes(*span), self.measured_bytes)
        return size_bytes

    def _settings(self) -> tuple[object, ...]:
        return RangeSettings(
            self.descriptor,
            self.outcome_gc_ts,
            self.gc_threshold,
            self.closed_ts,
            self.freeze,
            self.lock_epochs,
        ).stored_fields()

    def put_settings(self, batch: WriteBatch) -> None:
        batch.put(keys.settings_key(self.range_id), encode_record(self._settings()))

    def set_descriptor(self, batch: WriteBatch, descriptor: RangeDescriptor) -> None:
        """Replace the descriptor in memory, and add it to `batch` so that both are stored atomically (G7)."""
        self.descriptor = descriptor
        self.put_settings(batch)

    def set_config(self, batch: WriteBatch, config: Config) -> None:
        if config != self.descriptor.config:
            self.set_descriptor(batch, self.descriptor.with_config(config))

    def write_versions(self, batch: WriteBatch, writes: Sequence[Write], at: Timestamp) -> None:
        if writes:
            keys = list(map(key_of, writes))
            self.invalidate_caches(min(keys), max(keys), keys)
            mvcc.write_all(batch, writes, at)
        if at > self.max_applied_ts:
            self.max_applied_ts = at  # replicated, so that every later leader goes above it (T4)

    def invalidate_caches(self, lowest: bytes, highest: bytes, written: list[bytes] | None = None) -> None:
        """Invalidate the cached pages of the `written` keys.

        If `written` is None, invalidate every key from `lowest` to `highest`.
        """
        # Rule C1 rejects such a command. A write outside the range would never be seen again.
        if lowest < self.descriptor.start or highest >= self.descriptor.end:
            raise InternalError(f"range {self.range_id}: a write lies outside the range's boundaries")
        if written is not None:
            self.pages.on_keys_written(written)
        else:
            self.pages.on_writes(lowest, highest)

    def remove_ingests(self, batch: WriteBatch, queue: IngestQueue, count: int) -> None:
        """Account for the first ingests of a queue, whose versions are in the engine or in the batch (Z8)."""
        for ingest in self.pending_ingests.remove(batch, queue, count):
            self.invalidate_caches(ingest.lowest, ingest.highest)
            self._count_growth(ingest.size_bytes)

    # -- transaction records -------------------------------------------------------------------------------

    def outcome(self, attempt: AttemptId, anchor: bytes) -> OutcomeRecord | None:
        """Return the record of whether a transaction attempt committed, stored under its `anchor` key, or None."""
        key = keys.outcome_key(anchor, attempt)
        fresh = self._fresh_outcomes.get(key)
        if fresh is not None:
            return fresh
        value = self.engine.get(key)
        return None if value is None else read_outcome(value)

    def too_old(self, attempt: AttemptId) -> bool:
        """Whether the attempt is so old that its outcome may have been collected (rule M6)."""
        return attempt_start(attempt) < self.outcome_gc_ts

    def put_outcome(
        self, batch: WriteBatch, attempt: AttemptId, anchor: bytes, record: OutcomeRecord
    ) -> None:
        key = keys.outcome_key(anchor, attempt)
        batch.put(key, encode_record(record))
        self._fresh_outcomes[key] = record

    def drop_prepare(self, batch: WriteBatch, attempt: AttemptId) -> PreparedAttempt | None:
        prepared = self.prepares.pop(attempt, None)
        if prepared is not None:
            for number in prepared.parts:
                batch.delete(keys.prepare_key(self.range_id, attempt, number))
            self.drop_bound(batch, attempt, prepared)
        return prepared

    def drop_bound(self, batch: WriteBatch, attempt: AttemptId, prepared: PreparedAttempt) -> None:
        if prepared.is_complete:
            batch.delete(keys.prepare_key(self.range_id, attempt, keys.BOUND_PART))

    def put_part(
        self, batch: WriteBatch, prepared: PreparedAttempt, number: int, writes: Sequence[Write]
    ) -> None:
        key = keys.prepare_key(self.range_id, prepared.txn.attempt, number)
        value = encode_record(prepared.record(writes))
        batch.put(key, value)
        prepared.add(number, writes, len(value), mvcc.superseded_bytes(self.engine, writes))
        self._fresh_parts[key] = writes
        if prepared.is_staged:
            self._count_growth(-len(value))  # The range grows only when the part is resolved.

    def read_part(self, prepared: PreparedAttempt, number: int) -> Sequence[Write]:
        """Return the writes of a part. Those of a staged part are read from the engine (W3)."""
        writes = prepared.parts[number].writes
        if writes is not None:
            return writes
        key = keys.prepare_key(self.range_id, prepared.txn.attempt, number)
        if key in self._fresh_parts:
            return self._fresh_parts[key]
        value = self.engine.get(key)
        if value is None:
            raise InternalError(
                f"range {self.range_id}: part {number} of transaction {prepared.txn.attempt.hex()} is not stored"
            )
        return read_prepare(value).writes

    def unprepared(self, attempt: AttemptId, wanted: list[bytes]) -> list[bytes]:
        """Return those of the keys that the attempt has not prepared here.

        A key within a part's span need not be in the part, so the overlapping parts are read (W3).
        """
        prepared = self.prepares.get(attempt)
        if prepared is not None and wanted:
            for number in prepared.parts_between(min(wanted), max(wanted) + b"\0"):
                held = set(map(key_of, self.read_part(prepared, number)))
                if not (wanted := [key for key in wanted if key not in held]):
                    break
        return wanted

    def undecided(self, attempt: AttemptId) -> PreparedAttempt | None:
        """Return the attempt's prepare record if it is a parallel commit whose outcome this range has yet to record.

        It must not simply be aborted, because its client may already have been told that it committed (M8).
        """
        prepared = self.prepares.get(attempt)
        return prepared if prepared is not None and prepared.listed_keys else None

    # -- snapshots ------ ----------------------------------------------------------------------------------

    def spans(self) -> list[tuple[bytes, bytes]]:
        """The engine spans that a snapshot of this range carries, apart from the applied state."""
        return keys.replicated_spans(self.descriptor)

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Return a stable iterator over all key-value pairs that replicas must agree on, for a checksum.

        The settings are encoded anew, because their stored bytes depend on which release wrote them.
        """
        header = encode_record((self._settings(), self.applied_index, self.applied_term, self.max_applied_ts))
        return chain([(b"", header)], *[self.engine.iterate(start, end) for start, end in self.spans()])

    def validate(self) -> None:
        """Raise `InternalError` if an invariant listed in `txndb.ranges.state` does not hold."""
        if self.freeze is not None and (self.prepares or self.decisions):
            raise InternalError(
                f"range {self.range_id} is frozen for a merge, but still has unresolved two-phase commits"
            )
        for record in self.prepares.values():
            for key in record.known_keys():
                if not self.descriptor.contains(key):
                    raise InternalError(
                        f"range {self.range_id} has a prepared write to key {key.hex()}, which is outside "
                        "its key span"
                    )
        stored = self.engine.get(keys.applied_key(self.range_id))
        if stored is None or read_applied(stored).index != self.applied_index:
            raise InternalError(
                f"range {self.range_id}: the applied index in the storage engine is missing or differs from "
                f"the one in memory ({self.applied_index})"
            )
