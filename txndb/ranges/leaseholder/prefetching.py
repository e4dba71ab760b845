"""Serves `Prefetch`, which takes all of its locks at once or none of them, and never waits (K12).

It locks and reads the keys that a statement will write, and checks the parents that the statement will refer to.
"""

from __future__ import annotations

from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder.commit_locks import BUSY
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.ranges.outputs import Handle


def on_prefetch(parts: Parts, request: api.Prefetch, handle: Handle) -> Reply:
    locks = parts.locks
    keys = request.keys + request.existence_keys
    if (moved := parts.boundaries.check_keys(keys)) is not None:
        return moved
    is_new = not request.token and request.txn.attempt not in locks.entries
    entry = parts.locking.open(request.txn, request.token, no_wound=request.no_wound)
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, keys[0])
    is_free = locks.can_take(entry, request.keys) and locks.can_take(entry, request.existence_keys, SHARED)
    if not is_free or (gathered := parts.reader.gather_newest(request.keys)) is None:
        if is_new:
            parts.locking.end(entry)
        return BUSY
    locks.take(entry, request.keys, EXCLUSIVE)
    locks.take(entry, request.existence_keys, SHARED)
    entry.origins.add_keys(request.statement_id, EXCLUSIVE, request.keys)
    if request.existence_keys:
        entry.origins.add_keys(request.statement_id, SHARED, request.existence_keys)
    if locks.queue:  # The entry may have passed a waiter, which can now wound it (K9).
        locks.pump()
    values, newest = gathered
    present, parents_ts = present_parents(parts, request.existence_keys)
    return api.Values(entry.token, values, Timestamp(max(newest, parents_ts)), present=present)


def present_parents(parts: Parts, existence_keys: list[bytes]) -> tuple[tuple[bytes, ...], Timestamp]:
    """Return the parents of these locked existence keys that certainly exist, and their newest timestamp.

    A transaction that is committing may change a parent but cannot remove it, so this need not wait for one. The
    parent must not be a new row whose commit wait is not over (T3), so it is read as of a time that has passed.
    """
    state = parts.state
    parents = [key[:-1] for key in existence_keys if key > state.descriptor.start]
    gathered = parts.reader.gather_newest(parents) if parents else None
    if gathered is None:
        return (), Timestamp(0)
    values, newest = gathered
    parents = [key for key, value in zip(parents, values, strict=True) if value is not None]
    if newest > (past := parts.timestamps.highest_past()):
        earlier_values, _ = parts.reader.gather(parents, past) or ([], past)
        parents = [key for key, value in zip(parents, earlier_values, strict=False) if value is not None]
    return tuple(parents), Timestamp(newest)
