"""Derives the bounds of an index scan from restrictions, and the order in which the scan returns rows."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from txndb.sql.catalog.descriptors import IndexDesc
from txndb.sql.optimizer.context import Order
from txndb.sql.optimizer.restrictions import Restriction, RestrictionKind
from txndb.sql.optimizer.selectivity import Estimator
from txndb.sql.plan.expr import Col, Expr
from txndb.sql.plan.physical import Bounds, KeyPart, KeyPartKind

SPANS_MAX: Final = 10_000.0
"""The most spans that combining IN lists on several index columns may produce.

A list that would exceed it is applied as a filter instead.
"""
_PREFERENCE: Final = (
    RestrictionKind.EQUAL,
    RestrictionKind.NULL,
    RestrictionKind.LIST,
    RestrictionKind.ARRAY,
)


class IndexMatch(msgspec.Struct, frozen=True):
    """How a scan can use one index: the bounds, the restrictions that they were made from, and the number of spans."""

    index: IndexDesc
    bounds: Bounds
    used: list[Restriction]
    spans: float

    @property
    def is_point(self) -> bool:
        """Whether each span is one key of a unique index."""
        prefix = self.bounds.prefix
        is_whole = self.index.unique and len(prefix) == len(self.index.columns)
        return is_whole and all(part.kind not in (KeyPartKind.NULL, KeyPartKind.SKIP) for part in prefix)

    @property
    def skips(self) -> bool:
        return any(part.kind == KeyPartKind.SKIP for part in self.bounds.prefix)

    def remaining(self, conditions: Sequence[Expr]) -> tuple[Expr, ...]:
        """Return the residual conditions, which the index bounds do not enforce."""
        ensured = {id(restriction.source) for restriction in self.used if restriction.exact}
        return tuple(condition for condition in conditions if id(condition) not in ensured)


def match_index(
    estimator: Estimator,
    index: IndexDesc,
    key: Sequence[Col],
    restrictions: Sequence[Restriction],
    *,
    skip: bool = False,
) -> IndexMatch:
    """Build the scan bounds for an index from the restrictions, using as many of its leading columns as possible.

    `key` has the index's columns. `skip` plans a skip scan, which visits each distinct value of the first column in
    turn.
    """
    prefix = [KeyPart(KeyPartKind.SKIP)] if skip else []
    used = []
    spans = estimator.distinct(key[0], 1.0) if skip else 1.0
    for column in key[len(prefix) :]:
        candidates = [
            restriction
            for restriction in restrictions
            if restriction.column == column and restriction.kind in _PREFERENCE
        ]
        best = min(
            candidates,
            key=lambda restriction: (estimator.count(restriction), _PREFERENCE.index(restriction.kind)),
            default=None,
        )
        if best is None or (spans > 1 and spans * estimator.count(best) > max(spans, SPANS_MAX)):
            break
        assert best.kind != RestrictionKind.LOW and best.kind != RestrictionKind.HIGH
        prefix.append(KeyPart(KeyPartKind(best.kind), best.values))
        used.append(best)
        spans *= estimator.count(best)
    remaining_key = key[len(prefix) :]
    directions = index.descending[len(prefix) :]
    low = _tightest_bound(estimator, restrictions, remaining_key, RestrictionKind.LOW)
    high = _tightest_bound(estimator, restrictions, remaining_key, RestrictionKind.HIGH)
    bounds = Bounds(
        prefix=tuple(prefix),
        low=_bound_values(low, remaining_key, directions),
        low_inclusive=low is None or low.inclusive,
        high=_bound_values(high, remaining_key, directions),
        high_inclusive=high is None or high.inclusive,
    )
    return IndexMatch(index, bounds, used + [end for end in (low, high) if end is not None], spans)


def _tightest_bound(
    estimator: Estimator,
    restrictions: Sequence[Restriction],
    remaining_key: Sequence[Col],
    kind: RestrictionKind,
) -> Restriction | None:
    ends = [
        restriction
        for restriction in restrictions
        if remaining_key and restriction.column == remaining_key[0] and restriction.kind == kind
    ]
    if len(ends) < 2:
        return next(iter(ends), None)
    return min(ends, key=lambda end: (estimator.of_restrictions([end]), -len(end.values)))


def _bound_values(
    end: Restriction | None, remaining_key: Sequence[Col], directions: Sequence[bool]
) -> tuple[Expr, ...]:
    """Return the prefix of a multi-column bound whose columns match the index's and share one sort direction."""
    if end is None:
        return ()
    count = 1
    for bound_column, column, descending in zip(
        end.following, remaining_key[1:], directions[1:], strict=False
    ):
        if bound_column != column or descending != directions[0]:
            break
        count += 1
    return end.values[:count]


def provided_order(key: Order, fixed: Collection[int], wanted: Order, *, unique: bool) -> tuple[Order, bool]:
    """Return the prefix of the wanted sort order that an index scan provides, and whether it must scan backward.

    `key` is the index's order, and `unique` says that no two entries tie in it. `fixed` has the columns that are
    constant in the result, which do not affect the order.
    """
    remaining = [item for item in key if item[0] not in fixed]
    seen = set(fixed)
    reverse = None
    for count, (column, descending) in enumerate(wanted):
        if column in seen:
            continue
        if not remaining and unique:
            break
        if not remaining or remaining[0][0] != column or reverse == (descending == remaining[0][1]):
            return wanted[:count], bool(reverse)
        reverse = descending != remaining[0][1]
        seen.add(column)
        remaining = [item for item in remaining if item[0] != column]
    return wanted, bool(reverse)
