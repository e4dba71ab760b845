"""Selects the rows of the catalog that a backup holds, and finds the indexes whose entries it holds.

A continuous schedule reads only the catalog's changes (rule J17). A deletion or a sequence's counter does not show
whether its object is temporary, so the schedule remembers which objects it has copied. A counter may be written before
its sequence is committed. It is therefore treated like an index: it is ignored until a descriptor names it, and then
copied whole.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

import msgspec

from txndb.encoding.keys import SEQUENCES
from txndb.encoding.locations import IndexLocation
from txndb.sql.backup.archive import BackupTarget, decode_page
from txndb.sql.catalog.descriptors import (
    STANDBY_ID,
    DatabaseDesc,
    Descriptor,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    StandbyDesc,
    TableDesc,
    decode_descriptor,
    encode_descriptor,
)
from txndb.sql.catalog.store import BACKED_UP, NEXT_ID_KEY, id_in_key, is_descriptor_key, sequence_key
from txndb.sql.catalog.temporary import PREFIX
from txndb.storage.history import Period, Version
from txndb.txn.api import Snapshot


def is_described(target: BackupTarget, found: Descriptor) -> bool:
    """Whether a backup includes this catalog descriptor. Even a backup of some tables includes the descriptors of their
    whole database, because a table may depend on any of them.
    """
    database = found.id if isinstance(found, DatabaseDesc) else getattr(found, "database_id", 0)
    return not target.databases or not database or database in target.databases


def copied_tables(target: BackupTarget, descriptors: Iterable[Descriptor]) -> set[int]:
    """Return the ids of the tables whose rows a backup copies: the tables in `target`, with their partitions and
    children.

    `descriptors` may hold several versions of a table. It is copied if it descends from a target table in any of them.
    """
    tables = [table for table in descriptors if isinstance(table, TableDesc)]
    if not target.tables:
        return {table.id for table in tables if is_described(target, table)}
    copied = set(target.tables)
    while children := {table.id for table in tables if not copied.isdisjoint(table.parent_ids)} - copied:
        copied |= children
    return copied


class _Storage(NamedTuple):
    """Where an object keeps its data."""

    indexes: tuple[IndexLocation, ...] = ()
    counter_ids: tuple[int, ...] = ()


class KnownCatalog:
    """What the backups up to some time hold of the catalog. It is empty for a backup that copies all of it."""

    def __init__(self) -> None:
        self.objects: dict[int, _Storage] = {}
        self.indexes: dict[tuple[int, int], IndexLocation] = {}
        """The objects' indexes, by the two ids that their keys hold."""
        self.counter_ids: set[int] = set()
        self.temporary_schema_ids: set[int] = set()
        self.lost_tables: dict[int, TableDesc] = {}
        """The tables that have lost data."""
        self.is_demoted = self.is_standby = False

    def advance(self, rows: SystemRows) -> None:
        """Apply the changes that a backup has copied."""
        for object_id in rows.latest:
            before = self.objects.pop(object_id, _Storage())
            for index in before.indexes:
                self.indexes.pop((index.table_id, index.index_id), None)
            self.counter_ids.difference_update(before.counter_ids)
        for object_id, storage in rows.latest.items():
            if storage is not None:
                self.objects[object_id] = storage
                self.indexes |= {(index.table_id, index.index_id): index for index in storage.indexes}
                self.counter_ids.update(storage.counter_ids)
        self.temporary_schema_ids = rows.temporary_schema_ids - rows.deleted_ids
        self.lost_tables = rows.lost_tables
        self.is_demoted = rows.is_demoted
        self.is_standby = rows.is_standby


class SystemRows:
    """The descriptors and counters of one backup. Its public attributes are complete once `pages` has ended."""

    def __init__(
        self, known: KnownCatalog, target: BackupTarget = BackupTarget(), *, has_large_objects: bool = True
    ) -> None:
        self._known = known
        self._target = target
        self._has_large_objects = has_large_objects
        self._tables: list[TableDesc] = []
        self._indexes: set[IndexLocation] = set()
        self._counter_ids: set[int] = set()
        self._held: list[Version] = []
        """The versions of the last descriptor that was read, which may continue on the next page."""
        self._postponed: list[list[Version]] = []
        """The versions of the objects that come before their schemas, which happens once oids are used again."""
        self.latest: dict[int, _Storage | None] = {}
        """The last state of each copied object that has changed, or None if it was dropped."""
        self.deleted_ids: set[int] = set()
        self.temporary_schema_ids = set(known.temporary_schema_ids)
        self.lost_tables = dict(known.lost_tables)
        self.is_demoted = known.is_demoted
        self.is_standby = known.is_standby

    def indexes(self) -> list[IndexLocation]:
        """Return the indexes that any copied version of a descriptor names, if the target includes them."""
        if not self._target.tables:
            return sorted(self._indexes)
        copied = copied_tables(self._target, self._tables)
        return sorted({index for table in self._tables if table.id in copied for index in table.locations})

    async def pages(self, view: Snapshot, period: Period) -> AsyncIterator[list[Version]]:
        """Yield the versions to copy, of which those of one key are consecutive (rule J10)."""
        known_ids = self._counter_ids if period.whole else self._known.counter_ids
        async for page in view.history(NEXT_ID_KEY, BACKED_UP[1], period):
            kept: list[Version] = []
            for key, versions in groupby(decode_page(page), itemgetter(0)):
                if is_descriptor_key(key):
                    if self._held and self._held[0][0] != key:
                        kept += self._release_held()
                    self._held += versions
                    continue
                kept += self._end_descriptors()
                if not key.startswith(SEQUENCES) or id_in_key(key) in known_ids:
                    kept += versions
            yield kept
        yield self._end_descriptors()
        if new_ids := self._counter_ids - known_ids:
            span = sequence_key(min(new_ids)), sequence_key(max(new_ids) + 1)
            async for page in view.history(*span, Period(period.since, whole=True)):
                yield [version for version in decode_page(page) if id_in_key(version[0]) in new_ids]

    def _release_held(self) -> list[Version]:
        versions = self._held
        self._held = []
        return self._select(versions, may_postpone=True)

    def _end_descriptors(self) -> list[Version]:
        kept = self._release_held() if self._held else []
        while self._postponed:
            kept += self._select(self._postponed.pop(), may_postpone=False)
        return kept

    def _select(self, versions: list[Version], *, may_postpone: bool) -> list[Version]:
        """Return those of one descriptor's versions that are copied."""
        object_id = id_in_key(versions[0][0])
        states = [decode_descriptor(value) if value else None for _, _, value in versions]
        if may_postpone and any(getattr(state, "schema_id", 0) > object_id for state in states):
            self._postponed.append(versions)
            return []
        kept: list[Version] = []
        exists = object_id in self._known.objects
        for (key, at, value), state in zip(reversed(versions), reversed(states), strict=True):
            if state is None:
                self.deleted_ids.add(object_id)
            if object_id == STANDBY_ID:
                self.is_demoted = isinstance(state, StandbyDesc) and state.is_demoted
                self.is_standby = state is not None
            elif state is not None and self._is_copied(state):
                exists = True
                self._note(state)
                if isinstance(state, RoleDesc) and self._target.databases:
                    # Only a cluster's backup restores logins.
                    value = encode_descriptor(msgspec.structs.replace(state, verifier=""))
                kept.append((key, at, value))
            elif exists:
                exists = False
                self.latest[object_id] = None
                self.lost_tables.pop(object_id, None)
                kept.append((key, at, None))
        return kept[::-1]

    def _is_copied(self, state: Descriptor) -> bool:
        if isinstance(state, SchemaDesc) and state.name.startswith(PREFIX):
            self.temporary_schema_ids.add(state.id)
        is_temporary = getattr(state, "schema_id", state.id) in self.temporary_schema_ids
        return not is_temporary and is_described(self._target, state)

    def _note(self, state: Descriptor) -> None:
        storage = _Storage()
        if isinstance(state, TableDesc):
            storage = _Storage(tuple(state.locations))
            self.lost_tables.pop(state.id, None)
            if state.has_lost_data:
                self.lost_tables[state.id] = state
            if self._target.tables:
                self._tables.append(state)
        elif isinstance(state, DatabaseDesc) and self._has_large_objects:
            storage = _Storage((state.large_object_location,))
        elif isinstance(state, SequenceDesc):
            storage = _Storage(counter_ids=(state.storage_id,))
        self.latest[state.id] = storage
        self._indexes.update(storage.indexes)
        self._counter_ids.update(storage.counter_ids)
