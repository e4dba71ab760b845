"""The constraint checks and foreign key actions that run at the end of a statement or of a transaction.

A statement's writers queue their row changes in its context. When the statement has written everything, each entry is
processed in turn: DEFERRABLE unique constraints, the actions of foreign keys to the table, then its own foreign keys.
Actions modify rows too, which adds to the queue. Deferred checks wait in the transaction.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.errors import SqlError
from txndb.sql.binder.fk_relations import keyed_columns, tested_columns
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.inheritance import parents_of, reshaper
from txndb.sql.executor.context import REQUEST_ROWS, ExecContext, RowChanges
from txndb.sql.executor.deferred import PendingCheck
from txndb.sql.executor.exclusion import Exclusion
from txndb.sql.executor.foreign_keys import check_children, reference_of, references_to
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.executor.spool import Spool
from txndb.sql.executor.table import IndexCodec, TableCodec, table_codec
from txndb.sql.executor.transactions import full_txn
from txndb.sql.executor.triggers import fire_after_triggers, fire_deferred
from txndb.sql.executor.writer import (
    CHANGED_AT_ONCE,
    in_turns,
    is_assigned,
    read_index_values,
    txn_of,
    unique_violation,
)
from txndb.sqlstate import SqlState
from txndb.txn.api import Lock

JOINED_BYTES_MAX: Final = 8 * 1024 * 1024


async def run_after_checks(x: ExecContext) -> None:
    """Run the checks, foreign key actions and AFTER triggers that are due at the end of a statement."""
    queue = x.changed
    if queue is None:
        return
    position = 0
    while position < len(queue):  # Actions append to the queue.
        for changes, entry_count in _with_deletes_joined(chain.from_iterable(queue.pages(position))):
            position += entry_count
            await _follow(changes, x, changes.table.disabled_key_ids, position)
            if (row_count := len(changes.old) + len(changes.new)) >= CHANGED_AT_ONCE:
                await x.yield_to_loop(row_count)
    x.changed = None
    after = x.work.triggers
    x.work.triggers = None
    if after is not None and (after.rows or after.statements):
        x = x.with_view(full_txn(txn_of(x)))  # even triggers that are not volatile see the statement's writes
        await routines_of(x.env).entered(
            x, partial(fire_after_triggers, after, x), [table for table, _ in after.transitions]
        )


def _with_deletes_joined(entries: Iterable[RowChanges]) -> Iterator[tuple[RowChanges, int]]:
    """Join neighboring deletes from one table, because the search for their children may scan a whole table.

    Yield each result with the number of entries that it stands for.
    """
    joined: RowChanges | None = None
    entry_count = 0
    for changes in entries:
        if joined is not None:
            is_alike = not changes.new and changes.table is joined.table and changes.below == joined.below
            if is_alike and joined.size_bytes() < JOINED_BYTES_MAX:
                joined.old.extend(changes.old)
                entry_count += 1
                continue
            yield joined, entry_count
            joined = None
        if changes.new:
            yield changes, 1
        else:
            joined = changes._replace(old=list(changes.old))
            entry_count = 1
    if joined is not None:
        yield joined, entry_count


async def _follow(changed: RowChanges, x: ExecContext, disabled: Collection[int], later: int) -> None:
    """Run the constraint checks and foreign key actions for one entry of the queue.

    `disabled` has the foreign keys that are switched off in the table where the rows are stored. `later` is the
    position in the queue at which the later changes begin.
    """
    table, old, new, below = changed
    codec = table_codec(x.catalog, table)
    if new and not table.strategy:
        for index in codec.secondary:
            if index.index.deferral or index.index.operators:
                await _check_unique(codec, index, old, new, x)
    if old and x.catalog.is_referenced(table.id) and (not new or is_assigned(keyed_columns(table), old, new)):
        for reference in references_to(x.catalog, table):
            if x.env.is_replica or reference.desc.id in disabled:
                await reference.lock_removed_keys(old, new, x)
            else:
                await bridged(reference.parents_changed(old, new, x))  # SET DEFAULT may call nextval()
    if (
        old
        and table.ancestor_is_referenced
        and table.parent_ids != (below,)
        and (not new or is_assigned(keyed_columns(table), old, new))
    ):
        (parent,) = parents_of(x.catalog, table)
        reshape = reshaper(table, parent)
        await _follow(
            RowChanges(parent, list(map(reshape, old)), list(map(reshape, new)), below), x, disabled, later
        )
    if new and table.foreign_keys and not table.strategy and not x.env.is_replica:
        await _check_own(codec, old, new, x, later)


async def _check_own(codec: TableCodec, old: Rows, new: Rows, x: ExecContext, later: int) -> None:
    """Check the table's own foreign keys, or queue the checks of those that are deferred."""
    at_once = []
    table = codec.table
    for desc in sorted(table.foreign_keys, key=lambda desc: desc.id):
        tested = tested_columns(table, desc)
        if desc.id in table.disabled_key_ids or (old and not is_assigned(tested, old, new)):
            continue
        reference = reference_of(x.catalog, table, desc)
        if x.deferred.is_deferred(reference.desc.id, reference.desc.deferral):
            changed = (
                row for i, row in enumerate(new) if not old or any(old[i][p] != row[p] for p in tested)
            )
            if keys := tuple(map(codec.key_of, changed)):
                x.deferred.waiting.append(PendingCheck(reference.desc.id, codec.table.id, keys), x.budget)
        else:
            at_once.append(reference)
    if not at_once:
        return
    try:
        await check_children(at_once, old, new, x)
    except SqlError as error:
        if error.code != SqlState.FOREIGN_KEY_VIOLATION:
            raise
        await check_children(at_once, *_current_versions(codec, old, new, x, later), x)


def _current_versions(
    codec: TableCodec, old: Rows, new: Rows, x: ExecContext, later: int
) -> tuple[Rows, Rows]:
    """Apply the statement's later changes to `old` and `new`, because a cascade or a trigger may have fixed a row."""
    rows = {codec.key_of(row): (at, row) for at, row in enumerate(new)}
    for change in chain.from_iterable(x.check_queue().pages(later)):
        if change.table.id == codec.table.id:
            gone = [rows.pop(codec.key_of(row), None) for row in change.old]
            rows.update(
                (codec.key_of(row), (was[0], row)) for was, row in zip(gone, change.new, strict=False) if was
            )
    left = sorted(rows.values(), key=lambda one: one[0])
    return [old[at] for at, _ in left] if old else [], [row for _, row in left]


async def _check_unique(codec: TableCodec, index: IndexCodec, old: Rows, new: Rows, x: ExecContext) -> None:
    """Check a DEFERRABLE unique constraint (23505) or an EXCLUDE constraint, or queue the check if it is deferred."""
    if old:
        new = [
            after
            for before, after in zip(old, new, strict=True)
            if any(before[p] is not after[p] for p in tested_columns(codec.table, index.index))
        ]
    if x.deferred.is_deferred(index.id, index.index.deferral):
        keys = tuple(codec.key_of(row) for row in new)
        x.deferred.waiting.append(PendingCheck(index.id, codec.table.id, keys), x.budget)
        return
    if index.index.operators:
        await Exclusion(codec, index).check(new, x)
        return
    txn = full_txn(txn_of(x))
    async for piece in in_turns(len(new)):
        for i in piece:
            if index.nulls_distinct and None in [new[i][p] for p in index.columns]:
                continue
            start = index.unique_key(new[i])
            count = 0
            async for batch in txn.scan(start, prefix_end(start), lock=Lock.SHARED, limit=2):
                count += len(batch)
            if count > 1:
                raise unique_violation(codec, index.index, new[i], x.env)


# --- the end of a transaction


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
    for page in before.pages():
        await _run_due(
            [check for check in page if constraints is None or check.constraint_id in constraints], x
        )


async def _run_due(due: list[PendingCheck], x: ExecContext) -> None:
    for triggers, some in groupby(due, key=lambda one: one.firing is not None):
        if triggers:
            firings = [check.firing for check in some if check.firing is not None]
            await routines_of(x.env).entered(
                x, partial(fire_deferred, x, firings), {one.table.id for one in firings}
            )
        else:
            await _test_all(some, x)


async def _test_all(due: Iterable[PendingCheck], x: ExecContext) -> None:
    deferred = x.deferred
    modes = deferred.of_all, deferred.said
    deferred.of_all = False
    deferred.said = {}
    try:
        for one in due:
            await _test(one, x)
            await x.yield_to_loop(REQUEST_ROWS + len(one.rows))
    finally:
        deferred.of_all, deferred.said = modes


async def _test(one: PendingCheck, x: ExecContext) -> None:
    table = x.catalog.by_id(one.table_id)
    if not isinstance(table, TableDesc):
        return
    codec = table_codec(x.catalog, table)
    for index in codec.secondary:
        if index.id == one.constraint_id:
            found = await full_txn(txn_of(x)).get(one.rows, Lock.SHARED)
            rows = [codec.decode(value) for value in found if value is not None]
            rows = await read_index_values(codec, full_txn(txn_of(x)), rows, Lock.SHARED)
            await _check_unique(codec, index, [], rows, x)
    for desc in table.foreign_keys:
        if desc.id == one.constraint_id:
            reference = reference_of(x.catalog, table, desc)
            if one.gone:
                gone = dict(zip(reference.key.unique_keys(one.gone), one.gone, strict=True))
                await reference.check_unreferenced(gone, x)
            else:
                await reference.check_rows(one.rows, x)
