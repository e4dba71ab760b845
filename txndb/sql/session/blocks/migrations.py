"""Finds the tables that a transaction's uncommitted DDL has changed, for rule D11.

In PostgreSQL, DDL locks its table at once. Here other transactions go on writing under the old definition until the DDL
commits. A statement that copies or checks the table's rows in between must therefore lock what it reads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import Descriptor, ForeignKeyDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of, table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.catalog.uses import is_harmless
from txndb.sql.executor.executable import Executable
from txndb.sql.plan.physical import InsertPlan, Plan
from txndb.txn.api import Txn

_TablesOfChange = Callable[[Catalog, Descriptor | None, Descriptor | None], set[int]]


def _tables_of_changes(committed: Catalog, own: Catalog, tables_of: _TablesOfChange) -> frozenset[int]:
    """Return all ids that `tables_of` gives for the objects that differ between two catalogs.

    A migration asks after each statement, so only the objects that differ from the last call's catalog are examined.
    """
    cached = own.derived.get((tables_of, committed.version))
    if isinstance(cached, frozenset):
        return cached
    last: Any = committed.derived.get(tables_of)
    last_descriptors, last_ids = last or (committed.descriptors, {})
    ids_by_object: dict[int, set[int]] = last_ids.copy()
    untracked = committed.tracking(None)
    for object_id in own.descriptors.differing_keys(last_descriptors):
        before = committed.descriptors.get(object_id)
        after = own.descriptors.get(object_id)
        ids_by_object[object_id] = set() if before == after else tables_of(untracked, before, after)
        if not ids_by_object[object_id]:
            del ids_by_object[object_id]
    if own.descriptors is not committed.descriptors:
        committed.derived[tables_of] = own.descriptors, ids_by_object
    table_ids = own.derived[tables_of, committed.version] = frozenset[int]().union(*ids_by_object.values())
    return table_ids


def altered_tables(committed: Catalog, own: Catalog) -> frozenset[int]:
    """Return the ids of the existing permanent tables that a transaction's DDL has changed, with their partitions and
    children.

    `own` is the transaction's catalog, and `committed` is the catalog that it started from.
    """
    return _tables_of_changes(committed, own, _altered_by)


def _altered_by(committed: Catalog, before: Descriptor | None, after: Descriptor | None) -> set[int]:
    if not isinstance(before, TableDesc) or committed.is_temporary(before):
        return set()
    if isinstance(after, TableDesc) and replace(after, comment=before.comment, acl=before.acl) == before:
        return set()
    return {table.id for table in hierarchy_of(committed, before)}


def altered_tables_read(committed: Catalog, own: Catalog, plan: Plan) -> list[int]:
    """Return the ids of those of them that a plan itself reads. The plans of its functions count separately."""
    read_ids = plan.relations if plan.scanned_tables is None else plan.scanned_tables
    return sorted(altered_tables(committed, own).intersection(read_ids))


def tables_against_writers(committed: Catalog, own: Catalog) -> frozenset[int]:
    """Return the ids of the permanent tables whose writers the transaction's commit will wait for, and of new tables
    with a foreign key to one of them."""
    return _tables_of_changes(committed, own, _shut_out_by)


def _shut_out_by(committed: Catalog, before: Descriptor | None, after: Descriptor | None) -> set[int]:
    if not isinstance(after, TableDesc) or after.query is not None or is_harmless(before, after):
        return set()
    known = {key.id for key in before.foreign_keys} if isinstance(before, TableDesc) else set()
    ids = [after.id, *(key.table_id for key in after.foreign_keys if key.id not in known)]
    shared = _shared_tables(committed, ids)
    return shared | {after.id} if shared else set()


def _shared_tables(committed: Catalog, ids: Iterable[int]) -> set[int]:
    tables = map(committed.descriptors.get, ids)
    return {
        table.id
        for table in tables
        if isinstance(table, TableDesc) and not temporary_schema_of(committed, table)
    }


def contested_tables(committed: Catalog, own: Catalog, executable: Executable) -> frozenset[int]:
    """Return the ids of the tables whose writers a migration must shut out before it runs a plan (rule Y5).

    A writer could otherwise wait for a row that the plan locks, while the commit waits for that writer. An INSERT into
    an unchanged table, with which a tool records its migration, needs none.
    """
    plan = executable.plan
    changed = tables_against_writers(committed, own)
    if not changed:
        return changed
    if plan.scanned_tables is None or altered_tables_read(committed, own, plan):
        return changed.union(plan.scanned_tables or ())
    may_meet_writer = executable.locked_references or changed.intersection(plan.relations)
    is_plain_insert = (
        isinstance(plan.root, InsertPlan) and plan.root.conflict is None and not plan.rechecks_rows
    )
    if plan.locks and (
        may_meet_writer or (not is_plain_insert and _shared_tables(committed, plan.relations))
    ):
        return changed
    return frozenset()


def is_uncommitted(committed: Catalog, own: Catalog, table: TableDesc, foreign_key: ForeignKeyDesc) -> bool:
    """Whether the transaction's catalog, `own`, has added this foreign key, or has changed the table that it
    references, for example by adding a partition.
    """
    before = committed.descriptors.get(table.id)
    if not isinstance(before, TableDesc) or not any(
        key.id == foreign_key.id and key.enforced for key in before.foreign_keys
    ):
        return True
    altered = altered_tables(committed, own)
    own = own.tracking(None)
    return any(parent.id in altered for parent in hierarchy_of(own, table_of(own, foreign_key.table_id)))


def discarded_tables(old: Catalog, new: Catalog) -> list[TableDesc]:
    """Return the permanent tables that a statement has truncated, dropped or renamed, as they were."""
    return [
        before
        for before, after in new.changes_since(old)
        if isinstance(before, TableDesc)
        and not old.tracking(None).is_temporary(before)
        and (not isinstance(after, TableDesc) or _where_rows_are(after) != _where_rows_are(before))
    ]


def _where_rows_are(table: TableDesc) -> tuple[int, str, int]:
    return table.schema_id, table.name, table.primary.id


async def lock_discarded_rows(txn: Txn, tables: list[TableDesc]) -> None:
    """Lock all rows of the tables that a statement has truncated, dropped or renamed, to block their writers.

    The transaction may go on to fill the table that gets the name from a snapshot of other tables. Without the lock,
    rows that were written after that snapshot would be discarded and not replaced.
    """
    for table in tables:
        for start, end in table.row_location.spans:
            await txn.lock_span(start, end)
