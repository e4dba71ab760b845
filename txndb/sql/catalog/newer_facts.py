"""What a table's descriptor says about its rows, but did not yet say at a snapshot (rule S3).

A transaction follows the newest catalog, as long as nothing that it has used changes (rule D9). So a plan may be made
in a catalog that is newer than the snapshot that it reads. Names, privileges and definitions then are the new ones, as
in PostgreSQL. But the plan must not rely on a *fact* that was only established for later rows: that an index holds
them, that they are unique or not NULL, or that they lie in certain partitions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from txndb.exceptions import RetryError
from txndb.exceptions.retry_causes import RetryCause
from txndb.sql.catalog.descriptors import Descriptor, TableDesc


class NewerTableError(RetryError):
    """A function needs a table that has no readable form at the snapshot of its READ COMMITTED statement."""

    cause = RetryCause.SCHEMA_CHANGE

    def __init__(self, table_name: str) -> None:
        super().__init__(
            f'table "{table_name}" was created or rewritten after the statement began',
            hint="Retry the transaction.",
        )


class NewerFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about one table that may be false at a snapshot."""

    index_ids: frozenset[int] = frozenset()
    """The indexes that were not complete. The primary index is among them if the table is new or was rewritten."""
    not_null_positions: frozenset[int] = frozenset()
    moved_child_ids: frozenset[int] = frozenset()
    """The partitions or inheritance children that have joined or left the table, or have other bounds."""
    former_children: tuple[TableDesc, ...] = ()
    """All children at the snapshot, if any has moved."""
    is_unreadable: bool = False
    """Whether no plan may scan the table, because it would not find the snapshot's rows."""

    def withheld_from(self, table: TableDesc) -> TableDesc:
        """Return the descriptor that a scan may rely on. It decodes the same rows, and must never be stored."""
        return replace(
            table,
            primary=replace(table.primary, unique=table.primary.id not in self.index_ids),
            indexes=tuple(
                replace(index, valid=False) if index.id in self.index_ids else index
                for index in table.indexes
            ),
            columns=tuple(
                replace(column, not_null=False) if column.position in self.not_null_positions else column
                for column in table.columns
            ),
        )


FactsByTable = Mapping[int, NewerFacts]


def facts_added(before: Descriptor | None, after: TableDesc) -> NewerFacts:
    """Return the indexes and constraints that a table has gained since its descriptor was `before`, if it had one."""
    complete_ids: set[int] = set()
    was_not_null: dict[int, bool] = {}
    if isinstance(before, TableDesc):
        complete_ids = {index.id for index in before.all_indexes if index.valid}
        was_not_null = {column.position: column.not_null for column in before.columns if not column.virtual}
    return NewerFacts(
        index_ids=frozenset(index.id for index in after.all_indexes) - complete_ids,
        not_null_positions=frozenset(
            column.position
            for column in after.columns
            if column.not_null and not was_not_null.get(column.position, column.missing is not None)
        ),
    )


def combined(facts: FactsByTable, added: Iterable[tuple[int, NewerFacts]]) -> dict[int, NewerFacts]:
    """Return `facts` together with further results of `facts_added`, which are paired with their tables' ids."""
    result = dict(facts)
    for table_id, more in added:
        if more != NewerFacts():
            known = result.get(table_id, NewerFacts())
            result[table_id] = replace(
                known,
                index_ids=known.index_ids | more.index_ids,
                not_null_positions=known.not_null_positions | more.not_null_positions,
            )
    return result


def new_spans(table: TableDesc, facts: NewerFacts) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key spans of a table's indexes that are among the facts."""
    for location in table.locations:
        if location.index_id in facts.index_ids:
            yield from location.spans
