"""Catalog leases without one of their rules."""

from __future__ import annotations

from typing import Any, Final

from txndb.cluster.catalogleases import HeldLease, LeaseRow, NodeLeases, UserLease
from txndb.ids import TIMESTAMP_MAX, NodeId, Timestamp
from txndb.sim.broken.variants import Variant
from txndb.sql.session.block import Block
from txndb.txn.coordinator import Transaction

_ask = NodeLeases._ask
_needs_no_new_lease = NodeLeases._needs_no_new_lease
_lift_lease_deadline = Transaction.lift_lease_deadline


async def _build_on_any(self: NodeLeases, txn: Any, lease: Any, version: int) -> None:
    """D2: DDL commits on top of a version that it did not see."""


async def _ask_nobody(self: NodeLeases, txn: Any, holder: NodeId, row: LeaseRow, uses: Any) -> Timestamp:
    """D4: DDL does not wait for a lease that has not been returned."""
    if holder == self._node.node and row.incarnation == self._node.incarnation:
        return await _ask(self, txn, holder, row, uses)
    return Timestamp(0)


async def _wait_for_nobody(self: NodeLeases, *about: Any) -> bool:
    """D2, D4: DDL does not wait for older transactions that use the lease."""
    return False


def _carry_all_over(self: NodeLeases, before: HeldLease, after: HeldLease) -> None:
    """D9: every user moves to a newer version, whatever has changed in it."""
    for user in list(before.users):
        user.move(after, frozenset())


def _settled_by_any(self: NodeLeases, row: LeaseRow, version: int) -> bool:
    """D3: a renewal prolongs a lease of another version too."""
    held = self._held
    return _needs_no_new_lease(
        self, row, held.catalog.version if held is not None and not held.ended else version
    )


def _end_nothing(self: NodeLeases, lease: HeldLease) -> None:
    """D5: a lease that was being acquired is not ended for the objects that a DDL changes."""
    lease.ended = {}


def _join_as_it_is(self: NodeLeases, age: Any) -> Any:
    """D6: an older transaction waits for an acquisition of a younger age."""
    return self._acquiring or self._start_acquiring(age)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "D1": [Variant(UserLease, "not_after", property(lambda self: TIMESTAMP_MAX))],
    "D2": [
        Variant(NodeLeases, "_wait_for_older", _wait_for_nobody),
        Variant(NodeLeases, "_is_blocked", lambda self, number, age, ddl, uses=None: False),
        Variant(NodeLeases, "_cap", lambda self, number, used_ts: None),
        Variant(NodeLeases, "_end_for", lambda self, number, uses, at: None),
    ],
    "D2-version": [Variant(NodeLeases, "_check_read_set", _build_on_any)],
    "D3": [Variant(NodeLeases, "_needs_no_new_lease", _settled_by_any)],
    "D4": [
        Variant(NodeLeases, "_wait_for_older", _wait_for_nobody),
        Variant(NodeLeases, "_ask", _ask_nobody),
        Variant(
            Transaction, "lift_lease_deadline", lambda self, at: _lift_lease_deadline(self, Timestamp(0))
        ),
    ],
    "D5": [
        Variant(NodeLeases, "_was_revoked", lambda self, number: False),
        Variant(NodeLeases, "_end_for_changes", _end_nothing),
    ],
    "D6": [Variant(NodeLeases, "_restart_acquiring", _join_as_it_is)],
    "D9": [Variant(NodeLeases, "_carry_over", _carry_all_over)],
    "D10": [Variant(Block, "may_read_catalog", lambda self: True)],
}
