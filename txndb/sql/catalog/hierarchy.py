"""A table with all its partitions or inheritance children, analyzed once for all statements that use it.

Planning must not do work for each of a thousand partitions. Most of them differ only in their names, ids and bounds, so
they are grouped by *shape*, and the planner examines one table of each shape.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import cached_property, partial
from operator import is_
from typing import NamedTuple

from msgspec.structs import replace

from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of, storage_tables_of, table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.statistics import StatisticsSource, TableStatistics


class Shape:
    """What statements are bound against in a table: its columns, indexes and checks, and the tables above it.

    Tables of one hierarchy that agree in all of these share one object.
    """

    __slots__ = ("key",)

    def __init__(self, key: Hashable) -> None:
        self.key = key


def _shape_key(table: TableDesc) -> Hashable:
    """Return a table's descriptor without what binding ignores. A field that is not named here tells shapes apart."""
    return (
        replace(
            table,
            id=table.id if table.is_reference else 0,
            schema_id=0,
            name="",
            comment="",
            primary=_anonymous(table.primary),
            indexes=tuple(map(_anonymous, table.indexes)),
            foreign_keys=(),
            referenced_by=(),
            disabled_key_ids=(),
            triggers=(),
            statistics=(),
            child_ids=(),
            bound=None,
            owner_id=0,
            acl=None,
            policies=(),
            part_oids=(),
        ),
        bool(table.triggers),
    )


def _anonymous(index: IndexDesc) -> IndexDesc:
    return replace(index, id=0, name="", comment="", object_id=0, centroids=())


class Sizes(NamedTuple):
    """The statistics of the tables that store a hierarchy's rows."""

    statistics: list[TableStatistics]
    rows: dict[int, float]
    """The estimated rows by table id, largest first."""
    total_rows: float


class Hierarchy:
    """A table and its descendants in one version of the catalog."""

    def __init__(self, catalog: Catalog, table_id: int, earlier: Hierarchy | None) -> None:
        """The shapes of tables that have not changed are taken from an `earlier` version."""
        self.root = table_of(catalog, table_id)
        self.tables = {table.id: table for table in hierarchy_of(catalog, self.root)}
        self.partitioned = [table for table in self.tables.values() if table.strategy]
        self.stored = {table.id: table for table in storage_tables_of(catalog, self.root)}
        """The tables that store rows, in scan order."""
        self.stored_ids = tuple(self.stored)
        self.shapes: dict[int, Shape] = {}
        """The shape of each table that stores rows, by its id."""
        self.examples: dict[Shape, TableDesc] = {}
        """The first table of each shape."""
        shapes_by_key = {shape.key: shape for shape in earlier.examples} if earlier else {}
        for table in self.stored.values():
            if earlier is not None and earlier.stored.get(table.id) is table:
                shape = earlier.shapes[table.id]
            else:
                yield_point(10)
                key = _shape_key(table)
                shape = shapes_by_key.setdefault(key, Shape(key))
            self.shapes[table.id] = shape
            self.examples.setdefault(shape, table)
        self._sizes: Sizes | None = None
        self._sizes_generation: tuple[StatisticsSource, int] | None = None

    @cached_property
    def positions(self) -> dict[int, int]:
        """The position of each partition among the children of its parent, by its id."""
        return {
            child_id: position
            for parent in self.partitioned
            for position, child_id in enumerate(parent.child_ids)
        }

    def sizes(self, source: StatisticsSource) -> Sizes:
        """Return the tables' sizes. The result is the same object until the statistics of one of them change."""
        if self._sizes is None or self._sizes_generation != (source, source.generation):
            statistics = list(map(source.of, self.stored.values()))
            if self._sizes is None or not all(map(is_, statistics, self._sizes.statistics)):
                pairs = zip(self.stored_ids, [one.rows for one in statistics], strict=True)
                rows = dict(sorted(pairs, key=lambda pair: -pair[1]))
                self._sizes = Sizes(statistics, rows, sum(rows.values()))
            self._sizes_generation = source, source.generation
        return self._sizes


def hierarchy(catalog: Catalog, table: TableDesc) -> Hierarchy:
    """Return a table's hierarchy. This counts as a look-up of each of its tables."""
    key = ("hierarchy", table.id)
    return catalog.cached(key, partial(Hierarchy, table_id=table.id, earlier=catalog.last_cached(key)))
