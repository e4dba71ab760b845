"""The ingests that a replica has applied, but whose versions are still only in its Raft log (rule Z8).

One log entry is too small for a file. So applying it only records its place, and the store later writes the versions of
many entries together. The records are local: replicas store the same versions, but at different times.

Invariants:
1. The versions of an applied ingest are in the engine, or the engine has the ingest's record.
2. The ingests of an index are stored in log order, because two of them may write the same version.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import index_span_of
from txndb.primitives.ids import RangeId, Timestamp
from txndb.ranges import keys
from txndb.storage.engine import Reader, WriteBatch


class PendingIngest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The record of one `PackedIngestCommand`."""

    index: int
    at: Timestamp
    lowest: bytes
    highest: bytes
    size_bytes: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(PendingIngest).decode


class IngestQueue:
    """The pending ingests of one index, in log order. There is at least one until the queue is dropped."""

    def __init__(self, name: bytes, first: PendingIngest) -> None:
        self.name = name
        self.ingests: list[PendingIngest] = []
        self.size_bytes = 0
        self.lowest = first.lowest
        self.highest = first.highest
        self.oldest_ts = first.at
        """These three bound the keys and timestamps of all ingests that the queue has had."""
        self.waited_s = 0
        """For how long nothing of the queue has been stored."""
        self.hurried_index = 0

    @property
    def is_hurried(self) -> bool:
        """Whether the first ingest should be stored now, even if that gives no file."""
        return self.ingests[0].index <= self.hurried_index


class PendingIngests:
    """The pending ingests of one replica. A method that takes a batch adds its change to that batch."""

    def __init__(self, engine: Reader, range_id: RangeId) -> None:
        self._range_id = range_id
        self.queues: dict[bytes, IngestQueue] = {}
        self.size_bytes = 0
        self.changed: dict[IngestQueue, None] = {}
        """The queues that have grown or been hurried. The store takes them from here."""
        for _, record in engine.iterate(*keys.pending_ingest_span(range_id)):
            self._enqueue(_decode(record))

    @property
    def first_index(self) -> int:
        """The first log entry that is still needed. There must be one."""
        return min(queue.ingests[0].index for queue in self.queues.values())

    def overlapping(self, start: bytes, end: bytes) -> list[IngestQueue]:
        return [queue for queue in self.queues.values() if queue.lowest < end and start <= queue.highest]

    def hurry(self, start: bytes, end: bytes) -> bool:
        """Ask for the ingests in a span to be stored now, and return whether there are any."""
        queues = self.overlapping(start, end)
        for queue in queues:
            self.hurry_queue(queue)
        return bool(queues)

    def hurry_queue(self, queue: IngestQueue) -> None:
        queue.hurried_index = queue.ingests[-1].index
        self.changed[queue] = None

    def add(self, batch: WriteBatch, ingest: PendingIngest) -> None:
        batch.put(keys.pending_ingest_key(self._range_id, ingest.index), _encode(ingest))
        self._enqueue(ingest)

    def _enqueue(self, ingest: PendingIngest) -> None:
        name, _ = index_span_of(ingest.lowest) or (b"", b"")
        if name not in self.queues:
            self.queues[name] = IngestQueue(name, ingest)
        queue = self.queues[name]
        queue.ingests.append(ingest)
        queue.size_bytes += ingest.size_bytes
        queue.lowest = min(queue.lowest, ingest.lowest)
        queue.highest = max(queue.highest, ingest.highest)
        queue.oldest_ts = min(queue.oldest_ts, ingest.at)
        self.size_bytes += ingest.size_bytes
        self.changed[queue] = None

    def remove(self, batch: WriteBatch, queue: IngestQueue, count: int) -> list[PendingIngest]:
        """Remove and return the first ingests of a queue, whose versions are in the engine or in the batch."""
        removed = queue.ingests[:count]
        del queue.ingests[:count]
        for ingest in removed:
            batch.delete(keys.pending_ingest_key(self._range_id, ingest.index))
            queue.size_bytes -= ingest.size_bytes
            self.size_bytes -= ingest.size_bytes
        queue.waited_s = 0
        if not queue.ingests:
            del self.queues[queue.name]
            self.changed.pop(queue, None)
        return removed
