"""A table with all its partitions or inheritance children, analyzed once for all statements that use it.

Planning must not do work for each of a thousand partitions. Most of them differ only in their names, ids and bounds, so
they are grouped by *shape*, and the planner examines one table of each shape.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import cached_property, partial
from operator import is_
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from txndb.sql.bridge import yield_point
from txndb.sql.catalog.columnar import columnar_option
from txndb.sql.catalog.definitions import nodes_of
from txndb.sql.catalog.descriptors import CheckDesc, ColumnDesc, IndexDesc, NotNullDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of, storage_tables_of, table_of
from txndb.sql.catalog.partition_bounds import PartitionBounds, bounds_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.statistics import StatisticsSource, TableStatistics

_PLAIN_NODES: Final = frozenset(
    {"column", "constant", "literal", "type", "list", "make array", "corrected"}
    | {"boolean", "not", "is", "unary", "binary", "between", "in", "any"}
)


class Shape:
    """What statements are bound against in a table: its columns, indexes and checks, and the partition keys above it.

    The shape of a partitioned table is its own partition key. Tables of one hierarchy that agree share one object.
    """

    __slots__ = ("key",)

    def __init__(self, key: Hashable) -> None:
        self.key = key


def _level_key(table: TableDesc, bounds: PartitionBounds) -> Hashable:
    columns = tuple((column.position, column.name) for column in table.columns)
    return table.strategy, table.partition_key, columns, bool(bounds.default)


def _shape_key(table: TableDesc) -> Hashable:
    """Return a table's descriptor without what binding ignores. A field that is not named here tells shapes apart."""
    return (
        replace(
            table,
            id=table.id if table.is_reference else 0,
            schema_id=0,
            name="",
            comment="",
            columns=tuple(map(_bare_column, table.columns)),
            checks=tuple(
                (check.name, check.expression, check.enforced)
                for check in table.checks
                if not is_plain(table, check)
            ),
            primary=_anonymous(table.primary),
            indexes=tuple(map(_anonymous, table.indexes)),
            foreign_keys=(),
            referenced_by=(),
            disabled_key_ids=(),
            triggers=(),
            statistics=(),
            parent_ids=(),
            child_ids=(),
            bound=None,
            owner_id=0,
            acl=None,
            policies=(),
            row_security=False,
            forces_row_security=False,
            recorded=(),
            reference_version=0,
            part_oids=(),
        ),
        bool(table.triggers),
        columnar_option(table),
    )


def is_plain(table: TableDesc, check: CheckDesc) -> bool:
    """Whether a check only compares columns and constants, as those do that a table gets before it is attached.

    Binding it needs no session and tells nothing about the statement, so it is not part of the table's shape.
    """
    tree = check.expression.tree
    if tree is None or check.expression.text or check.expression.used_ids:
        return False
    has_virtual_columns = any(column.is_computed_on_read for column in table.columns)
    return not has_virtual_columns and all(node.kind in _PLAIN_NODES for node in nodes_of(tree))


def _bare_column(column: ColumnDesc) -> ColumnDesc:
    return replace(
        column,
        default=None,
        missing=None,
        sequence_id=0,
        identity="",
        comment="",
        min_rowid=0,
        local=True,
        acl=(),
        recorded=(),
        not_null_constraint=NotNullDesc() if column.refuses_nulls else None,
    )


def _anonymous(index: IndexDesc) -> IndexDesc:
    return replace(index, id=0, name="", comment="", object_id=0, parent_id=0, recorded=(), centroids=())


class Sizes(NamedTuple):
    """The statistics of the tables that store a hierarchy's rows."""

    statistics: list[TableStatistics]
    rows: dict[int, float]
    """The estimated rows by table id, largest first."""


class Hierarchy:
    """A table and its descendants in one version of the catalog."""

    def __init__(self, catalog: Catalog, table_id: int, earlier: Hierarchy | None) -> None:
        """The shapes of tables that have not changed are taken from an `earlier` version."""
        self.root = table_of(catalog, table_id)
        self.tables = {table.id: table for table in hierarchy_of(catalog, self.root)}
        self.stored = {table.id: table for table in storage_tables_of(catalog, self.root)}
        """The tables that store rows, in scan order."""
        self.stored_ids = tuple(self.stored)
        self.bounds = {
            table.id: bounds_of(catalog, table) for table in self.tables.values() if table.strategy
        }
        """The bounds of the partitions of each partitioned table, by its id."""
        self.shapes: dict[int, Shape] = {}
        """The shape of each table, by its id."""
        self.examples: dict[Shape, TableDesc] = {}
        """The first table of each shape that stores rows."""
        self.level_examples: dict[Shape, TableDesc] = {}
        """The first partitioned table of each shape."""
        self._find_shapes(earlier)
        self._sizes: Sizes | None = None
        self._sizes_generation: tuple[StatisticsSource, int] | None = None

    def _find_shapes(self, earlier: Hierarchy | None) -> None:
        known = (
            {shape.key: shape for shape in (*earlier.examples, *earlier.level_examples)} if earlier else {}
        )

        def shape_of(key: Hashable) -> Shape:
            yield_point(10)
            return known.setdefault(key, Shape(key))

        paths: dict[int, tuple[Shape, ...]] = {}
        for table_id, bounds in self.bounds.items():
            table = self.tables[table_id]
            shape = self.shapes[table_id] = shape_of(_level_key(table, bounds))
            self.level_examples.setdefault(shape, table)
            paths[table_id] = (shape,) if table is self.root else (shape, *paths[table.parent_ids[0]])
        for table_id, table in self.stored.items():
            path = paths[table.parent_ids[0]] if paths else ()
            if earlier is not None and earlier.stored.get(table_id) is table:
                shape = earlier.shapes[table_id]
                own_key, earlier_path = cast(tuple[Hashable, object], shape.key)
                if earlier_path != path:
                    shape = shape_of((own_key, path))
            else:
                shape = shape_of((_shape_key(table), path))
            self.shapes[table_id] = shape
            self.examples.setdefault(shape, table)

    @cached_property
    def positions(self) -> dict[int, int]:
        """The position of each partition among the children of its parent, by its id."""
        return {
            child_id: position
            for parent_id in self.bounds
            for position, child_id in enumerate(self.tables[parent_id].child_ids)
        }

    def sizes(self, source: StatisticsSource) -> Sizes:
        """Return the tables' sizes. The result is the same object until the statistics of one of them change."""
        if self._sizes is None or self._sizes_generation != (source, source.generation):
            statistics = list(map(source.of, self.stored.values()))
            if self._sizes is None or not all(map(is_, statistics, self._sizes.statistics)):
                pairs = zip(self.stored_ids, [one.rows for one in statistics], strict=True)
                rows = dict(sorted(pairs, key=lambda pair: -pair[1]))
                self._sizes = Sizes(statistics, rows)
            self._sizes_generation = source, source.generation
        return self._sizes


def hierarchy(catalog: Catalog, table: TableDesc) -> Hierarchy:
    """Return a table's hierarchy. This counts as a look-up of each of its tables."""
    key = ("hierarchy", table.id)
    return catalog.cached(key, partial(Hierarchy, table_id=table.id, earlier=catalog.last_cached(key)))
