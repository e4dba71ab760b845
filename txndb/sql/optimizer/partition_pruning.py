"""Partition pruning: finds the partitions that can hold rows matching a scan's filters.

Comparisons with constants prune at planning time. Those with parameters, including literals that were turned into
parameters, prune each time the scan runs. Every filter is still applied to the rows, so a condition that is not
understood here just prunes nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from txndb.exceptions import ConcurrentUpdateError
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.datum import Datum
from txndb.sql.catalog.partition_bounds import PartitionBounds
from txndb.sql.large_values import paced, pause
from txndb.sql.optimizer.conditions import COMMUTED, strip_widening
from txndb.sql.optimizer.context import Order
from txndb.sql.plan.expr import (
    And,
    Call,
    Col,
    Expr,
    InList,
    IsTest,
    Or,
    Quantified,
    columns_of,
    conjuncts,
    is_volatile,
)
from txndb.sql.plan.logical import PartitionKey, PartitionLevels
from txndb.sql.types.core import INTEGER_OIDS, TEXT_OIDS, SqlType, element_of
from txndb.sql.types.ordering import elements

_LOOKUP_STEPS: Final = 4

Test = Callable[[PartitionBounds, Sequence[Datum]], set[int]]
"""A function from one table's bounds and the evaluated `Pruning.values` to its partitions that may have matches."""


class Pruning:
    """The pruning steps of one scan."""

    def __init__(self, levels: PartitionLevels, filters: Sequence[Expr]) -> None:
        self._tables = levels.hierarchy
        self._moved = levels.moved
        self.values: list[Expr] = []
        """The expressions that partition keys are compared with."""
        self._tests = {shape: self._conjunction_test(key, filters) for shape, key in levels.keys.items()}

    @property
    def prunes(self) -> bool:
        return any(self._tests.values())

    def refuse_moved(self, values: Sequence[Datum], table_id: int = 0) -> None:
        """Raise 40001 if matching rows may be in a partition that has moved since the snapshot (rule S3)."""
        tables = self._tables
        table_id = table_id or tables.root.id
        if not self._moved or table_id not in tables.bounds:
            return
        test = self._tests[tables.shapes[table_id]]
        needed = self._children(table_id, values)
        moved = self._moved.get(table_id)
        if moved is not None and (
            test is None or moved.table_ids & {*needed, *test(moved.former_bounds, values)}
        ):
            name = tables.tables[table_id].name
            raise ConcurrentUpdateError(
                f'Table "{name}" gained or lost a partition after the transaction took its snapshot.'
            ).with_cause(RetryCause.SCHEMA_CHANGE)
        for child_id in needed:
            self.refuse_moved(values, child_id)

    def partitions(self, values: Sequence[Datum], table_id: int = 0) -> Sequence[int]:
        """Return the ids of the leaf partitions to read, in order."""
        tables = self._tables
        table_id = table_id or tables.root.id
        if table_id not in tables.bounds:
            return (table_id,)
        remaining = self._children(table_id, values)
        if len(tables.bounds) == 1:
            return remaining
        return [leaf for child in remaining for leaf in self.partitions(values, child)]

    def divide(self, values: Sequence[Datum], batch: Expr) -> dict[int, list[Datum]]:
        """Return for each partition the elements of `batch`, an array among the values, that its rows can match."""
        parts = defaultdict(list)
        narrowed = list(values)
        positions = [at for at, value in enumerate(self.values) if value == batch]
        for element in values[positions[0]]:
            pause(_LOOKUP_STEPS)
            for position in positions:
                narrowed[position] = [element]
            for table_id in self.partitions(narrowed):
                parts[table_id].append(element)
        return parts

    def _children(self, table_id: int, values: Sequence[Datum]) -> Sequence[int]:
        """Return the ids of the partitions of one table that may have matching rows, in order."""
        tables = self._tables
        test = self._tests[tables.shapes[table_id]]
        if test is None:
            return tables.tables[table_id].child_ids
        return sorted(filter(None, test(tables.bounds[table_id], values)), key=tables.positions.__getitem__)

    def _add_value(self, value: Expr) -> int:
        self.values.append(value)
        return len(self.values) - 1

    def _conjunction_test(self, key: PartitionKey, conditions: Sequence[Expr]) -> Test | None:
        if not key.may_prune:
            return None
        if len(key.exprs) > 1:
            equal = [
                [operand for term in conditions for op, operand in _key_comparisons(part, term) if op == "="]
                for part in key.exprs
            ]
            if all(equal):
                slots = [self._add_value(candidates[0]) for candidates in equal]
                return lambda bounds, values: {bounds.find([values[slot] for slot in slots])}
            if key.strategy == "hash":
                return None
        tests = [test for condition in conditions if (test := self._condition_test(key, condition))]
        return _intersection_test(tests) if tests else None

    def _condition_test(self, key: PartitionKey, condition: Expr) -> Test | None:
        first = key.exprs[0]
        match condition:
            case And():
                return self._conjunction_test(key, condition.args)
            case Or():
                return _disjunction_test([self._conjunction_test(key, (arg,)) for arg in condition.args])
            case IsTest(test="NULL", negated=False) if condition.arg == first:
                return lambda bounds, _: {bounds.find((None,))}
            case InList() if all(
                _compares_key(first, condition.arg, item, item.type) for item in paced(condition.items)
            ):
                return _disjunction_test(
                    [self._comparison_test("=", item) for item in paced(condition.items)]
                )
            case Quantified(name="=", all=False, array=array) if _compares_key(
                first, condition.left, array, element_of(array.type)
            ):
                slot = self._add_value(array)
                return lambda bounds, values: _holding_any(bounds, values[slot])
        for operator, value in _key_comparisons(first, condition):
            if operator == "=" or key.strategy != "hash":
                return self._comparison_test(operator, value)
        return None

    def _comparison_test(self, operator: str, value: Expr) -> Test:
        slot = self._add_value(value)
        return lambda bounds, values: bounds.may_hold(operator, values[slot])


def partition_order(levels: PartitionLevels, filters: Sequence[Expr], wanted: Order) -> tuple[Order, bool]:
    """Return the prefix of an order that results from reading sorted partitions one after the other, and whether they
    must be read from last to first.
    """
    directions: set[bool] = set()
    tables = levels.hierarchy
    for shape, table in tables.level_examples.items():
        length, descending = _order_of_level(
            levels.keys[shape], tables.bounds[table.id], conjuncts(*filters), wanted
        )
        wanted = wanted[:length]
        directions |= descending
    return (wanted, True in directions) if wanted and len(directions) <= 1 else ((), False)


def _order_of_level(
    key: PartitionKey, bounds: PartitionBounds, conditions: Sequence[Expr], wanted: Order
) -> tuple[int, set[bool]]:
    """Return how many keys of an order one table's partitions keep, and in which directions they must be read."""
    if not key.may_prune:
        return 0, set()
    length = 0
    directions: set[bool] = set()
    is_ranked = key.strategy == "range" and not bounds.default
    for part, type_ in zip(key.exprs, bounds.types, strict=True):
        if not isinstance(part, Col) or part.type.ordering != type_.ordering:
            return length, directions
        is_next = length < len(wanted) and wanted[length][0] == part.id
        if any(operator == "=" for term in conditions for operator, _ in _key_comparisons(part, term)):
            length += is_next
        elif is_next and is_ranked and directions <= {wanted[length][1]}:
            directions.add(wanted[length][1])
            length += 1
        else:
            return length, directions
    # Rows with the same partition key are in one partition, which sorts them by the remaining keys.
    return len(wanted), directions


def _holding_any(partition_bounds: PartitionBounds, array: Datum) -> set[int]:
    """Return the ids of the partitions that may hold an element of the array."""
    partition_ids: set[int] = set()
    for operand in elements(array or []):
        pause(_LOOKUP_STEPS)
        partition_ids |= partition_bounds.may_hold("=", operand)
    return partition_ids


def _intersection_test(tests: Sequence[Test]) -> Test:
    return lambda bounds, values: set.intersection(*[test(bounds, values) for test in tests])


def _disjunction_test(tests: Sequence[Test | None]) -> Test | None:
    if not all(tests):
        return None
    return lambda bounds, values: {index for test in paced(tests) if test for index in test(bounds, values)}


def _key_comparisons(key: Expr, condition: Expr) -> Iterator[tuple[str, Expr]]:
    """Yield (operator, value) if the condition can be read as `key operator value`."""
    if isinstance(condition, Call) and condition.operator and condition.name in COMMUTED:
        left, right = condition.args
        if _compares_key(key, left, right, right.type):
            yield condition.name, right
        elif _compares_key(key, right, left, left.type):
            yield COMMUTED[condition.name], left


def _compares_key(key: Expr, side: Expr, value: Expr, type_: SqlType | None) -> bool:
    """Whether `side` is the partition key, and `value` is known before the scan and sorts as the key does."""
    if type_ is None or key not in (side, strip_widening(side)) or columns_of(value) or is_volatile(value):
        return False
    if not key.type.ordering == side.type.ordering == type_.ordering:
        return False
    oids = {key.type.oid, side.type.oid, type_.oid}
    return len(oids) == 1 or oids <= INTEGER_OIDS or oids <= TEXT_OIDS
