"""Binds the locking clauses of a SELECT: FOR UPDATE, FOR NO KEY UPDATE, FOR SHARE and FOR KEY SHARE.

Each scan that a clause reaches gets its lock strength and wait policy. For example,

    SELECT * FROM a, b WHERE a.x IN (SELECT x FROM c) FOR SHARE OF a FOR UPDATE OF b SKIP LOCKED

makes the scan of `a` lock its rows shared, makes `b` a `LockTarget` of the `ClaimRows` node above the join, and
leaves the scan of `c` an ordinary read. As in PostgreSQL, a table that several clauses name gets the strongest lock,
and NOWAIT takes precedence over SKIP LOCKED. A clause without OF does not reach into a CTE, whose tables are ordinary
reads too. No clause reaches into a function, even if that is inlined.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.query.inheritance import stored_key_of
from txndb.sql.binder.query.policies import lockable
from txndb.sql.binder.scalar.expressions import BindsQueries
from txndb.sql.binder.scope import Scope
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.hierarchy import hierarchy
from txndb.sql.catalog.readset import writers_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Col
from txndb.sql.plan.logical import (
    Apply,
    Distinct,
    Filter,
    Join,
    JoinKind,
    LockTarget,
    Logical,
    Project,
    Scan,
    Shared,
    walk_plan,
)
from txndb.txn.api import Lock

_STRENGTHS: Final = {
    "KEY SHARE": Lock.KEY_SHARE,
    "SHARE": Lock.SHARED,
    "NO KEY UPDATE": Lock.EXCLUSIVE,
    "UPDATE": Lock.UPDATE,
}
_WAIT_POLICIES: Final = ("", "BLOCK", "SKIP LOCKED", "NOWAIT")
Wanted = dict[int, tuple[Lock, str]]
"""The lock and the wait policy of each scan, by the id of its first column."""


def bind_locking(
    queries: BindsQueries, query: ast.Query, plan: Logical, scope: Scope
) -> tuple[Logical, tuple[LockTarget, ...]]:
    """Apply FOR UPDATE and similar clauses to the scans of `plan`.

    Return the new plan, and the tables whose rows a separate `ClaimRows` operator must lock.
    """
    wanted: Wanted = {}
    for clause in query.locking:
        if resolver := queries.st.resolving(clause):
            resolver.locked |= {n.pos: c.range for n in clause.of for c in scope.columns if c.table == n.name}
        exempt = (*queries.st.inlined_functions, *(() if clause.of else queries.st.inlined_ctes))
        for scan in [scan for item in _from_items(clause, plan, scope) for scan in _scans_in(item)]:
            if any(scan.columns[0].id in ids for ids in exempt):
                continue
            if not queries.st.catalog.is_temporary(scan.table):
                queries.st.locks_permanent_table = True
            lock, policy = wanted.get(scan.columns[0].id, (scan.lock, scan.wait_policy))
            wanted[scan.columns[0].id] = (
                max(lock, _STRENGTHS[clause.strength]),
                max(policy, clause.wait, key=_WAIT_POLICIES.index),
            )
    queries.st.wait_policies.update(policy for _, policy in wanted.values())
    queries.st.locking_query_count += 1
    queries.st.lock_strengths = {
        **queries.st.lock_strengths,
        **{id_: lock for id_, (lock, _) in wanted.items()},
    }
    targets = tuple(_targets(plan, wanted)) or _waiting_targets(query, plan, wanted)
    if keys := [column for target in targets for column in target.key]:
        plan = with_keys(plan, keys)
        if not set(keys) <= set(plan.columns):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "rows that are grouped or combined cannot be locked"
            )
    return _with_locks(queries, plan, wanted), targets


def _from_items(clause: ast.Locking, plan: Logical, scope: Scope) -> list[Logical]:
    for name in clause.of:
        if not scope.has_table(name.name):
            raise sql_error(
                SqlState.UNDEFINED_TABLE,
                f'relation "{name}" in FOR {clause.strength} clause not found in FROM clause',
                position=name.pos,
            )
    return [scope.plans[name.name] for name in clause.of] or [plan]


def _scans_in(plan: Logical) -> Iterator[Scan]:
    """Yield the scans to which a locking clause applies. Those in expression subqueries and shared CTEs are exempt."""
    if isinstance(plan, Scan):
        yield plan
    elif not isinstance(plan, Shared):
        in_expression = isinstance(plan, Apply) and not plan.kind.is_lateral
        for child in plan.inputs()[: 1 if in_expression else None]:
            yield from _scans_in(child)


def _targets(plan: Logical, wanted: Wanted) -> Iterator[LockTarget]:
    """Yield the tables that are locked with NOWAIT or SKIP LOCKED, each with the columns that identify a row."""
    if isinstance(plan, Scan):
        lock, policy = wanted.get(plan.columns[0].id, (Lock.NONE, "BLOCK"))
        if policy != "BLOCK":
            yield LockTarget(plan.table, stored_key_of(plan.table, plan.columns), lock, policy)
        return
    nullable: tuple[Logical, ...] = ()
    if isinstance(plan, Join):
        nullable = {
            JoinKind.LEFT: (plan.right,),
            JoinKind.RIGHT: (plan.left,),
            JoinKind.FULL: plan.inputs(),
        }.get(plan.kind, ())
    for child in plan.inputs():
        for target in _targets(child, wanted):
            if any(child is side for side in nullable):
                raise sql_error(
                    SqlState.FEATURE_NOT_SUPPORTED,
                    "FOR UPDATE cannot be applied to the nullable side of an outer join",
                )
            yield target


def _waiting_targets(query: ast.Query, plan: Logical, wanted: Wanted) -> tuple[LockTarget, ...]:
    """Return the tables of a clause that waits, if a join or a sort decides which rows to lock, or in which order.

    Only filters, projections and joins may lie above them. Otherwise their scans lock all rows that they return.
    """
    if not query.order_by and not any(isinstance(node, Join | Apply) for node in walk_plan(plan)):
        return ()
    scans = [scan for scan in _joined_scans(plan) if scan.columns[0].id in wanted and not scan.wait_policy]
    if len(scans) < len(wanted):
        return ()
    return tuple(
        LockTarget(scan.table, stored_key_of(scan.table, scan.columns), *wanted[scan.columns[0].id])
        for scan in scans
    )


def _joined_scans(plan: Logical) -> Iterator[Scan]:
    """Yield the scans of which each output row contains one whole row."""
    if isinstance(plan, Scan):
        yield plan
    elif isinstance(plan, Filter | Apply | Project):
        yield from _joined_scans(plan.input)
    elif isinstance(plan, Join) and plan.kind in (JoinKind.INNER, JoinKind.LEFT):
        yield from _joined_scans(plan.left)
        if plan.kind is JoinKind.INNER:
            yield from _joined_scans(plan.right)


def with_keys(plan: Logical, keys: list[Col]) -> Logical:
    """Add the row-identifying columns `keys` to each projection that would drop them, so that rows can be locked."""
    if isinstance(plan, Distinct):
        return plan
    plan = plan.with_inputs(tuple(with_keys(one, keys) for one in plan.inputs()))
    if not isinstance(plan, Project):
        return plan
    more = tuple(key for key in keys if key in plan.input.columns and key not in plan.columns)
    return Project((*plan.columns, *more), plan.input, (*plan.exprs, *more))


def _note_as_writer(catalog: Catalog, scan: Scan) -> None:
    """Locking a row counts as writing to its table (rule Y5)."""
    table = catalog.descriptors.get(scan.table.id)
    if scan.child_scans is not None:
        catalog.cached(("locked hierarchy", scan.table.id), partial(_note_as_writer_of_all, scan.table))
    elif isinstance(table, TableDesc):
        catalog.note((writers_of(table.id),))


def _note_as_writer_of_all(table: TableDesc, catalog: Catalog) -> None:
    catalog.note(map(writers_of, hierarchy(catalog.tracking(None), table).tables))


def _with_locks(queries: BindsQueries, plan: Logical, wanted: Wanted) -> Logical:
    if isinstance(plan, Scan) and plan.columns[0].id in wanted:
        lock, policy = wanted[plan.columns[0].id]
        _note_as_writer(queries.st.catalog, plan)
        lock = Lock.NONE if policy == "SKIP LOCKED" else lock
        return lockable(queries, replace(plan, lock=lock, wait_policy=policy))
    return plan.with_inputs(tuple(_with_locks(queries, one, wanted) for one in plan.inputs()))
