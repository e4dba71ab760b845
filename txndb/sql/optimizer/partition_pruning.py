"""Partition pruning: finds the partitions that can hold rows matching a scan's filters.

Comparisons with constants prune at planning time. Those with parameters, including literals that were turned into
parameters, prune each time the scan runs. Every filter is still applied to the rows, so a condition that is not
understood here just prunes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from txndb.errors import ConcurrentUpdateError
from txndb.errors.retry_causes import RetryCause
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
from txndb.sql.plan.logical import PartitionLevel
from txndb.sql.types.core import INTEGER_OIDS, TEXT_OIDS, SqlType, element_of
from txndb.sql.types.ordering import elements

_LOOKUP_STEPS: Final = 4

Test = Callable[[Sequence[Datum]], set[int]]
"""A function from the evaluated `Pruning.values` to the partitions of one table that may have matching rows."""


class Pruning:
    """The pruning steps of one scan."""

    def __init__(self, table_id: int, levels: Mapping[int, PartitionLevel], filters: Sequence[Expr]) -> None:
        self._root = table_id
        self._levels = levels
        self.values: list[Expr] = []
        """The expressions that partition keys are compared with."""
        self._tests = {
            parent_id: self._conjunction_test(level, filters) for parent_id, level in levels.items()
        }
        self._former_tests = {
            parent_id: self._conjunction_test(replace(level, partition_bounds=level.former_bounds), filters)
            for parent_id, level in levels.items()
            if level.former_bounds is not None
        }

    @property
    def prunes(self) -> bool:
        return any(self._tests.values())

    def refuse_moved(self, values: Sequence[Datum], table_id: int = 0) -> None:
        """Raise 40001 if matching rows may be in a partition that has moved since the snapshot (rule S3)."""
        table_id = table_id or self._root
        if not self._former_tests or table_id not in self._levels:
            return
        level = self._levels[table_id]
        test = self._tests[table_id]
        needed = {*level.table.child_ids, *level.moved_ids} if test is None else test(values)
        former_test = self._former_tests.get(table_id)
        if level.moved_ids & (needed if former_test is None else needed | former_test(values)):
            raise ConcurrentUpdateError(
                f'Table "{level.table.name}" gained or lost a partition after the transaction took its snapshot.'
            ).with_cause(RetryCause.SCHEMA_CHANGE)
        for child_id in filter(needed.__contains__, level.table.child_ids):
            self.refuse_moved(values, child_id)

    def partitions(self, values: Sequence[Datum], table_id: int = 0) -> Sequence[int]:
        """Return the ids of the leaf partitions to read, in order."""
        table_id = table_id or self._root
        if table_id not in self._levels:
            return (table_id,)
        level = self._levels[table_id]
        test = self._tests[table_id]
        remaining: Sequence[int] = level.table.child_ids
        if test is not None:
            remaining = sorted(filter(None, test(values)), key=level.positions.__getitem__)
        if len(self._levels) == 1:
            return remaining
        return [leaf for child in remaining for leaf in self.partitions(values, child)]

    def _add_value(self, value: Expr) -> int:
        self.values.append(value)
        return len(self.values) - 1

    def _conjunction_test(self, level: PartitionLevel, conditions: Sequence[Expr]) -> Test | None:
        if not level.may_prune:
            return None
        if len(level.key) > 1:
            equal = [
                [operand for term in conditions for op, operand in _key_comparisons(part, term) if op == "="]
                for part in level.key
            ]
            if all(equal):
                slots = [self._add_value(candidates[0]) for candidates in equal]
                return lambda values: {level.partition_bounds.find([values[slot] for slot in slots])}
            if level.table.strategy == "hash":
                return None
        tests = [test for condition in conditions if (test := self._condition_test(level, condition))]
        return (lambda values: set.intersection(*[test(values) for test in tests])) if tests else None

    def _condition_test(self, level: PartitionLevel, condition: Expr) -> Test | None:
        key = level.key[0]
        partition_bounds = level.partition_bounds
        match condition:
            case And():
                return self._conjunction_test(level, condition.args)
            case Or():
                return _disjunction_test([self._conjunction_test(level, (arg,)) for arg in condition.args])
            case IsTest(test="NULL", negated=False) if condition.arg == key:
                return lambda _: {partition_bounds.find((None,))}
            case InList() if all(
                _compares_key(key, condition.arg, item, item.type) for item in paced(condition.items)
            ):
                return _disjunction_test(
                    [self._comparison_test(partition_bounds, "=", item) for item in paced(condition.items)]
                )
            case Quantified(name="=", all=False, array=array) if _compares_key(
                key, condition.left, array, element_of(array.type)
            ):
                slot = self._add_value(array)
                return lambda values: _holding_any(partition_bounds, values[slot])
        for operator, value in _key_comparisons(key, condition):
            if operator == "=" or partition_bounds.strategy != "hash":
                return self._comparison_test(partition_bounds, operator, value)
        return None

    def _comparison_test(self, partition_bounds: PartitionBounds, operator: str, value: Expr) -> Test:
        slot = self._add_value(value)
        return lambda values: partition_bounds.may_hold(operator, values[slot])


def partition_order(
    levels: Iterable[PartitionLevel], filters: Sequence[Expr], wanted: Order
) -> tuple[Order, bool]:
    """Return the prefix of an order that results from reading sorted partitions one after the other, and whether they
    must be read from last to first.
    """
    directions: set[bool] = set()
    for level in levels:
        length, descending = _order_of_level(level, conjuncts(*filters), wanted)
        wanted = wanted[:length]
        directions |= descending
    return (wanted, True in directions) if wanted and len(directions) <= 1 else ((), False)


def _order_of_level(
    level: PartitionLevel, conditions: Sequence[Expr], wanted: Order
) -> tuple[int, set[bool]]:
    """Return how many keys of an order one table's partitions keep, and in which directions they must be read."""
    if not level.may_prune:
        return 0, set()
    length = 0
    directions: set[bool] = set()
    is_ranked = level.table.strategy == "range" and not level.partition_bounds.default
    for part, type_ in zip(level.key, level.partition_bounds.types, strict=True):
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


def _disjunction_test(tests: Sequence[Test | None]) -> Test | None:
    return (
        (lambda values: {partition_id for test in paced(tests) if test for partition_id in test(values)})
        if all(tests)
        else None
    )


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
