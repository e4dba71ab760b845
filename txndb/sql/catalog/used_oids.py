"""Finds the oids that must not be used again yet, once the id counter has wrapped around (rule D13)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from txndb.encoding.keys import SEQUENCES, prefix_end
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.descriptors import decode_descriptor
from txndb.sql.catalog.history import ids_in_history
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END, oid_of
from txndb.sql.catalog.renumber import ids_in
from txndb.sql.catalog.store import descriptor_key, garbage_span, id_in_key, parse_garbage_key
from txndb.txn.api import KV, ReadView

SURVEY_OIDS: Final = OID_END // 4
"""A survey serves for this many oids. Whatever was created too late to be in it has its oids outside of them."""

IdReader = Callable[[ReadView], Awaitable[Iterable[int]]]
"""Reads the ids that one kind of stored record mentions."""


async def _ids_of_catalog(view: ReadView) -> set[int]:
    ids: set[int] = set()
    async for page in view.scan(descriptor_key(0), descriptor_key(EPOCH_IDS)):
        for _, row in page:
            ids.update(ids_in(decode_descriptor(row)))
            await asyncio.sleep(0)
    async for page in view.scan(SEQUENCES, prefix_end(SEQUENCES)):
        ids.update(id_in_key(key) for key, _ in page)
    async for page in view.scan(*garbage_span()):
        for location in (parse_garbage_key(key) for key, _ in page):
            ids.update((location.table_id, location.group_id))
    return ids


class UsedOids:
    """Knows the oids that stored records mention, and those of the descriptors that historical reads can still see."""

    def __init__(self, kv: KV, readers: Sequence[IdReader]) -> None:
        self._kv = kv
        self._readers = (_ids_of_catalog, *readers)
        self._surveyed = range(0)
        self._mentioned: set[int] = set()
        self._history_start = Timestamp(1)

    async def free_among(self, block: range) -> list[int]:
        """Return those ids of a newly reserved block whose oids are free."""
        if block[0] not in self._surveyed or block[-1] not in self._surveyed:
            view = self._kv.snapshot()
            self._mentioned = {oid_of(used) for read in self._readers for used in await read(view)}
            self._surveyed = range(block.start, block.start + SURVEY_OIDS)
        candidates = [candidate for candidate in block if oid_of(candidate) not in self._mentioned]
        if not candidates:
            return []
        oids = range(oid_of(block.start), oid_of(block.stop))
        visible, self._history_start = await ids_in_history(self._kv.snapshot(), oids, self._history_start)
        return [candidate for candidate in candidates if oid_of(candidate) not in visible]
