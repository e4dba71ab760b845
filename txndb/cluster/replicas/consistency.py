"""Replicas compare their states in the background, and one that differs is rebuilt from the others.

A leader puts a checksum command into its range's log. Each replica computes a checksum of its state as of that entry, a
little at a time, and the leader collects the checksums. Where a quorum agrees, a replica with another checksum is made
uninitialized: it serves nothing until a snapshot has filled it. Where none agrees, nothing is touched and the
difference is logged.

All checksums that a node computes, as leader and as follower, share one pacer.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.wire.member_calls import NOTHING, Call, as_json
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import RangeId, ReplicaId
from txndb.raft import quorum
from txndb.raft.types import Config
from txndb.ranges.command import ChecksumCommand
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica
from txndb.ranges.state import Effect
from txndb.resources.pacer import Pacer

STEP_BYTES: Final = 256 * 1024
RUNNING_MAX: Final = 8
"""A follower that is computing this many checksums sits out further checks. Each keeps a view of the engine open."""
COLLECT_S: Final = 5.0
"""Followers get this long, plus a multiple of the leader's own time, to compute their checksums."""
SILENT_FACTOR: Final = 2
ANSWERING_FACTOR: Final = RUNNING_MAX + 2
"""That multiple while some follower answers without a checksum. It may be dividing its time among several ranges."""
ASK_EVERY_S: Final = 0.2
RANDOM_POSITIONS: Final = 2**32


class ChecksumRequest(msgspec.Struct, frozen=True, array_like=True):
    """Asks a replica for its checksum at an index, or sends it the checksum on which a quorum agrees."""

    range_id: RangeId
    replica: ReplicaId
    index: int
    agreed: bytes = b""


_CHECKSUM: Final = Call("checksum", ChecksumRequest, bytes)
ALL_CHECKSUMS: Final = Call("debug.checksums", NOTHING, as_json(dict[int, tuple[int, str]]), is_bare=True)
"""For `txndb demo`: the applied index and the checksum of each of a node's replicas, by range id."""


def running_checksums(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Yield the SHA-256 of growing prefixes of the pairs. The last one covers all pairs."""
    digest = hashlib.sha256()
    size = 0
    for key, value in pairs:
        digest.update(len(key).to_bytes(4, "big") + key + len(value).to_bytes(4, "big") + value)
        size += len(key) + len(value)
        if size >= STEP_BYTES:
            size = 0
            yield digest.digest()
    yield digest.digest()


class ConsistencyChecker:
    """Runs the consistency checks of one node, as leader and as follower."""

    def __init__(self, node: HoldingNode) -> None:
        self._node = node
        self._checksums: dict[RangeId, tuple[int, asyncio.Task[bytes]]] = {}
        """For each range, the log index of its latest checksum command, and the task that computes that checksum."""
        self._running: set[asyncio.Task[bytes]] = set()
        self._pacer = Pacer(node.env.time)
        self._began_us = node.env.time.monotonic_us()
        self._next_key: bytes | None = None
        self.checking: set[RangeId] = set()
        self.checked_count = self.differing_count = self.quarantined_count = 0
        node.member_calls.answer(_CHECKSUM, self._answer)

    def check_if_due(self, lease_count: int) -> None:
        """Start the next check when it is due. Checks are spread over the interval."""
        node = self._node
        every_us = node.policy.settings.consistency_check_interval
        now_us = node.env.time.monotonic_us()
        if not every_us or self.checking or (now_us - self._began_us) * lease_count < every_us:
            return
        if self._next_key is None:
            # Start at a random range: otherwise a node that restarts often would never reach the last one.
            self._next_key = node.sender.cache.start_of(node.env.rand.randrange(RANDOM_POSITIONS))
        replicas = (
            node.store.slots[state.range_id].replica
            for state in node.store.table.states_around(self._next_key)
        )
        replica = next((replica for replica in replicas if replica.is_serving), None)
        if replica is None or (holder := replica.leaseholder) is None:
            return
        self._began_us = now_us
        self._next_key = holder.state.descriptor.end
        if (
            holder.may_change()
            and len(replica.raft.config.voters) > 1
            and not holder.state.pending_ingests.queues
        ):
            with suppress(UnavailableError):
                node.store.propose(replica, ChecksumCommand(holder.term, holder.state.descriptor.generation))

    def on_command(self, replica: Replica, effect: Effect) -> None:
        """Start computing the checksum after a checksum command has applied."""
        if replica.range_id in self._checksums:
            _, earlier = self._checksums.pop(replica.range_id)
            earlier.cancel()
            self._running.discard(earlier)
        if replica.leaseholder is None and len(self._running) >= RUNNING_MAX:
            return
        task = self._node.spawn(self._compute(effect.pairs or ()), f"checksum r{replica.range_id}")
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        self._checksums[replica.range_id] = (effect.index, task)
        if replica.leaseholder is not None:
            self.checking.add(replica.range_id)
            self._node.spawn(
                self._compare(replica.range_id, effect.index, replica.raft.config, task), "consistency"
            )

    async def _compute(self, pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
        prefix_checksums = running_checksums(pairs)
        checksum = b""
        while True:
            await self._pacer.pause()
            with self._pacer.step():
                next_checksum = next(prefix_checksums, None)
            if next_checksum is None:
                return checksum
            checksum = next_checksum

    async def _compare(
        self, range_id: RangeId, index: int, config: Config, own_checksum: asyncio.Task[bytes]
    ) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            await asyncio.wait([own_checksum])
            checksums = await self._collect(range_id, index, config, loop.time() - began_s)
            self.checked_count += len(checksums) > 1
            if len(set(checksums.values())) > 1:
                await self._handle_mismatch(range_id, index, config, checksums)
        finally:
            self.checking.discard(range_id)

    async def _collect(
        self, range_id: RangeId, index: int, config: Config, own_time_s: float
    ) -> dict[ReplicaId, bytes]:
        """Return the checksums of the voters that finish in time."""
        loop = asyncio.get_running_loop()
        checksums: dict[ReplicaId, bytes] = {}
        grace_ends_s = loop.time() + COLLECT_S
        factor = SILENT_FACTOR
        while loop.time() < grace_ends_s + factor * own_time_s and len(checksums) < len(config.electorate):
            await asyncio.sleep(ASK_EVERY_S)
            factor = SILENT_FACTOR
            for voter in [voter for voter in config.electorate if voter not in checksums]:
                checksum = await self._ask(ChecksumRequest(range_id, voter, index))
                if checksum:
                    checksums[voter] = checksum
                elif checksum is not None:
                    factor = ANSWERING_FACTOR
        return checksums

    async def _handle_mismatch(
        self, range_id: RangeId, index: int, config: Config, checksums: dict[ReplicaId, bytes]
    ) -> None:
        def is_agreed(checksum: bytes) -> bool:
            return quorum.holds(config, lambda voter: checksums.get(voter) == checksum)

        self.differing_count += 1
        agreed = next(filter(is_agreed, checksums.values()), b"")
        listing = ", ".join(
            f"node {node_of(replica_id)} has {checksum.hex()[:12]}"
            for replica_id, checksum in checksums.items()
        )
        verdict = "" if agreed else "; no majority has the same checksum, so no replica is rebuilt"
        self._node.env.event(
            f"the replicas of range {range_id} have different checksums at Raft log index {index}: "
            f"{listing}{verdict}"
        )
        for replica_id, checksum in checksums.items():
            if agreed and checksum != agreed:
                await self._ask(ChecksumRequest(range_id, replica_id, index, agreed))

    async def _ask(self, question: ChecksumRequest) -> bytes | None:
        return await self._node.member_calls.ask(node_of(question.replica), _CHECKSUM, question)

    async def _answer(self, request: ChecksumRequest) -> bytes:
        """Return this replica's checksum at the requested index, or b"" if it is not available yet.

        If the request carries a different checksum on which a quorum agrees, discard the replica's data so that it is
        rebuilt.
        """
        slot = self._node.store.slots.get(request.range_id)
        (index, task) = self._checksums.get(request.range_id, (0, None))
        if slot is None or slot.replica.replica_id != request.replica or index != request.index:
            return b""
        if task is None or not task.done() or task.cancelled() or slot.replica.state is None:
            return b""
        if request.agreed not in (b"", task.result()) and self._node.store.lifecycle.uninitialize(slot):
            del self._checksums[request.range_id]
            self.quarantined_count += 1
            self._node.env.event(
                f"range {request.range_id}: this replica's checksum differs from the quorum's; "
                "it is quarantined and rebuilt"
            )
            await self._node.store.writer.sync()
        return task.result()
