"""Refuses a commit whose DDL would keep its earlier changes from the subscribers of a publication.

A commit is decoded with the catalog that it leaves behind (rule X13), whereas PostgreSQL sends each change under the
publications of its own moment.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import PublicationDesc, TableDesc
from txndb.sql.catalog.publications import is_publishable, published_as
from txndb.sql.catalog.slots import read_slots
from txndb.sql.catalog.snapshot import Catalog
from txndb.txn.api import Txn


class Unpublished(NamedTuple):
    """A table that has left a publication after the transaction had changed its rows."""

    table: TableDesc
    publication_id: int

    def is_lost_in(self, catalog: Catalog) -> bool:
        """A table may be dropped, as it will be at the subscribers, unless it is a partition of one that stays."""
        table = catalog.by_id(self.table.id)
        publication = catalog.by_id(self.publication_id)
        if not isinstance(publication, PublicationDesc):
            return False
        if isinstance(table, TableDesc):
            return published_as(catalog, publication, table) is None
        return self.table.bound is not None and catalog.by_id(self.table.parent_ids[0]) is not None


def unpublished_by(before: Catalog, after: Catalog, written_ids: Iterable[int]) -> Iterator[Unpublished]:
    """Yield the written tables that a statement has taken out of publications."""
    before = before.tracking(None)
    for table in map(before.by_id, written_ids):
        if isinstance(table, TableDesc) and is_publishable(before, table):
            for publication in before.publications(table.database_id):
                one = Unpublished(table, publication.id)
                if published_as(before, publication, table) is not None and one.is_lost_in(
                    after.tracking(None)
                ):
                    yield one


async def refuse_unpublishing(txn: Txn, catalog: Catalog, unpublished: Iterable[Unpublished]) -> None:
    """Raise 0A000 at the commit if such a table has not been published again, and a slot may read its changes."""
    catalog = catalog.tracking(None)
    lost = next((one for one in unpublished if one.is_lost_in(catalog)), None)
    if lost is None:
        return
    if any(slot.database_id == lost.table.database_id for slot in await read_slots(txn.unlocked_view())):
        raise FeatureNotSupportedError(
            f'table "{lost.table.name}" cannot leave publication "{catalog.descriptors[lost.publication_id].name}" '
            "in a transaction that has changed its rows",
            hint="Subscribers would miss those changes. Commit them first.",
        )
