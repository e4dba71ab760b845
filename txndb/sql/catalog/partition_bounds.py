"""Partition bounds: finding the partition of a key, and pruning partitions by a condition."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Any, Final

from txndb.encoding.rows import row_codec
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import BoundDatum, PartitionBound, TableDesc, column_type
from txndb.sql.catalog.inheritance import children_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types import sort_key
from txndb.sql.types.core import SqlType
from txndb.sql.types.hashing import partition_hash

Point = tuple[tuple[Any, ...], ...]
"""A key or range bound in comparable form. Each part is (-1,) for MINVALUE, (0, value), or (1,) for MAXVALUE."""

_ENDLESS: Final = {"MINVALUE": (-1,), "MAXVALUE": (1,)}


def key_types(table: TableDesc) -> list[SqlType]:
    return list(map(column_type, table.partition_key))


def datum_of(type_: SqlType, value: Datum) -> BoundDatum:
    return BoundDatum(word="NULL") if value is None else BoundDatum(row_codec([type_.row_kind])[0]((value,)))


def datum_value(type_: SqlType, datum: BoundDatum) -> Datum:
    return None if datum.word else row_codec([type_.row_kind])[1](datum.stored)[0]


class PartitionBounds:
    """The bounds of one table's partitions, arranged for finding the partition that holds a key.

    Its methods identify a partition by its table id.
    """

    def __init__(self, table: TableDesc, children: Sequence[TableDesc]) -> None:
        self.strategy = table.strategy
        self.types = key_types(table)
        self._forms = [sort_key(type_) for type_ in self.types]
        self.default = self._null = 0
        self._spans: list[tuple[Point, Point, int]] = []
        """The sorted (low, high, partition id) key intervals, with `high` exclusive. Each value of a list partition is
        an interval of its own.
        """
        self.hashed: dict[int, dict[int, int]] = {}
        """Hash partitions by modulus and remainder."""
        for child in children:
            bound = child.bound
            assert bound is not None
            self._spans += [(low, high, child.id) for low, high in self.spans(bound)]
            if bound.modulus:
                self.hashed.setdefault(bound.modulus, {})[bound.remainder] = child.id
            elif bound.is_default:
                self.default = child.id
            elif BoundDatum(word="NULL") in bound.values:
                self._null = child.id
        self._spans.sort()
        self._lows = [low for low, _, _ in self._spans]

    def _point(self, values: Sequence[Datum]) -> Point:
        pairs = zip(self._forms, values, strict=False)
        return tuple([(0, value if form is None else form(value)) for form, value in pairs])

    def _end(self, datums: Sequence[BoundDatum]) -> Point:
        values = [datum_value(t, d) for t, d in zip(self.types, datums, strict=True) if not d.word]
        return (*self._point(values), *(_ENDLESS[datum.word] for datum in datums if datum.word))

    def spans(self, bound: PartitionBound) -> list[tuple[Point, Point]]:
        if bound.upper:
            return [(self._end(bound.values), self._end(bound.upper))]
        points = [self._end([datum]) for datum in bound.values if not datum.word]
        return [(point, _after(point)) for point in points]

    def in_order(self) -> tuple[int, ...]:
        hashed = [one for _, some in sorted(self.hashed.items()) for _, one in sorted(some.items())]
        found = [*(one for _, _, one in self._spans), *hashed, self._null, self.default]
        return tuple(dict.fromkeys(filter(None, found)))

    def find(self, key: Sequence[Datum]) -> int:
        """Return the partition for a key, or 0 if there is none."""
        if self.strategy == "hash":
            number = partition_hash(self.types, key)
            return max((some.get(number % modulus, 0) for modulus, some in self.hashed.items()), default=0)
        if None in key:
            return self._null or self.default
        point = self._point(key)
        at = bisect_right(self._lows, point) - 1
        return self._spans[at][2] if at >= 0 and point < self._spans[at][1] else self.default

    def _within(self, start: Point, end: Point) -> list[int]:
        return [one for low, high, one in self._spans if low < end and start < high]

    def may_hold(self, operator: str, value: Datum) -> set[int]:
        """Return the ids of the partitions that may hold rows with `first key column <operator> value`, for pruning."""
        if value is None:
            return set()
        if operator == "=" and len(self.types) == 1:
            return {self.find((value,))}
        point = self._point((value,))
        start = () if "<" in operator else point if "=" in operator else _after(point)
        end = _after(()) if ">" in operator else _after(point) if "=" in operator else point
        return {*self._within(start, end), self.default}

    def overlapping(self, bound: PartitionBound) -> int:
        """Return a partition that overlaps this bound, or 0. Two default partitions count as overlapping."""
        if bound.is_default:
            return self.default
        found = [one for span in self.spans(bound) for one in self._within(*span)]
        for modulus, some in self.hashed.items():
            least = min(modulus, bound.modulus)
            found += [one for rest, one in some.items() if rest % least == bound.remainder % least]
        return found[0] if found else self._null if BoundDatum(word="NULL") in bound.values else 0


def _after(point: Point) -> Point:
    """Return a bound that sorts after every partition key that begins with `point`."""
    return (*point, (2,))


def bounds_of(catalog: Catalog, table: TableDesc) -> PartitionBounds:
    """Return the bounds of a table's partitions, cached per catalog version.

    The partitions are not recorded as dependencies of the transaction. That is safe because changing a bound also
    changes the parent table.
    """
    catalog.note_inputs(table.child_ids)
    found = catalog.derived.get(("partition bounds", table.id))
    if not isinstance(found, PartitionBounds):
        found = catalog.derived["partition bounds", table.id] = PartitionBounds(
            table, children_of(catalog.tracking(None), table)
        )
    return found
