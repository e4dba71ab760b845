"""Subscriptions: deliberately broken variants that tests must detect."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.sim.broken.variants import Variant
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.modify.relation import ResultRelation
from txndb.sql.job_types.subscriptions.applier import Applier
from txndb.sql.job_types.subscriptions.target import Target
from txndb.sql.subscriptions.pgoutput import UNCHANGED
from txndb.sql.subscriptions.receiver import Receiver, SourceTransaction
from txndb.sql.subscriptions.state import Checkpoint, Member
from txndb.sql.types.context import EvalContext
from txndb.txn.api import Txn

_apply = Applier.apply
_updated = Target.updated


async def _no_fence(self: Checkpoint, txn: Txn) -> None:
    """Break rule X19: commit although another run may have taken over, or the subscription is disabled."""


def _confirm_received(self: Receiver, *, wants_reply: bool = False) -> None:
    """Break rule X20: confirm a position that is not stored yet."""
    self._connection.confirm(self.received_lsn, wants_reply=wants_reply)


async def _apply_in_pieces(self: Applier, waiting: Sequence[SourceTransaction]) -> None:
    """Break rule X21: commit each change by itself."""
    whole = waiting[0]
    for number, change in enumerate(whole.changes, 1):
        piece = SourceTransaction(whole.commit_lsn, whole.committed_us)
        piece.relations = whole.relations
        piece.end_lsn = whole.end_lsn if number == len(whole.changes) else whole.commit_lsn
        piece.changes.append(change, self._session.services.budget)
        await _apply(self, [piece])


def _unchanged_as_null(
    self: Target, stored_in: ResultRelation, old: Row, values: Row, env: EvalContext
) -> Row:
    """Break rule X23: store NULL for a value that the publisher omitted."""
    return _updated(
        self, stored_in, old, tuple(None if value is UNCHANGED else value for value in values), env
    )


VARIANTS: Final[dict[str, list[Variant]]] = {
    "X19": [Variant(Checkpoint, "fence", _no_fence)],
    "X20": [Variant(Receiver, "confirm", _confirm_received)],
    "X21": [Variant(Applier, "apply", _apply_in_pieces)],
    "X22": [Variant(Member, "wants", lambda self, commit_lsn: True)],
    "X23": [Variant(Target, "updated", _unchanged_as_null)],
}
