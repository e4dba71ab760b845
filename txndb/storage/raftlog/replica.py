"""One replica's Raft log. Writes are queued for the next flush, so the only I/O here is reading old entries.

All replicas add their encoded records to one queue, in order, and `RaftLog.begin_flush` empties it.

The log holds consecutive entries, from the one after the truncation index to the last index. Three arrays keep one
machine word per entry. `_terms` holds the entry's term. `_at` locates its flush (`segment << 32 | offset`), and
`_spot` locates the entry in that flush's body (`position << 32 | payload length`). Entries that are still queued
have no element in `_at` yet. The values in `_at` never decrease, so the first identifies the oldest segment that the
replica needs (rule P2).

The entries from `_cache_first` to the last index are also cached as objects. The cache includes every entry that is
not yet durable, so any other entry can be read from disk.

Only the node's event loop thread may use a `ReplicaLog`.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, Protocol

from txndb.exceptions import CorruptionError, InternalError
from txndb.raft.types import Entry
from txndb.storage.raftlog.format import (
    ENTRY,
    ENTRY_RECORD,
    HARD_STATE,
    INTENT,
    RECORD,
    RECORD_BYTES,
    RESET,
    TRUNCATE,
    VOTE,
    id_fields,
)

NO_LIMIT: Final = 1 << 62
QUEUED: Final = -1


class Owner(Protocol):
    """The methods of `RaftLog` that a replica's log uses."""

    def read_entry(self, at: int, spot: int, index: int, term: int) -> Entry:
        """Read and verify the durable entry at a position. Raises `CorruptionError` if it is damaged."""

    def add_tombstone(self, range_id: int, replica_id: int) -> None:
        """Queue a record saying that the range's replicas with this id or a lower one have been removed
        from this node.
        """


class RecordQueue:
    """Encoded records waiting for the next flush."""

    __slots__ = ("bytes", "count", "dirty", "parts")

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.bytes = 0
        self.count = 0
        self.dirty: dict[ReplicaLog, None] = {}
        """Replicas with something queued, in order of their first record (a dict is an ordered set)."""

    def add(self, record: bytes) -> None:
        """Queue a whole record."""
        self.parts.append(record)
        self.bytes += len(record)
        self.count += 1


class ReplicaLog:
    """The log and hard state of one replica of one range. Made by `RaftLog.replica`."""

    def __init__(self, range_id: int, replica_id: int, queue: RecordQueue, owner: Owner) -> None:
        self.range_id = range_id
        self.replica_id = replica_id
        self._id_fields = id_fields(range_id, replica_id)
        self.term_number = 0
        self.vote = 0
        self.commit = 0
        self.exists = False
        """Whether any record was ever queued or recovered for this replica."""
        self.truncation: tuple[int, int] = (0, 0)
        self.truncation_known = False
        """Whether the log has recorded where it starts, by a truncation or a reset.

        Replaying a range split after a crash sets the start only if this is False, so it never overwrites what the new
        range's log already holds (P5).
        """
        self.intent: tuple[int, int] | None = None
        self.dead = False
        self._queue = queue
        self._owner = owner
        self._start = (
            1  # the log index of the arrays' first element; truncation index + 1 except during recovery
        )
        self._terms: array[int] = array("Q")
        self._at: array[int] = array("Q")
        self._spot: array[int] = array("Q")
        self._cache: list[Entry] = []
        self._cache_first = 1
        self._cache_new_bytes = 0
        self._hard_written: tuple[int, int, int] | None = None
        # The segment of the latest record of each kind (0: none, QUEUED: not yet flushed). These records must be
        # rewritten before their segment is dropped (P2).
        self._hard_segment = 0
        self._truncation_segment = 0
        self._intent_segment = 0

    # ---- reading

    def first_index(self) -> int:
        """The first index held (truncation index + 1)."""
        return self.truncation[0] + 1

    def last_index(self) -> int:
        """The last index held; the truncation index when the log is empty."""
        return self._start + len(self._terms) - 1

    def term(self, index: int) -> int:
        """The term of an entry or of the truncation point; 0 where the log does not know it."""
        offset = index - self._start
        if 0 <= offset < len(self._terms):
            return self._terms[offset]
        return self.truncation[1] if index == self.truncation[0] else 0

    def hard_state(self) -> tuple[int, int, int]:
        """Return the latest (term, vote, commit), which becomes durable with a flush."""
        return self.term_number, self.vote, self.commit

    def entries(self, low: int, high: int, bytes_max: int = NO_LIMIT) -> list[Entry]:
        """Return the entries with low <= index < high, up to `bytes_max` bytes of data but at least one entry.

        This includes entries that are not flushed yet. Entries that are not cached are read from disk, which raises
        `CorruptionError` if they are damaged.
        """
        if low < self._start or high > self.last_index() + 1:
            raise InternalError(
                f"range {self.range_id}: entries [{low}, {high}) were requested, but the log holds "
                f"[{self.first_index()}, {self.last_index()}]"
            )
        result: list[Entry] = []
        size = 0
        for index in range(low, min(high, self._cache_first)):
            offset = index - self._start
            size += (self._spot[offset] & 0xFFFFFFFF) - 1
            if size > bytes_max and result:
                return result
            result.append(
                self._owner.read_entry(self._at[offset], self._spot[offset], index, self._terms[offset])
            )
        if high <= self._cache_first:
            return result
        cached = self._cache[max(0, low - self._cache_first) : high - self._cache_first]
        if bytes_max >= NO_LIMIT:
            return result + cached if result else cached
        for entry in cached:
            size += len(entry.data)
            if size > bytes_max and result:
                break
            result.append(entry)
        return result

    def log_bytes(self, after: int = 0) -> int:
        """Return the total size of the log's entries that follow the index `after`."""
        spots = self._spot[max(0, after + 1 - self._start) :]
        return sum(word & 0xFFFFFFFF for word in spots) + RECORD_BYTES * len(spots)

    def longest_tail(self, bytes_max: int) -> int:
        """Return the lowest index such that the entries from there to the end of the log take at most `bytes_max`
        bytes.
        """
        size = 0
        index = self.last_index()
        for word in reversed(self._spot):
            size += (word & 0xFFFFFFFF) + RECORD_BYTES
            if size > bytes_max:
                break
            index -= 1
        return index + 1

    def last_index_before(self, segment: int) -> int:
        """Return the last index that is stored before `segment`, or the truncation index if there is none."""
        return self._start + bisect_left(self._at, segment << 32) - 1

    def has_entries_before(self, segment: int) -> bool:
        """Return whether the log has entries in a segment older than `segment`."""
        return self.last_index_before(segment) >= self._start

    # ---- queueing

    def append(self, entries: Sequence[Entry]) -> None:
        """Queue entries for the next flush. If they overlap the log, they replace all entries from their first index
        on.
        """
        if not entries:
            return
        self._check_alive()
        first = entries[0].index
        last = self._start + len(self._terms) - 1
        if first <= last:
            self._cut(first)
        elif first != last + 1:
            raise InternalError(
                f"range {self.range_id}: cannot append entry {first} to a log that ends at {last}"
            )
        self._add(entries)
        self._cache.extend(entries)
        if self.last_index() != entries[-1].index:
            raise InternalError(f"range {self.range_id}: appended entries are not contiguous")

    def _add(self, entries: Sequence[Entry]) -> None:
        """Encode entries into the shared queue, and record each entry's term and its position within the next flush."""
        queue = self._queue
        parts = queue.parts
        terms = self._terms
        spot = self._spot
        range_field, replica_field = self._id_fields
        pack = ENTRY_RECORD.pack
        position = begin = queue.bytes
        for entry in entries:
            data = entry.data
            length = len(data) + 1
            parts.append(pack(length, ENTRY, range_field, replica_field, entry.index, entry.term, entry.kind))
            parts.append(data)
            terms.append(entry.term)
            spot.append(position << 32 | length)
            position += RECORD_BYTES + length
        queue.bytes = position
        queue.count += len(entries)
        self._cache_new_bytes += position - begin
        self._touch()

    def _cut(self, first: int) -> None:
        """Forget the entries from `first` on."""
        if first <= self.truncation[0]:
            raise InternalError(
                f"range {self.range_id}: cannot discard raft log entries from index {first} on: the log is "
                f"already compacted up to index {self.truncation[0]}"
            )
        offset = first - self._start
        del self._terms[offset:], self._spot[offset:], self._at[offset:]
        if first >= self._cache_first:
            del self._cache[first - self._cache_first :]
        else:
            self._cache.clear()
            self._cache_first = first

    def set_hard_state(self, term: int, vote: int, commit: int) -> None:
        """Set Raft's term, vote and commit index. A changed term or vote is written with the next flush.

        A changed commit index alone is written only when the replica next has something else to write. Losing it is
        harmless, because start-up raises the commit index to at least the applied index.
        """
        self._check_alive()
        if term != self.term_number or vote != self.vote:
            self.term_number = term
            self.vote = vote
            self._touch()
        self.commit = commit

    def truncate(self, index: int, term: int) -> None:
        """Queue the removal of all entries up to and including `index`. Do nothing if they are already removed.

        The engine must have applied and synced those entries, because they cannot be replayed afterward (rule P3).
        """
        self._check_alive()
        if index <= self.truncation[0]:
            return
        if self.term(index) != term or index > self.last_index():
            raise InternalError(
                f"range {self.range_id}: cannot truncate to entry {index} of term {term}, which is not in the log"
            )
        self._drop_prefix(index)
        self._set_truncation(TRUNCATE, index, term)

    def reset(self, index: int, term: int) -> None:
        """Queue a record that empties the log and restarts it after (index, term), keeping the hard state. This
        follows a snapshot that is durable in the engine (rule P4), or the creation of a replica (rule P5).
        """
        self._check_alive()
        del self._terms[:], self._spot[:], self._at[:]
        self._cache.clear()
        self._start = self._cache_first = index + 1
        self._set_truncation(RESET, index, term)

    def snapshot_intent(self, index: int, term: int) -> None:
        """Queue a record saying that a snapshot at (index, term) is about to replace data and log (rule P4)."""
        self._check_alive()
        self.intent = (index, term)
        self._queue.add(RECORD.pack(0, INTENT, *self._id_fields, index, term))
        self._intent_segment = QUEUED
        self._touch()

    def tombstone(self, replica_id: int) -> None:
        """Queue a tombstone for all replicas of the range with this id or a lower one."""
        self._owner.add_tombstone(self.range_id, replica_id)

    # ---- for RaftLog

    def _check_alive(self) -> None:
        if self.dead:
            raise InternalError(
                f"range {self.range_id}: cannot write to the log of replica {self.replica_id}, which was removed (it "
                "has a tombstone)"
            )

    def _touch(self) -> None:
        self.exists = True
        self._queue.dirty[self] = None

    def _set_truncation(self, kind: int, index: int, term: int) -> None:
        self.truncation = (index, term)
        self.truncation_known = True
        if self.intent is not None and self.intent[0] <= index:
            self.intent = None
        self._queue.add(RECORD.pack(0, kind, *self._id_fields, index, term))
        self._truncation_segment = QUEUED
        self._touch()

    def _drop_prefix(self, index: int) -> None:
        """Forget the entries up to `index`, which is in the log."""
        count = index + 1 - self._start
        del self._terms[:count], self._spot[:count], self._at[:count]
        self._start = index + 1
        if self._cache_first <= index:
            del self._cache[: index + 1 - self._cache_first]
            self._cache_first = index + 1

    def place(self, at: int) -> int:
        """Record that this replica's queued records will be in the flush at `at` (`segment << 32 | offset`).

        First queue the hard state if it has changed. Return the size of the entries queued since the last flush, which
        counts toward the entry cache's limit.
        """
        if (self.term_number, self.vote, self.commit) != self._hard_written:
            self._write_hard_state()
        segment = at >> 32
        if self._hard_segment == QUEUED:
            self._hard_segment = segment
        if self._truncation_segment == QUEUED:
            self._truncation_segment = segment
        if self._intent_segment == QUEUED:
            self._intent_segment = segment
        count = len(self._terms) - len(self._at)
        if count:
            self._at.extend(array("Q", [at]) * count)
        new_bytes = self._cache_new_bytes
        self._cache_new_bytes = 0
        return new_bytes

    def _write_hard_state(self) -> None:
        self._hard_written = (self.term_number, self.vote, self.commit)
        self._hard_segment = QUEUED
        record = RECORD.pack(VOTE.size, HARD_STATE, *self._id_fields, self.commit, self.term_number)
        self._queue.add(record + VOTE.pack(self.vote))

    def evict(self, last: int) -> None:
        """Drop the flushed entries up to index `last` from the in-memory cache.

        No flush may be in flight, or this could drop entries that cannot be read from disk yet.
        """
        count = min(last, self._start + len(self._at) - 1) + 1 - self._cache_first
        if count > 0:
            del self._cache[:count]
            self._cache_first += count

    def pinned_segment(self) -> int | None:
        """The oldest segment that holds an entry of this log."""
        return self._at[0] >> 32 if self._at else None

    def rewrite_entries(self) -> None:
        """Queue copies of all this replica's entries, so that the old segments that hold them can be deleted.

        The entries stay cached in memory until the copies are durable.
        """
        entries = self.entries(self._start, self.last_index() + 1)
        del self._terms[:], self._spot[:], self._at[:]
        self._cache = entries
        self._cache_first = self._start
        self._add(entries)

    def rewrite_state(self, below: int) -> None:
        """Queue new copies of the hard state, truncation point and snapshot intent if they are in segments older than
        `below`.

        Those segments can then be deleted without losing them (rule P2).
        """
        if 0 < self._hard_segment < below:
            self._write_hard_state()
            self._touch()
        if 0 < self._truncation_segment < below:
            self._set_truncation(TRUNCATE, *self.truncation)
        if self.intent is not None and 0 < self._intent_segment < below:
            self.snapshot_intent(*self.intent)

    # ---- for recovery: records in the order they were written, the oldest perhaps missing

    def replay_entry(self, index: int, term: int, at: int, spot: int) -> None:
        """Add an entry that recovery has read, replacing any entries from its index on.

        The first entry may have any index, because older segments may have been deleted. A gap after it raises
        `CorruptionError`.
        """
        last = self._start + len(self._terms) - 1
        if not self._terms or index < self._start:
            del self._terms[:], self._spot[:], self._at[:]
            self._start = index
        elif index <= last:
            offset = index - self._start
            del self._terms[offset:], self._spot[offset:], self._at[offset:]
        elif index != last + 1:
            raise CorruptionError(
                f"the raft log of range {self.range_id} has a gap: entry {index} follows entry {last}"
            )
        self.exists = True
        self._terms.append(term)
        self._spot.append(spot)
        self._at.append(at)

    def replay_truncation(self, index: int, term: int, reset: bool, segment: int) -> None:
        """Replay a truncation or reset record."""
        count = len(self._terms) if reset else max(0, index + 1 - self._start)
        del self._terms[:count], self._spot[:count], self._at[:count]
        if reset or index >= self._start:
            self._start = index + 1
        self.truncation = (index, term)
        self.truncation_known = self.exists = True
        self._truncation_segment = segment
        if self.intent is not None and self.intent[0] <= index:
            self.intent = None

    def replay_hard_state(self, term: int, vote: int, commit: int, segment: int) -> None:
        self.term_number, self.vote, self.commit = self._hard_written = (term, vote, commit)
        self._hard_segment = segment
        self.exists = True

    def replay_intent(self, index: int, term: int, segment: int) -> None:
        self.intent = (index, term)
        self._intent_segment = segment
        self.exists = True

    def finish_replay(self) -> None:
        """Check, after all records were replayed, that the result is a valid log."""
        self._cache_first = self.last_index() + 1
        self.validate()

    def validate(self) -> None:
        """Raise `CorruptionError` where the invariants do not hold."""
        name = f"the raft log of range {self.range_id}"
        if self._start != self.truncation[0] + 1:
            raise CorruptionError(
                f"{name} lacks the entries between index {self._start} and its truncation point {self.truncation[0]}"
            )
        if len(self._spot) != len(self._terms) or len(self._at) > len(self._terms):
            raise CorruptionError(
                f"{name} has an inconsistent in-memory index: {len(self._terms)} terms and {len(self._at)} "
                f"file positions for {len(self._spot)} entries"
            )
        if self._cache_first + len(self._cache) != self.last_index() + 1 or self._cache_first < self._start:
            raise CorruptionError(
                f"{name} ends at index {self.last_index()}, which does not match its entry cache "
                f"({len(self._cache)} entries from index {self._cache_first})"
            )
        if self._cache_first > self._start + len(self._at):
            raise CorruptionError(
                f"{name} has entries that are neither written to disk yet nor in the entry cache"
            )
