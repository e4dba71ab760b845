"""Reads and locks keys for a statement on the leaseholder's own node, without a request.

These functions make the checks of the request handlers, but never wait and never refuse. Where a handler would, they
return None, and the gateway then sends an ordinary request.

Invariant: a function that returns None has taken no lock. So the lease is checked after the rows are read and before
they are locked (L2). If it ends in between, those locks are lost with all others, which the commit notices (K1).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder import prefetching, snapshot_reads
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.lockitems import SHARED

RowTest = Callable[[bytes | None], object]


class LockSettings(Protocol):
    """The settings of a transaction that its lock requests would carry."""

    @property
    def no_wound(self) -> bool: ...
    @property
    def yield_policy(self) -> int: ...
    @property
    def statement_id(self) -> int: ...


def read(parts: Parts, keys: list[bytes], at: Timestamp) -> list[bytes | None] | None:
    """Return the values of keys as of a timestamp (S1)."""
    if parts.boundaries.check_keys(keys) is not None or not parts.leadership.clock_trusted():
        return None
    if not parts.timestamps.admit_at_once(at):
        return None
    if parts.locks.entries and snapshot_reads.pending_writer(parts, keys, at) is not None:
        return None
    gathered = parts.reader.gather(keys, at)
    return gathered[0] if gathered is not None and parts.may_answer() else None


def lock(
    parts: Parts,
    keys: list[bytes],
    mode: int,
    existence_keys: list[bytes],
    txn: api.TxnMeta,
    token: bytes,
    settings: LockSettings,
    only_if: RowTest | None,
) -> api.Values | None:
    """Lock and read `keys`, and lock `existence_keys` shared. All locks must be free, and all those parents exist.

    With `only_if`, the value of the first key must also pass that test.
    """
    locks = parts.locks
    if parts.boundaries.check_keys(keys + existence_keys) is not None:
        return None
    if not locks.are_unwanted(keys, mode) and not _is_free_for(parts, txn, keys, mode):
        return None
    gathered = parts.reader.gather_newest(keys)
    if gathered is None:
        return None
    values, newest = gathered
    if only_if is not None and not only_if(values[0]):
        return None
    present: tuple[bytes, ...] = ()
    if existence_keys:
        if not locks.are_unwanted(existence_keys, SHARED) and not _is_free_for(
            parts, txn, existence_keys, SHARED
        ):
            return None
        present, parents_ts = prefetching.present_parents(parts, existence_keys)
        if len(present) < len(existence_keys):
            return None
        newest = max(newest, parents_ts)
    if not parts.may_answer():
        return None
    entry = parts.locking.open(txn, token, no_wound=settings.no_wound, yield_policy=settings.yield_policy)
    if entry is not None:
        locks.take(entry, keys, mode)
        entry.origins.add_keys(settings.statement_id, mode, keys)
        if existence_keys:
            locks.take(entry, existence_keys, SHARED)
            entry.origins.add_keys(settings.statement_id, SHARED, existence_keys)
    if locks.wounded or locks.granted or locks.spared:
        parts.locking.drain()
    return None if entry is None else api.Values(entry.token, values, Timestamp(newest), present=present)


def _is_free_for(parts: Parts, txn: api.TxnMeta, keys: list[bytes], mode: int) -> bool:
    """Whether no other transaction's lock conflicts. No request may wait, since opening an entry can grant one."""
    locks = parts.locks
    entry = locks.entries.get(txn.attempt)
    return entry is not None and not locks.queue and locks.can_take(entry, keys, mode)
