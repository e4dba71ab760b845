"""Transactions' gateways without one of their rules."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from txndb.ids import Timestamp, Token
from txndb.ranges import api
from txndb.sim.broken.variants import Variant
from txndb.txn import recovery
from txndb.txn.api import Lock
from txndb.txn.commit import Commit
from txndb.txn.coordinator import SnapshotReads, Transaction
from txndb.txn.finishing import Finisher, Unfinished

_fence = recovery.fence
_fix = SnapshotReads.fix
_remember = Transaction._remember
_rollback_to = Transaction.rollback_to


def _fix_every_read(self: SnapshotReads) -> Timestamp:
    """Every read takes a timestamp of its own."""
    given = self._at
    at = _fix(self)
    self._at = given
    return at


def _remember_any(self: Transaction, descriptor: Any, token: bytes, spans: Any) -> None:
    """K1: a token that differs from the previous one goes unnoticed."""
    own: Any = self
    own.token_for = lambda descriptor: Token(b"")
    try:
        _remember(self, descriptor, token, spans)
    finally:
        del own.token_for


def _forgive(self: Transaction, savepoint: int) -> None:
    """K7: a rollback to a savepoint forgets the wound, and what was read."""
    self._wound = ""
    self._tokens.clear()
    self.spans.clear()
    _rollback_to(self, savepoint)


async def _lock_shared(self: Transaction, keys: Sequence[bytes]) -> None:
    """K2: keys to be written are locked shared, so other transactions can read them until the write."""
    self._check_not_wounded()
    missing = [key for key in keys if key not in self._exclusive]
    if missing:
        await self._lock_points(missing, Lock.SHARED, None)


def _candidate_by_clock(self: Commit) -> Timestamp:
    """T4, T5: also disable the gateway's part, which alone would keep the transaction's reads below its commit."""
    return max(self._gateway.clock.latest(), self._txn.not_before)


async def _drop_prepared(sender: Any, attempt: Any, anchor: bytes, own: Any, deadline_us: int) -> None:
    """M7: what a dead gateway prepared is dropped, whatever the anchor knows."""
    await recovery.resolve(sender, attempt, Timestamp(0), [own], (b"", b""), deadline_us)


def _resolve_at_once(self: Finisher, commit: Unfinished) -> None:
    """M8: the participants of a parallel commit resolve while its decision is being recorded."""
    self._enqueue(commit, None)
    for span in commit.spans:
        if not span[0] <= commit.anchor <= span[1]:
            commit.open += 1
            self._enqueue(commit, span)


async def _fence_first_key(
    sender: Any, attempt: Any, keys: list[bytes], deadline_us: int
) -> Timestamp | None:
    """M8: recovery takes one prepared key for all."""
    return await _fence(sender, attempt, keys[:1], deadline_us)


async def _answer_at_once(self: Commit, at: Timestamp) -> api.Outcome:
    """M8: a parallel commit is answered without commit wait."""
    self._undecided = True
    return api.Outcome(api.OutcomeStatus.COMMITTED, at, [])


VARIANTS: Final[dict[str, list[Variant]]] = {
    "T4": [Variant(Commit, "_candidate", _candidate_by_clock)],
    "T5": [Variant(Commit, "_candidate", _candidate_by_clock)],
    "K1": [Variant(Transaction, "_remember", _remember_any)],
    "K2": [Variant(Transaction, "lock", _lock_shared)],
    "K7": [Variant(Transaction, "rollback_to", _forgive)],
    "M7": [Variant(recovery, "recover", _drop_prepared)],
    "M8-order": [Variant(Finisher, "finish", _resolve_at_once)],
    "M8-keys": [Variant(recovery, "fence", _fence_first_key)],
    "M8-wait": [Variant(Commit, "_after_commit_wait", _answer_at_once)],
    "passed": [Variant(Transaction, "validate_optimistic", lambda self, at: asyncio.sleep(0))],
    "snapshot-moment": [Variant(SnapshotReads, "fix", _fix_every_read)],
}
