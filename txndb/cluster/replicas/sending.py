"""Sends Raft snapshots: one at a time, at a limited rate, resuming where a stream broke (G8).

Invariants:

1. The end of every accepted snapshot request is reported to Raft, however it ended, because Raft waits for that.
2. The entries written during a transfer must fit in the log that the leader retains, so that the follower can catch up
   from the snapshot. Once they fill half of it, the snapshot runs at full speed and writes are throttled increasingly.
   The throttle lapses while the stream stands still, because its receiver may have failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.snapshots import POSITION, OutgoingSnapshot
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.exceptions import LimitError, ProtocolError, UnavailableError
from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica

STALL_S: Final = 30.0
"""A stream is abandoned if its next chunk is not accepted for this long. There is no limit while it progresses."""
RESUME_S: Final = 5.0
"""How long the sender of a broken stream keeps asking the receiver how many chunks it has, in order to resume."""
ASK_EVERY_S: Final = 0.25
RESUMED_CHUNKS_MIN = 8
"""A broken stream is resumed only if it has at least this many chunks. A shorter one starts over."""
ROOM_S: Final = 10
"""During a snapshot, writes are throttled to a rate that would take this long to fill the remaining retained log."""
STANDSTILL_S_MIN: Final = 2.0
STANDSTILL_CHUNKS: Final = 4
"""A stream stands still after the time of this many of its slowest chunks."""


class SnapshotSender:
    """Sends the snapshots of one node."""

    def __init__(self, node: HoldingNode) -> None:
        self._node = node
        self.in_progress: tuple[RangeId, ReplicaId] | None = None
        self.waiting: dict[tuple[RangeId, ReplicaId], Replica] = {}
        self.sent_bytes = self.resumed_count = 0
        self._stream_timeout: asyncio.Timeout | None = None
        """The timeout of the running stream."""
        self._running = False

    def start(self, replica: Replica, to: ReplicaId) -> None:
        """Queue a snapshot for a follower."""
        self.waiting[replica.range_id, to] = replica
        if not self._running:
            self._running = True
            self._node.spawn(self._send_all(), "snapshots")

    def on_peer_down(self, peer: NodeId) -> None:
        """Fail the snapshots for an unreachable node, whose responses will not arrive."""
        for key in [key for key in self.waiting if node_of(key[1]) == peer]:
            self._report(self.waiting.pop(key), key[1], 0)
        if self.in_progress is not None and node_of(self.in_progress[1]) == peer:
            stream_timeout = self._stream_timeout
            self._stream_timeout = None
            if stream_timeout is not None and not stream_timeout.expired():
                stream_timeout.reschedule(0)

    async def _send_all(self) -> None:
        try:
            while self.waiting:
                key = self.in_progress = next(iter(self.waiting))
                replica = self.waiting.pop(key)
                index = 0
                try:
                    if _is_due(replica, key[1]):
                        await self._node.store.wait_for_ingests(replica, KEY_MIN, KEY_MAX)
                    if _is_due(replica, key[1]):
                        replica.is_sending_snapshot = True
                        index = await self._send(replica, key[1])
                finally:
                    replica.is_sending_snapshot = False
                    replica.pace_bytes_per_s = 0
                    self._report(replica, key[1], index)
        finally:
            self.in_progress = None
            self._running = False

    def _report(self, replica: Replica, to: ReplicaId, index: int) -> None:
        replica.raft.report_snapshot(to, bool(index), index)
        self._node.store.mark(replica)

    async def _send(self, replica: Replica, to: ReplicaId) -> int:
        """Send a snapshot and return its index, or 0 if the receiver did not accept it."""
        env = self._node.env
        if replica.state is None or replica.state.pending_ingests.queues:
            return 0  # The snapshot would lack their versions (Z8).
        outgoing = OutgoingSnapshot(self._node.engine, replica, to)
        proposed = replica.proposed_bytes
        position = 0
        while True:
            try:
                async with asyncio.timeout(STALL_S) as self._stream_timeout:
                    chunks = self._pace_chunks(replica, outgoing, proposed)
                    answer = await self._node.send_snapshot(node_of(to), outgoing.header, chunks)
                return outgoing.index if answer == b"ok" else 0
            except (UnavailableError, ProtocolError, LimitError, TimeoutError) as error:
                if not _is_due(replica, to):
                    return 0
                env.event(
                    f"snapshot of range {replica.range_id} to node {node_of(to)} failed: {str(error) or 'no answer'}"
                )
            finally:
                self._stream_timeout = None
            before = position
            position = await self._ask_position(replica, outgoing)
            if position <= before or not outgoing.resume_from(position):
                return 0
            self.resumed_count += 1

    async def _ask_position(self, replica: Replica, outgoing: OutgoingSnapshot) -> int:
        """Return how many chunks the receiver has, or 0 if it does not answer or resuming is pointless."""
        loop = asyncio.get_running_loop()
        to = outgoing.head.message.to
        until_s = loop.time() + RESUME_S
        while outgoing.read_count >= RESUMED_CHUNKS_MIN and loop.time() < until_s and _is_due(replica, to):
            await asyncio.sleep(ASK_EVERY_S)
            position = await self._node.member_calls.ask(node_of(to), POSITION, outgoing.head)
            if position is not None:
                return position
        return 0

    async def _pace_chunks(
        self, replica: Replica, outgoing: OutgoingSnapshot, proposed: int
    ) -> AsyncIterator[bytes]:
        """Yield a snapshot's chunks at the rate `snapshot_rate`, or at full speed with writes throttled if the log
        fills up.

        `proposed` is the value of `replica.proposed_bytes` when the snapshot was taken.
        """
        loop = asyncio.get_running_loop()
        message = outgoing.head.message
        standstill_s = STANDSTILL_S_MIN
        async for chunk in outgoing.chunks():
            if replica.raft.term != message.term or not _is_due(replica, message.to):
                raise UnavailableError(
                    f"stopped sending a Raft snapshot of range {replica.range_id} to replica {message.to}: "
                    "the term has changed, or that replica no longer needs it"
                )
            began_s = loop.time()
            if self._stream_timeout is not None and not self._stream_timeout.expired():
                self._stream_timeout.reschedule(began_s + STALL_S)
            yield chunk
            self.sent_bytes += len(chunk)
            standstill_s = max(standstill_s, STANDSTILL_CHUNKS * (loop.time() - began_s))
            range_bytes = replica.state.measured_bytes if replica.state is not None else 0
            retained_bytes = self._node.options.raft.retained_bytes(range_bytes)
            # The last quarter is left for the log's overhead on each entry.
            room_bytes = retained_bytes * 3 // 4 - (replica.proposed_bytes - proposed)
            if room_bytes < retained_bytes // 4:
                replica.pace_bytes_per_s = max(1, room_bytes // ROOM_S)
                replica.pace_until_us = self._node.env.time.monotonic_us() + round(standstill_s * 1e6)
            else:
                await asyncio.sleep(
                    began_s + len(chunk) / self._node.policy.settings.snapshot_rate - loop.time()
                )


def _is_due(replica: Replica, to: ReplicaId) -> bool:
    """Return whether the follower `to` still needs a snapshot, and this replica can send one now.

    A learner must wait until the leader has applied its addition. From an earlier state, it might have to replay a
    merge without having the right range.
    """
    if replica.state is None or not replica.raft.awaits_snapshot(to):
        return False
    return to in replica.state.descriptor.learners or to not in replica.raft.config.learners
