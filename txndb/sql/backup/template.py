"""Fills a new database from its template, for CREATE DATABASE.

This is a restore whose source is a snapshot instead of a backup, and which runs in the statement's one transaction. The
rows are written like the entries of a new index (`ddl.index_data.backfill`): a few as part of the commit, and more
outside it, under ids that are marked as garbage until the commit. The template is only read, without locks, so it may
be in use, and any number of copies can be made at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import RetryError
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.backup.cron_jobs import deactivate_cron_jobs
from txndb.sql.backup.protected_timestamps import protect_until
from txndb.sql.backup.restore import assign_ids, create_objects, moved_indexes, moved_key
from txndb.sql.backup.selection import Selection
from txndb.sql.backup.stored_ids import renumber_columns
from txndb.sql.catalog.dependencies import referenced_roles
from txndb.sql.catalog.descriptors import PUBLIC, DatabaseDesc, SequenceDesc, TableDesc, TablespaceDesc
from txndb.sql.catalog.renumber import renumbered
from txndb.sql.catalog.store import sequence_key
from txndb.sql.catalog.templates import TemplateSnapshot
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import IndexWriter
from txndb.sql.executor.sequences.cache import SequenceCache
from txndb.sql.statistics.cache import StatisticsCache
from txndb.sql.statistics.summary import Analyzed, Counted, TableSize
from txndb.txn.api import KV, ScanOptions, Snapshot


async def copy_template(
    c: DdlContext,
    template: TemplateSnapshot,
    database: DatabaseDesc,
    sequences: SequenceCache,
    statistics: StatisticsCache,
) -> dict[int, int]:
    """Copy the objects and rows of a template into `database`, which the transaction has just created.

    Return the id of each copy, by that of its original.
    """
    selection = Selection(template.catalog, template.catalog, has_large_objects=template.has_large_objects)
    selection.add_template(template.database, database)
    _keep_shared_objects(c, template, selection)
    ids = await assign_ids(selection, {}, c.new_storage_ids) | selection.standing
    for old_id, counter in (await read_counters(selection, sequences, template.view)).items():
        c.txn.put(sequence_key(ids[old_id]), counter)
    moved = moved_indexes(selection, ids)
    await copy_rows(c, SnapshotKeeper(c.kv, template.view, template.database.id, moved), moved)
    await create_objects(c, selection, ids)
    await renumber_columns(c, selection, ids)
    await deactivate_cron_jobs(c, [ids[old_id] for old_id in selection.made])
    for table in selection.made.values():
        if isinstance(table, TableDesc):
            _copy_statistics(c, statistics, table, ids)
    return {old_id: ids[old_id] for old_id in selection.made}


def _keep_shared_objects(c: DdlContext, template: TemplateSnapshot, selection: Selection) -> None:
    """Look up the roles and tablespaces that the copy will name, so that they cannot be dropped meanwhile (rule D9)."""
    role_ids = set().union(*map(referenced_roles, selection.made.values()))
    if template.has_large_objects:
        role_ids.update(role.id for role in template.catalog.roles())
    is_outdated = not all(map(c.catalog.role_or_database, sorted(role_ids - {PUBLIC})))
    for table in selection.made.values():
        if isinstance(table, TableDesc) and table.group is not None:
            tablespace = c.catalog.by_id(table.group.id)
            is_outdated |= not isinstance(tablespace, TablespaceDesc) or tablespace.group != table.group
    if is_outdated:
        raise RetryError("the catalog changed while the statement ran").with_cause(RetryCause.SCHEMA_CHANGE)


async def read_counters(selection: Selection, cache: SequenceCache, view: Snapshot) -> dict[int, bytes]:
    """Return the stored counters for the copies of the selected sequences, by their old storage ids."""
    sequences = [sequence for sequence in selection.made.values() if isinstance(sequence, SequenceDesc)]
    return {
        sequence.storage_id: replace(counter, holders=(), source=0).encode()
        for sequence, counter in zip(sequences, await cache.read(sequences, view), strict=True)
    }


class SnapshotKeeper:
    """Protects some indexes at a snapshot, because a copy may take longer than old versions are kept."""

    def __init__(self, kv: KV, view: Snapshot, database_id: int, indexes: Iterable[IndexLocation]) -> None:
        self.view = view
        self._kv = kv
        self._tables = {database_id: [index.table_id for index in indexes]}
        self._retention = make_timestamp(kv.limits.versions_us)
        self._readable_until = view.fix() + self._retention

    async def keep_readable(self) -> None:
        """Extend the protection if it is due, and give other tasks a turn."""
        now = make_timestamp(self._kv.clock.time.now_us())
        if now > self._readable_until - self._retention // 2:
            self._readable_until = now + self._retention
            await protect_until(self._kv, self._tables, self.view.fix(), Timestamp(self._readable_until))
        await asyncio.sleep(0)


async def copy_rows(
    c: DdlContext, keeper: SnapshotKeeper, moved: Mapping[IndexLocation, IndexLocation]
) -> None:
    """Copy the entries of some indexes from a snapshot to their new places."""
    sources = sorted((span, old) for old in moved for span in old.spans)
    moves = [partial(moved_key, old, moved[old]) for _, old in sources]
    async with IndexWriter(c.kv, c.txn, list(moved.values())) as writer:
        async for numbers, pairs in keeper.view.scan_spans([span for span, _ in sources], ScanOptions()):
            rows = zip(numbers, pairs, strict=True)
            await writer.write([(new_key, value) for at, (key, value) in rows if (new_key := moves[at](key))])
            await keeper.keep_readable()


def _copy_statistics(c: DdlContext, cache: StatisticsCache, table: TableDesc, ids: Mapping[int, int]) -> None:
    """Give the copy of a table the size and the column statistics that this node knows of the original."""
    summary = cache.summary(table.id)
    copy = c.catalog.descriptors[ids[table.id]]
    assert isinstance(copy, TableDesc) and c.info.running is not None
    if summary.index_id != table.primary.id or copy.primary.id != ids[table.primary.id]:
        return
    index_sizes = {ids[index_id]: size for index_id, size in summary.index_sizes.items() if index_id in ids}
    size = TableSize(copy.primary.id, summary.rows, summary.row_bytes, 1, index_sizes)
    now_us = c.info.wall_us()
    if summary.analyses:
        distributions = cache.distributions(table.id)
        for records in (distributions.own, distributions.inherited):
            for at, record in enumerate(records):
                index_id, place = record.key
                typed = renumbered(record, lambda old: ids.get(old, old))
                records[at] = replace(typed, key=(ids.get(index_id, index_id), place))
        columns = msgspec.msgpack.encode(distributions)
        c.info.running.add_table_event(
            copy.id, Analyzed(size, now_us, summary.changed, columns, automatic=True)
        )
    elif summary.rows:
        c.info.running.add_table_event(copy.id, Counted(size, now_us, summary.changed))
