"""Allocates the oids and storage ids of new objects (rule D13).

Ids are reserved in separate transactions, so that an open DDL transaction does not block others on the id counter.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog import store
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END, epoch_of, oid_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.used_oids import IdReader, UsedOids
from txndb.txn.api import KV


class IdAllocator:
    """Allocates ids for one node.

    While no other node is creating objects, it reserves ids in advance, which saves most DDL statements a commit. Ids
    still increase in the order in which objects are created. `readers` find the ids in records outside the catalog.
    """

    def __init__(self, kv: KV, readers: Sequence[IdReader] = ()) -> None:
        self._kv = kv
        self._used = UsedOids(kv, readers)
        self._lock = asyncio.Lock()
        self._free: Sequence[int] = ()
        self._end = 0
        """The value of the counter after this node's last reservation."""

    async def allocate(self, catalog: Catalog, count: int) -> list[int]:
        """Return `count` rising storage ids, each of which has a free oid."""
        async with self._lock:
            is_alone = await self._is_alone(catalog)
            if not is_alone or len(self._free) < count or oid_of(self._free[count - 1]) >= OID_END:
                self._free = ()
                self._free = await self._reserve(count, count + store.IDS_IN_ADVANCE * is_alone)
            ids = list(self._free[:count])
            self._free = self._free[count:]
            return ids

    async def _is_alone(self, catalog: Catalog) -> bool:
        """Whether no other node has created an object since this one. After epoch 0, oids do not tell that."""
        if not epoch_of(self._end):
            return catalog.highest_id < self._end - len(self._free)
        return await self._kv.snapshot().get([store.NEXT_ID_KEY]) == [store.encode_counter(self._end)]

    async def _reserve(self, count: int, size: int) -> Sequence[int]:
        """Advance the counter by `size` or more, until it has passed `count` free ids. Return all free ones."""

        def start_of(counter: int) -> int:
            if oid_of(counter + count - 1) >= OID_END:
                return (epoch_of(counter) + 1) * EPOCH_IDS + FIRST_USER_ID
            return counter

        free: list[int] = []
        while len(free) < count:
            if size > OID_END and epoch_of(self._end):
                raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "nearly all oids of the cluster are in use")
            first = await store.take_block(self._kv, store.NEXT_ID_KEY, size, FIRST_USER_ID, start_of)
            self._end = first + size
            if not epoch_of(first):
                return range(first, self._end)
            free += await self._used.free_among(range(first, first + min(size, OID_END - oid_of(first))))
            size *= 2
        return free
