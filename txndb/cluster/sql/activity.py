"""Collects sessions, locks and memory use from all nodes (`txndb.sql.session.shared.registry.Peers`).

A node that does not answer is left out, with its sessions and the locks of the ranges that it leads.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from txndb.cluster.catalogleases import NodeLeases
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.encoding.keys import decode_table_prefix
from txndb.memory.shortage import Owner
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import LockTable
from txndb.sql.catalog.activity import ClusterActivity, MemoryUse, RowLocks
from txndb.sql.session.monitoring import own_thread, wait_notices
from txndb.sql.session.shared.registry import Sessions

LOCKS_SEEN: Final = 256
"""How many of a transaction's locks in one range are examined to find the tables that it has locked."""


class ActivityRequest(msgspec.Struct, frozen=True):
    """Asks another node to list its sessions and locks or, if `process_id` is set, to cancel or terminate a session.

    It names the intended cluster and node, because a different node may have taken over the address.
    """

    cluster_id: bytes
    to: int
    process_id: int | None = None
    terminate: bool = False


_SURVEY: Final = Call[ActivityRequest, ClusterActivity | bool](
    "sessions", ActivityRequest, ClusterActivity | bool, is_bare=True
)


class ActivityCollector:
    """Lists and signals the sessions of other nodes, and answers their requests."""

    def __init__(self, node: NodeRole, sessions: Sessions, leases: NodeLeases) -> None:
        self._leases = leases
        self._node = node
        self._sessions = sessions
        sessions.peers = self
        node.member_calls.answer(_SURVEY, self._on_request)

    async def survey(self) -> ClusterActivity:
        """Return the sessions and locks of all nodes."""
        peer_count = len(self._node.live_peers)
        parts = [part for part in await self._ask_peers() if isinstance(part, ClusterActivity)]
        activity = self._local_activity()
        activity.is_complete = len(parts) == peer_count
        for part in parts:
            activity.sessions += part.sessions
            activity.locks += part.locks
            activity.memory += part.memory
            activity.metadata_locks += part.metadata_locks
            activity.metadata_waits += part.metadata_waits
        return activity

    async def signal(self, process_id: int, *, terminate: bool) -> bool:
        """Signal a session of another node, and return whether it exists."""
        return True in await self._ask_peers(process_id, terminate=terminate)

    async def _ask_peers(
        self, process_id: int | None = None, *, terminate: bool = False
    ) -> list[ClusterActivity | bool]:
        node = self._node
        cluster_id = node.identity.cluster_id
        requests = {
            peer: ActivityRequest(cluster_id, peer, process_id, terminate) for peer in node.live_peers
        }
        return list((await node.member_calls.ask_each(_SURVEY, requests)).values())

    def _on_request(self, request: ActivityRequest) -> ClusterActivity | bool:
        self._node.member_calls.check_recipient(request.cluster_id, request.to)
        if request.process_id is None:
            return self._local_activity()
        return self._sessions.signal_here(request.process_id, terminate=request.terminate)

    def _local_activity(self) -> ClusterActivity:
        holders = [replica.leaseholder for replica in self._node.store.active.leaders_in_use()]
        locks = [lock for holder in holders if holder is not None for lock in _locks_of(holder.locks)]
        activity = ClusterActivity(self._sessions.states(), locks)
        activity.metadata_locks = self._leases.requests.report()
        activity.metadata_waits = list(self._leases.announced.waits())
        activity.memory = list(self._memory_uses(activity))
        return activity

    def _memory_uses(self, activity: ClusterActivity) -> Iterator[MemoryUse]:
        node = self._node
        for kind, size in node.options.memory.set_aside().items():
            if size:
                yield MemoryUse(node.node, kind, None, size)
        process_ids: dict[Owner, int] = {
            session.process_id: session.process_id for session in activity.sessions
        }
        for attempt, session in activity.by_attempt().items():
            process_ids[attempt] = session.process_id
        pinned = Counter[tuple[str, int | None]]()
        spillable = Counter[tuple[str, int | None]]()
        for reservation in list(node.memory.reservations):
            user = reservation.kind.value, process_ids.get(reservation.owner)
            pinned[user] += reservation.pinned_bytes
            spillable[user] += reservation.spillable_bytes
        for user, size in spillable.items():
            yield MemoryUse(node.node, *user, pinned[user] + size, size)
        yield MemoryUse(node.node, "free", None, max(0, node.memory.working_bytes - node.memory.bytes))

    def watch_waits(self) -> None:
        """Look for deadlocks and idle lock holders if a session's request is stuck."""
        if self._sessions.has_stuck_request():
            self._node.spawn(self._sessions.end_deadlocks(self._node.contention), "deadlocks")
        if waits := wait_notices.unexplained_waits(self._sessions):
            self._node.spawn(
                wait_notices.watch(self._sessions, waits, self._node.env.time.wall_us), "lock waits"
            )
        if suspects := own_thread.suspect_waits(self._sessions):
            self._node.spawn(
                own_thread.watch(self._sessions, suspects, self._node.env.time.wall_us), "own thread"
            )


def _table_id(key: bytes) -> int:
    prefix = decode_table_prefix(key)
    return prefix[0] if prefix is not None else 0


def _locks_of(table: LockTable) -> Iterator[RowLocks]:
    for entry in table.entries.values():
        held = [
            *islice(entry.points.items(), LOCKS_SEEN),
            *((start, mode) for start, _, mode in islice(entry.spans, LOCKS_SEEN)),
        ]
        for table_id, mode in dict.fromkeys((_table_id(key), mode) for key, mode in held):
            if table_id:
                yield RowLocks(entry.attempt, table_id, mode == EXCLUSIVE)
    for waiter in table.waiters():
        key, _, mode = waiter.items[-1]
        blockers = tuple(entry.attempt for entry in table.blockers(waiter))
        yield RowLocks(
            waiter.entry.attempt, _table_id(key), mode == EXCLUSIVE, blockers, table.conflict_of(waiter)
        )
