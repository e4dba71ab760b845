"""Prepares the steps of many changed rows together, so that handling the rows one at a time needs few requests.

A lookahead writes no rows and raises no violations, so it does not change what the steps do.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from txndb.sql.executor.constraints import pending_checks
from txndb.sql.executor.constraints.child_cache import ChildCache, UpcomingKeys
from txndb.sql.executor.constraints.foreign_keys import Reference, RemovedKeys, check_children
from txndb.sql.executor.constraints.pending_checks import passes
from txndb.sql.executor.constraints.referential_actions import ReferentialAction, lock_removed_keys
from txndb.sql.executor.constraints.table_steps import IncomingKey, KeySource, TableSteps
from txndb.sql.executor.context import ExecContext, RowChanges
from txndb.sql.executor.routine_runtime import routines_of


class Lookahead(NamedTuple):
    """What is known about the steps of some changes."""

    caches: dict[tuple[int, KeySource], ChildCache]
    """The children for each action, by its foreign key's id and its source. The removed keys are locked."""
    checked_index_ids: set[int]
    """The unique and EXCLUDE constraints that all rows have passed. A later write gets a check of its own."""

    def cache_for(self, key: IncomingKey) -> ChildCache | None:
        """Return an action's cache, unless it has none or a trigger has altered the tables of its children."""
        cache = self.caches.get((key.id, key.source)) if key.is_enabled else None
        return cache if cache is not None and cache.serves(key.action.search) else None


NO_LOOKAHEAD: Final = Lookahead({}, set())


@asynccontextmanager
async def looking_ahead(
    entries: Sequence[RowChanges], steps: TableSteps, x: ExecContext
) -> AsyncIterator[Lookahead]:
    """Prepare the steps of these changes, and keep the result up to date inside the `with` block."""
    checked_index_ids = await _check_ahead(entries, steps, x)
    caches: dict[tuple[int, KeySource], ChildCache] = {}
    upcoming: dict[KeySource, UpcomingKeys] = {}
    for key, removed in (await locked_keys(entries, steps, x)).items():
        if key.action.reference.desc.has_period:
            continue
        if key.source not in upcoming:
            upcoming[key.source] = UpcomingKeys(removed)
        caches[key.id, key.source] = key.action.new_cache(upcoming[key.source], x)
    watchers = routines_of(x.env).watchers if caches else []
    watchers += caches.values()
    try:
        yield Lookahead(caches, checked_index_ids)
    finally:
        for cache in caches.values():
            watchers.remove(cache)
            cache.clear()


async def _check_ahead(entries: Sequence[RowChanges], steps: TableSteps, x: ExecContext) -> set[int]:
    """Lock the parents of new rows, and return the ids of the indexes whose constraints all rows satisfy."""
    has_passed: dict[int, bool] = {}
    async for changes in in_sets(entries, x):
        checks = steps.row_checks(changes.table)
        for index in (*checks.exclusions, *checks.deferrable):
            if has_passed.get(index.id, True) and not x.deferred.is_deferred(index.id, index.index.deferral):
                has_passed[index.id] = await passes(checks.check_index(index, changes, x))
        # The transaction remembers the parents. Each row is still checked in its turn, because they may go before it.
        await passes(check_children(checks.immediate_references(changes, x), changes.old, changes.new, x))
    return {index_id for index_id, is_clean in has_passed.items() if is_clean}


async def locked_keys(
    entries: Sequence[RowChanges], steps: TableSteps, x: ExecContext
) -> dict[IncomingKey, RemovedKeys]:
    """Lock the referenced keys that these changes removed. Return them in their order, for each enabled action.

    An action that is enabled for only some of the changes gets the keys of all.
    """
    by_source: dict[KeySource, RemovedKeys] = {}
    references: dict[KeySource, Reference] = {}
    by_action: dict[ReferentialAction, IncomingKey] = {}
    for changes in entries:
        if not changes.old:
            continue
        keys = steps.incoming_keys(changes)
        for source, key in {key.source: key for key in keys}.items():
            by_source.setdefault(source, {}).update(key.removed_keys(changes))
            references[source] = key.action.reference
        by_action.update((key.action, key) for key in keys if key.is_enabled)
        await x.yield_to_loop(len(keys) + len(changes.old))
    for source, removed in by_source.items():
        await lock_removed_keys(references[source], removed, x)
    return {key: removed for key in by_action.values() if (removed := by_source[key.source])}


async def in_sets(entries: Sequence[RowChanges], x: ExecContext) -> AsyncIterator[RowChanges]:
    """Regroup the inserted and the updated rows by table, into sets that can be checked without a pause."""
    sets: dict[tuple[int, bool, bool], RowChanges] = {}
    for table, old, new, is_replica, _ in entries:
        if new and not table.strategy:
            identity = (table.id, bool(old), is_replica)
            if identity not in sets:
                sets[identity] = RowChanges(table, [], [], is_replica)
            sets[identity].old.extend(old)
            sets[identity].new.extend(new)
            if len(sets[identity].new) >= pending_checks.CHECKED_ROWS_MAX:
                yield sets.pop(identity)
            await x.yield_to_loop(len(new))
    for changes in sets.values():
        yield changes
