"""Fills the lock table of a new leaseholder.

The writes of prepared transactions are always locked again, from their replicated records (L1). So are the existence
keys whose locks those records carry (M8). Other locks are handed over in a lease transfer (L4) or by a split on the
same node (R1), or else their gateways `reclaim` them.
"""

from __future__ import annotations

from txndb.primitives.ids import AttemptId
from txndb.ranges import api
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.state import RangeState


def restore_locks(
    state: RangeState, locks: LockTable, commit_wait: CommitWait, handed: list[LockEntry]
) -> list[LockEntry]:
    """Fill a new lock table from the prepare records, and from the entries that were handed over.

    Return the entries that were left out, which must be recalled (Y2).
    """
    _lock_prepared_writes(state, locks, skip={entry.attempt for entry in handed})
    return [entry for entry in handed if not _adopt(state, locks, commit_wait, entry)]


def _lock_prepared_writes(state: RangeState, locks: LockTable, skip: set[AttemptId]) -> None:
    for attempt, record in state.prepares.items():
        if attempt in skip:
            continue
        if record.is_staged:
            staged = sorted((part.first_key, part.last_key) for part in record.parts.values())
            locks.adopt_prepared(record.txn, record.bound, [], staged)
        else:
            keys = sorted(record.known_keys())
            entry = locks.adopt_prepared(record.txn, record.bound, keys)
            for key, mode in record.locks_carried_by(keys):
                locks.take(entry, [key], mode)


def _adopt(state: RangeState, locks: LockTable, commit_wait: CommitWait, entry: LockEntry) -> bool:
    """Add a handed-over lock entry to the table under its old token, and return False if its locks are dropped.

    The log may have advanced since the handover, so the entry's state is corrected from the prepare records.
    """
    record = state.prepares.get(entry.attempt)
    if record is not None:
        entry.state = EntryState.PREPARED
        entry.bound = record.bound
        entry.writes = dict.fromkeys(record.known_keys())
    elif entry.state in (EntryState.PREPARED, EntryState.PROPOSED):
        # The attempt has an outcome by now, or its proposal was lost. Only a successor still needs its locks.
        passes_on = locks.passes_on(entry)
        if passes_on:
            locks.adopt(entry)
        locks.release(entry)
        return passes_on
    locks.adopt(entry)
    if entry.state is EntryState.COMMITTING:
        commit_wait.finish_when_past(entry.bound, entry, [], api.Ok())
    return True
