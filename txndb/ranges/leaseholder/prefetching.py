"""Serves `Prefetch`, which takes all of its locks at once or none of them, and never waits (K12)."""

from __future__ import annotations

from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.commit_locks import BUSY
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.locks import LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.reading import ReplicaReader


class Prefetching:
    """Locks and reads the keys that a statement will write, and checks the parents that it will refer to."""

    def __init__(
        self,
        *,
        reader: ReplicaReader,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        timestamps: Timestamps,
    ) -> None:
        self._reader = reader
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps

    def on_prefetch(self, request: api.Prefetch, handle: Handle) -> Reply:
        locks = self._locks
        keys = request.keys + request.existence_keys
        if (moved := self._boundaries.check_keys(keys)) is not None:
            return moved
        is_new = not request.token and request.txn.attempt not in locks.entries
        entry = self._locking.open(request.txn, request.token, no_wound=request.no_wound)
        if entry is None:
            return self._locking.explain_loss(request.txn.attempt, keys[0])
        is_free = locks.can_take(entry, request.keys) and locks.can_take(
            entry, request.existence_keys, SHARED
        )
        if not is_free or (gathered := self._reader.gather(request.keys, TIMESTAMP_MAX)) is None:
            if is_new:
                self._locking.end(entry)
            return BUSY
        locks.take(entry, request.keys, EXCLUSIVE)
        locks.take(entry, request.existence_keys, SHARED)
        entry.origins.add_keys(request.statement_id, EXCLUSIVE, request.keys)
        if request.existence_keys:
            entry.origins.add_keys(request.statement_id, SHARED, request.existence_keys)
        if locks.queue:  # The entry may have passed a waiter, which can now wound it (K9).
            locks.pump()
        values, newest = gathered
        present, parents_ts = self._present_parents(request.existence_keys)
        return api.Values(entry.token, values, max(newest, parents_ts), present=present)

    def _present_parents(self, existence_keys: list[bytes]) -> tuple[tuple[bytes, ...], Timestamp]:
        """Return the parents of these locked existence keys that certainly exist, and their newest timestamp.

        A transaction that is committing may change a parent but cannot remove it, so this need not wait for one. The
        parent must not be a new row whose commit wait is not over (T3), so it is read as of a time that has passed.
        """
        state = self._reader.state
        parents = [key[:-1] for key in existence_keys if key > state.descriptor.start]
        gathered = self._reader.gather(parents, TIMESTAMP_MAX) if parents else None
        if gathered is None:
            return (), Timestamp(0)
        values, newest = gathered
        parents = [key for key, value in zip(parents, values, strict=True) if value is not None]
        if newest > (past := self._timestamps.highest_past()):
            earlier_values, _ = self._reader.gather(parents, past) or ([], past)
            parents = [key for key, value in zip(parents, earlier_values, strict=False) if value is not None]
        return tuple(parents), newest
