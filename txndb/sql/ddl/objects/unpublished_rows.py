"""Refuses DDL that would keep a transaction's earlier changes from the subscribers of a publication.

A commit is decoded with the catalog that it leaves behind (rule X13), whereas PostgreSQL sends each change under the
publications of its own moment.
"""

from __future__ import annotations

from collections.abc import Iterable

from txndb.errors import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import PublicationDesc, TableDesc
from txndb.sql.catalog.publications import is_publishable, published_as
from txndb.sql.catalog.slots import read_slots
from txndb.sql.catalog.snapshot import Catalog
from txndb.txn.api import Txn


async def refuse_unpublishing(txn: Txn, before: Catalog, after: Catalog, written_ids: Iterable[int]) -> None:
    """Raise 0A000 if a table that the transaction has written leaves a publication that a slot may read.

    A table may be dropped, as it will be at the subscribers, unless it is a partition of one that stays published.
    """
    before = before.tracking(None)
    after = after.tracking(None)
    for table in map(before.by_id, written_ids):
        if not isinstance(table, TableDesc) or not is_publishable(before, table):
            continue
        now = after.by_id(table.id)
        if now is None and (table.bound is None or after.by_id(table.parent_ids[0]) is None):
            continue
        for publication in before.publications(table.database_id):
            kept = after.by_id(publication.id)
            if not isinstance(kept, PublicationDesc) or published_as(before, publication, table) is None:
                continue
            if isinstance(now, TableDesc) and published_as(after, kept, now) is not None:
                continue
            if any(slot.database_id == table.database_id for slot in await read_slots(txn.unlocked_view())):
                raise FeatureNotSupportedError(
                    f'table "{table.name}" cannot leave publication "{publication.name}" '
                    "in a transaction that has changed its rows",
                    hint="Subscribers would miss those changes. Commit them first.",
                )
