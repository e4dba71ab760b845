"""Partition bounds: finding the partition of a key, and pruning partitions by a condition."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from copy import copy
from functools import cache
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from txndb.encoding.rows import RowDecoder, RowEncoder, row_codec
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import BoundDatum, Descriptor, PartitionBound, TableDesc, column_type
from txndb.sql.catalog.inheritance import children_of, table_of
from txndb.sql.catalog.persistent import PersistentMap
from txndb.sql.catalog.readset import dependents_of
from txndb.sql.catalog.snapshot import CacheInputs, Catalog
from txndb.sql.types import sort_key
from txndb.sql.types.core import SqlType
from txndb.sql.types.hashing import partition_hash

Point = tuple[tuple[Any, ...], ...]
"""A key or range bound in comparable form. Each part is (-1,) for MINVALUE, (0, value), or (1,) for MAXVALUE."""

_ENDLESS: Final = {"MINVALUE": (-1,), "MAXVALUE": (1,)}
_NULL: Final = BoundDatum(word="NULL")
_HIGH: Final = itemgetter(1)
_PARTITION_ID: Final = itemgetter(2)


def key_types(table: TableDesc) -> list[SqlType]:
    return list(map(column_type, table.partition_key))


@cache
def _codec(kind: str) -> tuple[RowEncoder, RowDecoder]:
    return row_codec([kind])


def datum_of(type_: SqlType, value: Datum) -> BoundDatum:
    return _NULL if value is None else BoundDatum(_codec(type_.row_kind)[0]((value,)))


def datum_value(type_: SqlType, datum: BoundDatum) -> Datum:
    return None if datum.word else _codec(type_.row_kind)[1](datum.stored)[0]


class PartitionBounds:
    """The bounds of one table's partitions, arranged for finding the partition that holds a key.

    Its methods identify a partition by its table id. An instance never changes, because plans keep it.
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
        self._lows: list[Point] = []
        self._bounds: dict[int, PartitionBound] = {}
        for child in children:
            assert child.bound is not None
            self._add(child.id, child.bound)

    def updated(self, bounds: Mapping[int, PartitionBound | None]) -> PartitionBounds:
        """Return the bounds with these partitions added or changed. None removes a partition."""
        changes = {key: bound for key, bound in bounds.items() if bound != self._bounds.get(key)}
        if not changes:
            return self
        made = copy(self)
        made._spans = self._spans.copy()
        made._lows = self._lows.copy()
        made._bounds = self._bounds.copy()
        made.hashed = {modulus: some.copy() for modulus, some in self.hashed.items()}
        for partition_id in changes:
            if partition_id in self._bounds:
                made._remove(partition_id)
        for partition_id, bound in changes.items():
            if bound is not None:
                made._add(partition_id, bound)
        return made

    def _add(self, partition_id: int, bound: PartitionBound) -> None:
        self._bounds[partition_id] = bound
        for low, high in self.spans(bound):
            at = bisect_left(self._spans, (low, high, partition_id))
            self._spans.insert(at, (low, high, partition_id))
            self._lows.insert(at, low)
        if bound.modulus:
            self.hashed.setdefault(bound.modulus, {})[bound.remainder] = partition_id
        elif bound.is_default:
            self.default = partition_id
        elif _NULL in bound.values:
            self._null = partition_id

    def _remove(self, partition_id: int) -> None:
        bound = self._bounds.pop(partition_id)
        for low, high in self.spans(bound):
            at = bisect_left(self._spans, (low, high, partition_id))
            assert self._spans[at][2] == partition_id
            del self._spans[at], self._lows[at]
        if bound.modulus:
            del self.hashed[bound.modulus][bound.remainder]
            if not self.hashed[bound.modulus]:
                del self.hashed[bound.modulus]
        elif bound.is_default:
            self.default = 0
        elif _NULL in bound.values:
            self._null = 0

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
        hashed = [map(some.get, sorted(some)) for _, some in sorted(self.hashed.items())]
        found = chain(map(_PARTITION_ID, self._spans), *hashed, (self._null, self.default))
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
        first = bisect_right(self._spans, start, key=_HIGH)
        return list(map(_PARTITION_ID, self._spans[first : bisect_left(self._lows, end)]))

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
        for modulus, some in sorted(self.hashed.items()):
            if modulus > bound.modulus:
                found += [some[rest] for rest in sorted(some) if rest % bound.modulus == bound.remainder]
            elif bound.remainder % modulus in some:
                found.append(some[bound.remainder % modulus])
        return found[0] if found else self._null if _NULL in bound.values else 0


def _after(point: Point) -> Point:
    """Return a bound that sorts after every partition key that begins with `point`."""
    return (*point, (2,))


class _Computed(NamedTuple):
    """A table's bounds, with the descriptors that they were computed from."""

    bounds: PartitionBounds
    table: TableDesc
    dependents: PersistentMap[int, Descriptor]


def bounds_of(catalog: Catalog, table: TableDesc) -> PartitionBounds:
    """Return the bounds of a table's partitions, cached per catalog version.

    The partitions are not recorded as dependencies of the transaction. That is safe because changing a bound also
    changes the parent table.
    """
    catalog.note_inputs(table.child_ids)
    found = catalog.derived.get(("partition bounds", table.id))
    if not isinstance(found, PartitionBounds):
        found = catalog.derived["partition bounds", table.id] = _computed(catalog.tracking(None), table)
    return found


def _computed(catalog: Catalog, table: TableDesc) -> PartitionBounds:
    """Derive a table's bounds from those that were last computed for it, in whichever version of the catalog.

    Partitions depend on their parent, so comparing its dependents finds the changed ones without visiting the others.
    """
    dependents = catalog.group(dependents_of(table.id))
    key = "partition bounds", table.id
    last: _Computed | None = catalog.memo.last(key)
    if last is None or (last.table.strategy, last.table.partition_key) != (
        table.strategy,
        table.partition_key,
    ):
        bounds = PartitionBounds(table, children_of(catalog, table))
    else:
        child_ids = set(table.child_ids)
        changed_ids = child_ids.symmetric_difference(last.table.child_ids)
        changed_ids.update(dependents.differing_keys(last.dependents))
        bounds = last.bounds.updated(
            {one: table_of(catalog, one).bound if one in child_ids else None for one in sorted(changed_ids)}
        )
    catalog.memo.put(catalog, key, _Computed(bounds, table, dependents), CacheInputs(catalog, (table.id,)))
    return bounds
