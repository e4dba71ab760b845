"""Table hierarchies: parents and children, by partitioning or by inheritance.

Invariants:

1. The descriptors of parent and child refer to each other. Adding or removing a child therefore changes both, and
   conflicts with transactions that use either (rule D9).

2. A child has each column of its parents under the same name and type, but possibly at another position.

3. A partitioned table stores no rows. Its partitions have one parent, no other columns, and bounds that do not overlap.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import CheckDesc, ColumnDesc, IndexDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog


def table_of(catalog: Catalog, table_id: int) -> TableDesc:
    """Return a table that is known to exist."""
    found = catalog.by_id(table_id)
    assert isinstance(found, TableDesc)
    return found


def visible_columns(table: TableDesc) -> dict[str, ColumnDesc]:
    """Return the user-visible columns by name."""
    return {column.name: column for column in table.columns if not column.hidden}


def parents_of(catalog: Catalog, table: TableDesc) -> list[TableDesc]:
    return [table_of(catalog, one) for one in table.parent_ids]


def children_of(catalog: Catalog, table: TableDesc) -> list[TableDesc]:
    """Return a table's children: partitions in the order of their bounds, and inheritance children oldest first."""
    yield_point(len(table.child_ids) // 8)
    return [table_of(catalog, one) for one in table.child_ids]


def hierarchy_of(catalog: Catalog, table: TableDesc) -> list[TableDesc]:
    """Return the table and its descendants, each once, in breadth-first order."""
    found = [table]
    seen = {table.id}
    for parent in found:
        found += [child for child in children_of(catalog, parent) if child.id not in seen]
        seen.update(parent.child_ids)
    return found


def storage_tables_of(catalog: Catalog, table: TableDesc) -> list[TableDesc]:
    """Return the tables in the hierarchy that store rows, in scan order."""
    if not table.strategy:
        return hierarchy_of(catalog, table)
    return [
        descendant
        for child in children_of(catalog, table)
        for descendant in storage_tables_of(catalog, child)
    ]


def ancestors_of(catalog: Catalog, table: TableDesc) -> Iterator[TableDesc]:
    """Yield the partitioned tables above a partition, nearest first."""
    while table.bound is not None:
        table = table_of(catalog, table.parent_ids[0])
        yield table


def parents_with_column(catalog: Catalog, table: TableDesc, name: str) -> list[TableDesc]:
    """Return the parents from which the table inherits a column."""
    return [parent for parent in parents_of(catalog, table) if name in visible_columns(parent)]


def inheritable_checks(table: TableDesc) -> dict[str, CheckDesc]:
    """Return the CHECK constraints that children inherit, by name."""
    return {check.name: check for check in table.checks if not check.no_inherit}


def parents_with_check(catalog: Catalog, table: TableDesc, name: str) -> list[TableDesc]:
    """Return the parents from which the table inherits a CHECK constraint."""
    return [parent for parent in parents_of(catalog, table) if name in inheritable_checks(parent)]


def parent_index(catalog: Catalog, table: TableDesc, index: IndexDesc) -> IndexDesc | None:
    """Return the parent's index to which a partition's index is attached."""
    above = [one for parent in parents_of(catalog, table) for one in parent.all_indexes]
    return next((one for one in above if index.parent_id and one.stable_id == index.parent_id), None)


def positions_in(other: TableDesc, table: TableDesc, positions: Iterable[int]) -> tuple[int, ...]:
    """Map column positions of `table` to those of `other`, a table in the same hierarchy."""
    columns = visible_columns(other)
    return tuple(columns[table.column_at(position).name].position for position in positions)


def reshaper(source: TableDesc, target: TableDesc) -> Callable[[Sequence[Datum]], tuple[Datum, ...]]:
    """Return a function that converts rows between tables of a hierarchy. Missing columns become NULL."""
    theirs = visible_columns(source)
    known = {
        c.position: theirs[name].position for name, c in visible_columns(target).items() if name in theirs
    }
    places = [known.get(position) for position in range(target.next_position)]
    return lambda row: tuple([None if place is None else row[place] for place in places])
