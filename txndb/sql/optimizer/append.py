"""Planning of Append: each table of a partition or inheritance hierarchy is read through its own best index."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from txndb.sql.optimizer.access_paths import Wanted, choose_path
from txndb.sql.optimizer.partition_pruning import Pruning
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.plan.expr import Call, Const, Expr, columns_of
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import AppendRows, FilterRows, Physical, ProjectRows
from txndb.sql.types.core import TEXT


def plan_append(scan: Scan, wanted: Wanted, *, limited: bool) -> Physical:
    """Plan the scan of a hierarchy. Rows have the layout of `scan.table`, with NULL in unused columns. The wanted order
    is requested from each child."""
    assert scan.members is not None
    pruning = Pruning(scan.table.id, scan.levels, scan.filters)
    members = tuple(_plan_child(scan, member, wanted, limited) for member in scan.members)
    rows = [member.rows for member in members] or [1.0]
    return AppendRows(
        layout=_layout(scan),
        width=scan.table.next_position,
        rows=max(rows) if pruning.prunes else sum(rows),
        table=scan.table,
        members=members,
        table_ids=tuple(member.table.id for member in scan.members),
        pruning=pruning if members and pruning.prunes else None,
    )


def _layout(scan: Scan) -> dict[int, int]:
    return {col.id: column.position for column, col in zip(scan.table.columns, scan.columns, strict=True)}


def _plan_child(scan: Scan, member: Scan, wanted: Wanted, limited: bool) -> Physical:
    oid, stored = scan.columns[-2:]
    layout = _layout(scan)
    later = tuple(f for f in scan.filters if not columns_of(f) or columns_of(f).keys() & {oid.id, stored.id})
    needed = set(layout if scan.needed is None else scan.needed).union(*map(columns_of, later))
    member = replace(
        member,
        filters=tuple(f for f in scan.filters if f not in later),
        needed=None if stored.id in needed else frozenset(needed - {oid.id}),
        lock=scan.lock,
        wait_policy=scan.wait_policy,
        expressions=tuple((col, fold(expr)) for col, expr in member.expressions),
    )
    below = choose_path(member, wanted, limited=limited)
    cells = _cells(scan, needed)
    cells[-2] = Const(oid.type, member.table.id)
    if stored.id in needed:
        cells[-1] = Call(
            stored.type, "stored", tuple(_cells(member, _layout(member))), lambda *row: row, strict=False
        )
    shape: dict[str, Any] = {"layout": layout, "width": len(cells), "rows": below.rows}
    made = ProjectRows(input=below, exprs=tuple(cells), ordering=below.ordering, fixed=below.fixed, **shape)
    return FilterRows(input=made, conditions=later, **shape) if later else made


def _cells(scan: Scan, needed: Collection[int]) -> list[Expr]:
    known = {
        c.position: col for c, col in zip(scan.table.columns, scan.columns, strict=True) if col.id in needed
    }
    return [known.get(position, Const(TEXT, None)) for position in range(scan.table.next_position)]
