"""Runs the constraint checks that had to wait: deferred ones, and those of rows that a statement changed again."""

from __future__ import annotations

from collections.abc import Awaitable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.constraints.foreign_keys import Reference, RemovedKeys, check_children, reference_of
from txndb.sql.executor.constraints.referential_actions import action_of
from txndb.sql.executor.context import REQUEST_ROWS, ExecContext
from txndb.sql.executor.deferred import PendingCheck
from txndb.sql.executor.exclusion import Exclusion
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import IndexCodec, TableCodec, table_codec
from txndb.sql.executor.triggers import fire_deferred
from txndb.sql.executor.writes.guards import guard_of, lock_guards
from txndb.sql.executor.writes.writer import in_turns, read_index_values, txn_of, unique_violation
from txndb.txn.api import Lock

WINDOW_BYTES: Final = 8 * 1024 * 1024
"""This much of a queue is handled together, because each search for children may scan a whole table."""
CHECKED_ROWS_MAX = 1024
"""The most rows whose own constraints are checked together, between two turns of the event loop."""
VIOLATIONS: Final = (
    SqlState.FOREIGN_KEY_VIOLATION,
    SqlState.RESTRICT_VIOLATION,
    SqlState.UNIQUE_VIOLATION,
    SqlState.EXCLUSION_VIOLATION,
)


async def check_unique(codec: TableCodec, index: IndexCodec, rows: Rows, x: ExecContext) -> None:
    """Check written rows against a DEFERRABLE unique constraint (23505) or an EXCLUDE constraint (23P01)."""
    if index.index.operators:
        await Exclusion(codec, index).check(rows, x)
        return
    if index.nulls_distinct:
        rows = [row for row in rows if None not in [row[p] for p in index.columns]]
    starts = index.unique_keys(rows)
    view = await lock_guards(dict.fromkeys(starts, (guard_of(),)), x)
    async for piece in in_turns(len(rows)):
        for i in piece:
            count = 0
            async for batch in view.scan(starts[i], prefix_end(starts[i]), lock=Lock.SHARED, limit=2):
                count += len(batch)
            if count > 1:
                raise unique_violation(codec, index.index, rows[i], x.env)


async def run_deferred_checks(x: ExecContext, constraints: Sequence[int] | None = None) -> None:
    """Run the deferred checks: all of them at the end of the transaction, or only those of `constraints`."""
    deferred = x.deferred
    before = deferred.waiting
    deferred.waiting = Spool(PendingCheck.size_bytes)
    if constraints is not None:
        for check in before:
            if check.constraint_id not in constraints:
                deferred.waiting.append(check, x.budget)
            await x.yield_to_loop(1)
    await run_pending(before, x, constraints)


async def run_pending(
    checks: Spool[PendingCheck], x: ExecContext, constraints: Sequence[int] | None = None
) -> None:
    """Run checks and constraint triggers in their order: all of them, or only those of `constraints`."""
    position = 0
    while window := checks.window(position, WINDOW_BYTES):
        position += len(window)
        due = [check for check in window if constraints is None or check.constraint_id in constraints]
        if any(check.firing is not None for check in due):
            due = await _without_passed(due, x)
        for are_triggers, run in groupby(due, key=lambda check: check.firing is not None):
            if are_triggers:
                firings = [check.firing for check in run if check.firing is not None]
                table_ids = {firing.table.id for firing in firings}
                await routines_of(x.env).entered(x, partial(fire_deferred, x, firings), table_ids)
            else:
                await _run_checks(list(run), x)


async def passes(check: Awaitable[None]) -> bool:
    """Run a check, and return whether it found no violation."""
    try:
        await check
    except SqlError as error:
        if error.code not in VIOLATIONS:
            raise
        return False
    return True


async def _without_passed(due: list[PendingCheck], x: ExecContext) -> list[PendingCheck]:
    """Try the checks together, ahead of the triggers between them. Return the triggers and the checks that may fail.

    A check that has passed need not run again, because a trigger's writes get checks of their own.
    """
    doubtful: set[int] = set()
    for constraint, checks in _by_constraint(due, x):
        failing = await constraint.with_referenced_keys(checks, x)
        if not await passes(constraint.check_rows(checks, x)):
            failing += [check for check in checks if check.rows]
        doubtful.update(map(id, failing))
    return [check for check in due if check.firing is not None or id(check) in doubtful]


async def _run_checks(due: list[PendingCheck], x: ExecContext) -> None:
    """Run checks, with those of each constraint together."""
    for constraint, checks in _by_constraint(due, x):
        await constraint.check_rows(checks, x)
        await constraint.check_unreferenced(checks, x)


def _by_constraint(
    due: list[PendingCheck], x: ExecContext
) -> Iterator[tuple[_Constraint, list[PendingCheck]]]:
    groups: dict[tuple[int, int], list[PendingCheck]] = {}
    for check in due:
        if check.firing is None:
            groups.setdefault((check.table_id, check.constraint_id), []).append(check)
    for (table_id, constraint_id), checks in groups.items():
        if isinstance(table := x.catalog.by_id(table_id), TableDesc):
            yield _Constraint(x.catalog, table, constraint_id), checks


class _Constraint:
    """The constraint of some pending checks: an index, a foreign key, or neither if it has been dropped."""

    def __init__(self, catalog: Catalog, table: TableDesc, constraint_id: int) -> None:
        self._codec = table_codec(catalog, table)
        self._index = next((index for index in self._codec.secondary if index.id == constraint_id), None)
        desc = next((desc for desc in table.foreign_keys if desc.id == constraint_id), None)
        self._reference = None if desc is None else reference_of(catalog, table, desc)

    async def check_rows(self, checks: list[PendingCheck], x: ExecContext) -> None:
        """Check the current versions of the rows that these checks name."""
        codec = self._codec
        row_keys = list(dict.fromkeys(chain.from_iterable(check.rows for check in checks)))
        for first in range(0, len(row_keys), CHECKED_ROWS_MAX):
            values = await txn_of(x).get(row_keys[first : first + CHECKED_ROWS_MAX], Lock.SHARED)
            rows = [codec.decode(value) for value in values if value is not None]
            if self._index is not None:
                rows = await read_index_values(codec, txn_of(x), rows, Lock.SHARED)
                await check_unique(codec, self._index, rows, x)
            elif self._reference is not None:
                await check_children((self._reference,), [], rows, x)
            await x.yield_to_loop(REQUEST_ROWS + len(values))

    async def check_unreferenced(self, checks: list[PendingCheck], x: ExecContext) -> None:
        """Raise 23503 if a row refers to a key that is missing, among the keys that these checks name."""
        reference = self._reference
        if reference is None or not (removed := await _named_keys(reference, checks, x)):
            return
        action = action_of(x.catalog, reference, on_update=False)
        if (key := await action.referenced_key(removed, x, may_be_replaced=True)) is None:
            return
        if not reference.desc.valid and not reference.desc.has_period:
            key = await _newly_violated_key(reference, checks, removed, x)
            if key is None:
                return
        for orphan in chain.from_iterable(check.orphans for check in checks):
            if reference.keys_of([orphan]) == [key]:
                raise reference.missing(orphan, x.env)
        raise reference.still_referenced(removed[key], x.env)

    async def with_referenced_keys(self, checks: list[PendingCheck], x: ExecContext) -> list[PendingCheck]:
        """Return the checks for which `check_unreferenced` would fail now."""
        reference = self._reference
        if reference is None:
            return []
        action = action_of(x.catalog, reference, on_update=False)
        if not (keys := await action.referenced_keys(await _named_keys(reference, checks, x), x)):
            return []
        return [check for check in checks if not keys.isdisjoint(await _named_keys(reference, [check], x))]


async def _named_keys(reference: Reference, checks: list[PendingCheck], x: ExecContext) -> RemovedKeys:
    """Return the keys of the parent table that may be missing, according to these checks."""
    removed: RemovedKeys = {}
    for check in checks:
        async for piece in in_turns(len(check.gone)):
            removed.update(reference.removed_keys(list(check.gone[piece.start : piece.stop]), []))
        if orphans := list(check.orphans):
            removed.update(
                zip(reference.keys_of(orphans), map(reference.parent_row_for, orphans), strict=True)
            )
        await x.yield_to_loop(1 + len(check.gone))
    return removed


async def _newly_violated_key(
    reference: Reference, checks: list[PendingCheck], named: RemovedKeys, x: ExecContext
) -> bytes | None:
    """Return one of the named keys whose orphan this transaction has caused. A NOT VALID key may have older ones."""
    action = action_of(x.catalog, reference, on_update=False)
    missing = {key: named[key] for key in sorted(await action.referenced_keys(named, x))}
    removed = await _named_keys(reference, [check for check in checks if check.gone], x)
    async for table, rows in action.search.find(missing, x, Lock.SHARED):
        written = txn_of(x).buffered(table.codec.primary.unique_keys(rows))
        for key, row in table.with_parent_keys(rows):
            if key in removed or table.codec.key_of(row) in written:
                return key
        await x.yield_to_loop(len(rows))
    return None
