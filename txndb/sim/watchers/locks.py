"""Checks that no transaction commits if another was granted a conflicting lock while it relied on its own.

The check sees the leaseholders' answers and the gateways' footprints, but no report, recall or lock epoch. So it does
not trust rules Y1 to Y4.

A grant that conflicts with an earlier grant to a running transaction is a *loss* for that transaction. Most losses are
harmless: the transaction has released the lock, has discarded the answer, has committed already, or will abort. A loss
forbids the commit in three cases:

1. The range accepts the lock's token again, while the footprint records the lock.
2. The loss came before the commit began, and the footprint still records the lock at the end.
3. The loss came before the commit timestamp, and the footprint still records the lock at the end (rule M4). This is
   checked only if all clocks stay within their bound.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from txndb.primitives.ids import Timestamp, physical_us
from txndb.ranges.api import TxnMeta
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item, items_conflict
from txndb.txn.attempt import Attempt
from txndb.txn.footprint import as_spans
from txndb.txn.state import Phase


class _Loss(NamedTuple):
    rival: bytes
    at_us: int
    is_before_commit: bool


class _Owner:
    """What was granted to an attempt and its successors, and what they have lost."""

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt
        self.ids: list[bytes] = []
        self.points: dict[bytes, int] = {}
        self.spans: dict[tuple[bytes, bytes, int], None] = {}
        self.losses: dict[Item, _Loss] = {}
        """The key is the contended part of the lock, with the rival's mode."""
        self.fatal_losses: dict[Item, _Loss] = {}
        self.has_proposed_commit = False

    def add(self, items: list[Item]) -> None:
        for start, end, mode in items:
            if end is not None:
                self.spans[start, end, mode] = None
            elif mode == EXCLUSIVE or start not in self.points:
                self.points[start] = mode
        for lost in list(self.losses):
            if any(items_conflict(lost, item) for item in items):
                del self.losses[lost]

    def contended(self, items: list[Item]) -> Iterator[Item]:
        """Yield the parts of a rival's locks that conflict with this owner's grants."""
        for start, end, mode in items:
            if end is None:
                if start in self.points and EXCLUSIVE in (mode, self.points[start]):
                    yield start, None, mode
            else:
                for key, held in self.points.items():
                    if start <= key < end and EXCLUSIVE in (mode, held):
                        yield key, None, mode
            for low, high, held in self.spans:
                if (
                    start < high
                    and (low <= start if end is None else low < end)
                    and EXCLUSIVE in (mode, held)
                ):
                    yield max(start, low), end and min(end, high), mode

    def tokens_relied_on(self, lost: Item) -> Iterator[bytes]:
        """Yield the tokens of the recorded locks that conflict with a rival's lock."""
        footprint = self.attempt.footprint
        for locks, mode in ((footprint.spans, SHARED), (as_spans(footprint.exclusive), EXCLUSIVE)):
            yield from (token for start, end, token in locks if items_conflict((start, end, mode), lost))

    def forbidden_losses(self, commit_us: int) -> dict[Item, _Loss]:
        """Return the losses despite which the attempt has committed. `commit_us` is 0 if it is not known."""
        if not (commit_us or self.has_proposed_commit or self.attempt.state.phase is Phase.COMMITTED):
            return {}
        unnoticed = {
            lost: loss
            for lost, loss in self.losses.items()
            if (loss.is_before_commit or loss.at_us < commit_us) and any(self.tokens_relied_on(lost))
        }
        return self.fatal_losses | unnoticed


class LockWatch:
    """Follows the locks of all running transactions of a simulation."""

    def __init__(self, true_us: Callable[[], int]) -> None:
        """`true_us` is a perfect wall clock."""
        self._true_us = true_us
        self._began_us = true_us()
        self._commit_us: dict[bytes, int] = {}
        self._running: dict[Attempt, _Owner] = {}
        self._by_id: dict[bytes, _Owner] = {}
        self._incarnations: dict[int, int] = {}
        self._losers: dict[_Owner, None] = {}

    def register(self, attempt: Attempt) -> None:
        """Note a new attempt, or the id under which it continues as its successor."""
        owner = self._running.setdefault(attempt, _Owner(attempt))
        owner.ids.append(attempt.meta.attempt)
        self._by_id[attempt.meta.attempt] = owner
        self._forget_former_process(attempt.meta)

    def _forget_former_process(self, txn: TxnMeta) -> None:
        if self._incarnations.get(txn.gateway, 0) < txn.incarnation:
            self._incarnations[txn.gateway] = txn.incarnation
            for attempt in list(self._running):
                if attempt.meta.gateway == txn.gateway and attempt.meta.incarnation < txn.incarnation:
                    self.forget(attempt)

    def forget(self, attempt: Attempt) -> None:
        """Stop following an attempt that needs its locks no longer. Its losses are still judged."""
        if (owner := self._running.pop(attempt, None)) is not None:
            for attempt_id in owner.ids:
                del self._by_id[attempt_id]

    def on_grant(
        self, descriptor: RangeDescriptor, attempt_id: bytes, token: bytes, items: list[Item]
    ) -> None:
        """Note that a range has accepted or issued a token, and has granted `items` under it, which may be none."""
        owner = self._by_id.get(attempt_id)
        if owner is not None and not owner.attempt.state.has_ended:
            for lost, loss in owner.losses.items():
                if descriptor.contains(lost[0]) and token in owner.tokens_relied_on(lost):
                    owner.fatal_losses[lost] = loss
            owner.add(items)
        for other in self._running.values() if items else ():
            if other is not owner and (other.points or other.spans) and not other.attempt.state.has_ended:
                for lost in other.contended(items):
                    self._add_loss(other, lost, attempt_id)

    def _add_loss(self, owner: _Owner, lost: Item, rival: bytes) -> None:
        attempt = owner.attempt
        is_before_commit = attempt.state.phase is Phase.ACTIVE and not attempt.yielding.read_ts
        owner.losses.setdefault(lost, _Loss(rival, self._true_us(), is_before_commit))
        self._losers[owner] = None

    def on_commit_proposal(self, attempt_id: bytes) -> None:
        """Count an attempt as committed, even if its gateway never learns the outcome."""
        if (owner := self._by_id.get(attempt_id)) is not None:
            owner.has_proposed_commit = True

    def on_commit(self, attempt_id: bytes, commit_ts: Timestamp) -> None:
        """Note the timestamp at which a range has committed an attempt."""
        self._commit_us[attempt_id] = physical_us(commit_ts)

    def violations(self) -> list[str]:
        return [violation for owner in self._losers for violation in self._violations_of(owner)]

    def _violations_of(self, owner: _Owner) -> Iterator[str]:
        attempt_id = owner.ids[-1]
        for (key, _, _), loss in owner.forbidden_losses(self._commit_us.get(attempt_id, 0)).items():
            lost_s = (loss.at_us - self._began_us) / 1e6
            yield (
                f"lost lock: transaction {attempt_id.hex()} of node {owner.attempt.meta.gateway} commits, although "
                f"it relied on its lock on key {key.hex()}, which {loss.rival.hex()} got at {lost_s:.6f} s"
            )
