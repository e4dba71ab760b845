"""Transaction coordination at the gateway: deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from txndb.primitives.ids import AttemptId, Timestamp, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import locking_reads
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.locks import LockEntry, LockTable
from txndb.sim.broken.variants import Variant
from txndb.txn import recovery
from txndb.txn.api import Lock
from txndb.txn.attempt import Attempt
from txndb.txn.buffer.spilled import SpilledWrites
from txndb.txn.commit import committer
from txndb.txn.commit.committer import Committer
from txndb.txn.coordinator import Transaction
from txndb.txn.finishing import Finisher, Unfinished
from txndb.txn.gateway import Gateway
from txndb.txn.locks.locking import Locker
from txndb.txn.reads import optimistic_scan
from txndb.txn.reads.snapshots import SnapshotReads
from txndb.txn.routing import Sender

_fence = recovery.fence
_fix = SnapshotReads.fix
_rollback_to = Transaction.rollback_to


def _fix_every_read(self: SnapshotReads) -> Timestamp:
    """Choose a new timestamp for every read of a snapshot, so that its reads see different states of the data."""
    given_ts = self.timestamp
    read_ts = _fix(self)
    self.timestamp = given_ts
    return read_ts


def _accept_any_token(
    self: Locker, descriptor: RangeDescriptor, token: bytes, spans: Iterable[api.Span]
) -> None:
    """Break rule K1: ignore that a range's id for the transaction's locks has changed, which means they were lost."""
    self.attempt.footprint.add(descriptor, Token(token), spans)


def _forget_wound(self: Transaction, savepoint: int) -> None:
    """Break rule K7: rolling back to a savepoint clears the transaction's read spans and the record that an older
    transaction wounded (aborted) it.
    """
    self.attempt.wound = None
    self.attempt.footprint.spans.clear()
    self.attempt.footprint.forget_empty_entries()
    _rollback_to(self, savepoint)


async def _lock_shared(self: Locker, keys: Sequence[bytes]) -> None:
    """Break rule K2: keys to be written are locked shared, so other transactions can read them until the write."""
    self.attempt.check_not_wounded()
    await self.lock_keys(self.attempt.footprint.not_exclusive(keys), Lock.SHARED)


def _candidate_by_clock(gateway: Gateway, attempt: Attempt) -> Timestamp:
    """Break rules T4 and T5: propose a commit timestamp from the clock, ignoring the versions that were read.

    The gateway normally proposes a timestamp above those versions, which would hide the same bug in the leaseholder.
    """
    return max(gateway.clock.latest(), attempt.bounds.not_before)


async def _drop_prepared(
    sender: Sender, attempt: AttemptId, anchor: bytes, own: recovery.SpanPair, deadline_us: int
) -> None:
    """Break rule M7: drop the prepared writes of a dead gateway's transaction without checking whether it committed."""
    await recovery.drop_prepared(sender, attempt, [own], deadline_us)


def _resolve_at_once(self: Finisher, commit: Unfinished) -> None:
    """Break rule M8: resolve a parallel commit's prepared writes without waiting until its decision is recorded."""
    self._enqueue(commit, None)
    for span in commit.spans:
        if not span[0] <= commit.anchor <= span[1]:
            commit.pending_resolves += 1
            self._enqueue(commit, span)


async def _fence_first_key(
    sender: Sender, attempt: AttemptId, keys: list[bytes], deadline_us: int
) -> Timestamp | None:
    """Break rule M8: recovery of a parallel commit checks only the first key, instead of checking that all keys are
    prepared.
    """
    return await _fence(sender, attempt, keys[:1], deadline_us)


async def _answer_at_once(self: Committer, at: Timestamp) -> api.Outcome:
    """Break rule M8: a parallel commit is answered without commit wait."""
    return api.Outcome(api.OutcomeStatus.COMMITTED, at, [])


def _ignore_row(parts: Parts, entry: LockEntry, existence_key: bytes, mode: int) -> bool:
    """Break rule K17: a lock is granted in memory although a session has stored it."""
    return parts.locks.can_take(entry, [existence_key], mode)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "T4": [Variant(committer, "_candidate_timestamp", _candidate_by_clock)],
    "T5": [Variant(committer, "_candidate_timestamp", _candidate_by_clock)],
    "K1": [Variant(Locker, "record_spans", _accept_any_token)],
    "K2": [Variant(Locker, "lock_for_write", _lock_shared)],
    "K7": [Variant(Transaction, "rollback_to", _forget_wound)],
    "K17": [Variant(Transaction, "commit_beside", lambda self, companion: None)],
    "K17-vacant": [Variant(locking_reads, "is_vacant", _ignore_row)],
    "M7": [Variant(recovery, "recover", _drop_prepared)],
    "M8-order": [Variant(Finisher, "finish", _resolve_at_once)],
    "M8-keys": [Variant(recovery, "fence", _fence_first_key)],
    "M8-wait": [Variant(Committer, "_commit_wait", _answer_at_once)],
    "M9": [Variant(Locking, "hurry", lambda self, entries: None)],
    "M9-earlier": [Variant(LockTable, "may_block", lambda self, entry: False)],
    "W1": [Variant(SpilledWrites, "look_up", lambda self, keys, epoch_limit: {})],
    "passed": [Variant(optimistic_scan, "validate", lambda sender, attempt, read_ts: asyncio.sleep(0))],
    "snapshot-moment": [Variant(SnapshotReads, "fix", _fix_every_read)],
}
