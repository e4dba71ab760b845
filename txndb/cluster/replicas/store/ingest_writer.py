"""Moves the versions of pending ingests from the Raft log into the engine, as files where it can (rule Z8).

Each queue of ingests that is due gets a task of its own, so that a few rows which block a range never wait for another
load's file. One piece at a time is held in memory.

Invariants:
1. A replica that has paused its applying has a queue whose task runs. The end of each task lets it try again.
2. A piece becomes a file only if its span has no versions.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from functools import partial
from itertools import pairwise
from operator import attrgetter
from typing import Final

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.pieces import Abandoned, PieceWriter, count_for_piece, suits_file
from txndb.cluster.replicas.store.slots import Slot
from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.encoding.keys import KEY_MAX, KEY_MIN, data_span
from txndb.memory.budget import MemoryKind
from txndb.raft.types import Entry
from txndb.ranges.leaseholder.ingest_gate import pending_bytes_max
from txndb.ranges.outputs import IngestsPending
from txndb.ranges.replica import NodeResources
from txndb.ranges.state import RangeState
from txndb.ranges.state.ingests import first_ingest_batch, writes_of
from txndb.ranges.state.pending_ingests import IngestQueue, PendingIngest
from txndb.storage import version_files
from txndb.storage.engine import WriteBatch

WAIT_S_MAX = 20
"""A queue is stored after this long although it gives no file, because its load is slow or has been given up."""
HURRIED_LOG_BYTES = 96 * 1024 * 1024
"""All of a replica's ingests are stored once they keep this much of its log from being truncated."""
KEPT_LOG_BYTES_MAX = 128 * 1024 * 1024
"""Above this, a follower accepts no more data until it has caught up."""
ENGINE_POLL_S: Final = 0.01


class IngestWriter:
    """Stores the pending ingests of a store's replicas."""

    def __init__(
        self,
        *,
        env: Environment,
        owner: StoreNode,
        writer: EngineWriter,
        resources: NodeResources,
        flush_loop: FlushLoop,
    ) -> None:
        self._env = env
        self._owner = owner
        self._writer = writer
        self._resources = resources
        self._flush_loop = flush_loop
        self._states: dict[Slot, RangeState] = {}
        """Contains at least the replicas that have pending ingests."""
        self._running: set[IngestQueue] = set()
        self._file_turn = asyncio.Lock()
        self.behind: set[Slot] = set()
        """The replicas that get ingests faster than they store them."""
        self.file_count = 0

    def on_pending(self, slot: Slot, output: IngestsPending = IngestsPending()) -> None:
        """Begin to store those queues of a replica that are due. This is also the handler of `IngestsPending`."""
        state = slot.replica.state
        if state is None or not state.pending_ingests.queues:
            return
        self._states[slot] = state
        pending = state.pending_ingests
        if pending.size_bytes >= pending_bytes_max() and self._running.isdisjoint(pending.queues.values()):
            pending.hurry_queue(max(pending.queues.values(), key=attrgetter("size_bytes")))
        for queue in pending.changed:
            if queue not in self._running and self._due_count(queue):
                self._running.add(queue)
                self._owner.spawn(self._store_queue(slot, state, queue), f"ingest r{state.range_id}")
        pending.changed.clear()

    def hurry_overdue(self) -> None:
        """Hurry the ingests that have waited too long or keep too much of the log. Called once a second."""
        self.behind.clear()
        for slot, state in list(self._states.items()):
            pending = state.pending_ingests
            if not _is_current(slot, state) or not pending.queues:
                del self._states[slot]
                continue
            kept_bytes = slot.log.log_bytes(after=pending.first_index - 1)
            if kept_bytes > HURRIED_LOG_BYTES:
                pending.hurry(KEY_MIN, KEY_MAX)
            if kept_bytes > KEPT_LOG_BYTES_MAX:
                self.behind.add(slot)
            for queue in pending.queues.values():
                queue.waited_s += 1
                if queue.waited_s >= WAIT_S_MAX:
                    pending.hurry_queue(queue)
            self.on_pending(slot)

    def _due_count(self, queue: IngestQueue) -> int:
        """Return how many of a queue's ingests should be stored now."""
        ingests = queue.ingests
        if queue.size_bytes >= 2 * version_files.FILE_BYTES and (
            count := count_for_piece([ingest.size_bytes for ingest in ingests])
        ):
            return _extended_to_gap(ingests, count)
        may_become_file = self._owner.pool.has_workers() and self._writer.engine.is_migrated
        return len(ingests) if queue.is_hurried or not may_become_file else 0

    async def _store_queue(self, slot: Slot, state: RangeState, queue: IngestQueue) -> None:
        try:
            with suppress(Abandoned):
                while queue.ingests and (count := self._due_count(queue)):
                    await self._store_piece(slot, state, queue, count)
        finally:
            self._running.remove(queue)
        slot.replica.raft.resume_applying()
        if not slot.gone:
            self._flush_loop.mark(slot)
            self.on_pending(slot)

    async def _store_piece(self, slot: Slot, state: RangeState, queue: IngestQueue, count: int) -> None:
        piece = sorted(queue.ingests[:count], key=attrgetter("lowest"))
        span = data_span(piece[0].lowest, max(ingest.highest for ingest in piece) + b"\0")
        pieces = PieceWriter(
            self._writer,
            self._owner.pool,
            span,
            partial(_is_current, slot, state),
            lambda error: self._env.event(
                f"a load into range {state.range_id} is written in batches: {error}"
            ),
        )
        pieces.require_wanted()
        if _is_run(piece) and await self._ingest(slot, pieces, piece):
            batch = WriteBatch()
            state.remove_ingests(batch, queue, count)
            pieces.write(batch)
            return
        for _ in range(count):
            while self._resources.is_engine_behind or self._flush_loop.is_held:
                await asyncio.sleep(ENGINE_POLL_S)
                pieces.require_wanted()
            pieces.write(first_ingest_batch(state, queue, _entry_of(slot, queue.ingests[0])))
            await pieces.sync_if_due()

    async def _ingest(self, slot: Slot, pieces: PieceWriter, piece: list[PendingIngest]) -> bool:
        """Store a piece as files, and return whether that was possible."""
        memory = self._owner.memory
        piece_bytes = sum(ingest.size_bytes for ingest in piece)
        async with self._file_turn:
            pieces.require_wanted()
            if not (pieces.can_make_files() and pieces.is_span_empty() and memory.has_room_for(0)):
                return False
            with closing(memory.open(MemoryKind.WRITE_BUFFER, None)) as reservation:
                reservation.pin(piece_bytes, may_refuse=False)
                writes = []
                for ingest in piece:
                    writes.append(writes_of(_entry_of(slot, ingest)))
                    await pieces.sync_if_due()
                build = partial(version_files.build_new, writes)
                file_count = await pieces.ingest(build) if pieces.is_span_empty() else None
        self.file_count += file_count or 0
        return file_count is not None


def _is_run(piece: list[PendingIngest]) -> bool:
    """Return whether ingests in key order are enough for a file, and do not overlap."""
    is_disjoint = all(left.highest < right.lowest for left, right in pairwise(piece))
    return is_disjoint and suits_file([ingest.size_bytes for ingest in piece])


def _is_current(slot: Slot, state: RangeState) -> bool:
    return not slot.gone and slot.replica.state is state


def _entry_of(slot: Slot, ingest: PendingIngest) -> Entry:
    (entry,) = slot.log.entries(ingest.index, ingest.index + 1)
    return entry


def _extended_to_gap(ingests: list[PendingIngest], count: int) -> int:
    """Raise a number of ingests until all later ones lie above them. Requests may have overtaken each other."""
    highest = max(ingest.highest for ingest in ingests[:count])
    for position, ingest in enumerate(ingests[count:], count):
        if ingest.lowest <= highest:
            highest = max(highest, *(taken.highest for taken in ingests[count : position + 1]))
            count = position + 1
    return count
