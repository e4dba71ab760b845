"""The join graph: the relations of a block of joins, the conditions between them, and the valid join orders.

A block is a tree of adjacent joins that are reordered together. A set of relations is a bit mask. Inner joins are
flattened into the graph's relations and conditions. The right side of a LEFT, semi or anti join is one relation, which
can be joined to any set that contains all relations that its conditions read. These identities allow that:

    (A ⋈ B) ⟕ C = (A ⟕ C) ⋈ B        (A ⟕ B) ⟕ C = (A ⟕ C) ⟕ B        if C's conditions do not read B

Any other operator is a relation that is planned by itself. So is each side of a FULL join, and of a join that must keep
the order of its left input.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import prod
from typing import Final

import msgspec

from txndb.sql.optimizer.conditions import (
    Pair,
    as_column,
    equal_sides,
    equality,
    join_pair,
    or_arms,
    with_converted_dates,
)
from txndb.sql.optimizer.context import ALL_ROWS, Chooser, PlanContext
from txndb.sql.optimizer.properties import ids_of, unique_keys
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Expr, Or, columns_of, conjuncts, is_volatile
from txndb.sql.plan.logical import JoinKind
from txndb.sql.plan.physical import Physical
from txndb.sql.types.core import INTEGER_OIDS

SELECTIVITY_MIN: Final = 0.05
"""The minimum selectivity of a join condition other than an equality. The scans have often applied a part of the
condition already.
"""
ROWS_MAX: Final = 1e30


class Relation(msgspec.Struct, eq=False):
    """One input of a block of joins, such as a table or a subquery.

    Unless `kind` is INNER, it is the right side of an outer, semi or anti join, and carries that join's conditions.
    """

    node: lo.Logical
    plan: Physical
    bit: int
    row_bytes: float
    kind: JoinKind = JoinKind.INNER
    required: int = 0
    """For the right side of an outer, semi or anti join: the mask of the relations that must already be on its left."""
    pairs: list[Pair] = []
    others: list[Expr] = []
    """The conditions of this relation's outer, semi or anti join, apart from the equalities, which are in `pairs`."""
    factor: float = 1.0
    """Joining the relation multiplies the number of rows by this, before the graph's conditions apply."""


class Predicate(msgspec.Struct, frozen=True, eq=False):
    """A condition that is checked as soon as the relations of `mask` are joined."""

    expr: Expr
    mask: int
    selectivity: float


class EquivalenceMember(msgspec.Struct, frozen=True, eq=False):
    """A column that the conditions equate with the others of its equivalence class."""

    bit: int
    expr: Expr
    column_id: int
    distinct: float


class Step(msgspec.Struct, frozen=True, eq=False):
    """One join between two sets of relations: its kind, its equalities (`pairs`), other conditions, and
    estimated rows.
    """

    kind: JoinKind
    pairs: list[Pair]
    others: list[Expr]
    after: list[Expr]
    """Conditions on the result of an outer join."""
    rows: float


def bits(mask: int) -> Iterator[int]:
    """Yield each bit that is set."""
    while mask:
        yield (bit := mask & -mask)
        mask ^= bit


class JoinGraph:
    """The relations of a tree of adjacent joins and the conditions between them, with row estimates for each subset."""

    def __init__(self, context: PlanContext, choose: Chooser, join: lo.Join) -> None:
        self._context = context
        self._estimator = context.estimator
        self._choose = choose
        self.relations: dict[int, Relation] = {}
        self._relation_of_column: dict[int, int] = {}
        self._written_conditions: list[tuple[Expr, int]] = []
        self.is_rigid = self._is_rigid(join)
        """Whether the graph is a single join whose inputs may not be reordered, such as a FULL join."""
        self.all = self._add_join(join)
        self.special = sum(bit for bit, relation in self.relations.items() if relation.kind != JoinKind.INNER)
        self.classes: list[list[EquivalenceMember]] = []
        self.predicates = [self._predicate(*written) for written in self._extract_equivalences()]
        self._key_corrections = list(self._composite_keys())
        self._rows = {0: 1.0}
        self._row_bytes: dict[int, float] = {}

    # --- building the graph

    def _is_rigid(self, join: lo.Join) -> bool:
        return join.kind == JoinKind.FULL or join.keeps_order or not self._context.settings.reorders_joins

    def _add(self, node: lo.Logical) -> int:
        """Add an input of an inner join, or the left input of any other kind of join, to the graph. Return its
        relations.
        """
        join = node.input if isinstance(node, lo.Filter) else node
        if self.is_rigid or not isinstance(join, lo.Join) or self._is_rigid(join):
            return self._add_relation(node).bit
        if isinstance(node, lo.Filter) and not all(
            columns_of(term) and not is_volatile(term) for term in node.conditions
        ):
            return self._add_relation(node).bit
        mask = self._add_join(join)
        if isinstance(node, lo.Filter):
            self._written_conditions += [(condition, mask) for condition in conjuncts(*node.conditions)]
        return mask

    def _add_relation(self, node: lo.Logical) -> Relation:
        plan = self._choose(node, ALL_ROWS)
        bit = 1 << len(self.relations)
        read_ids = node.needed if isinstance(node, lo.Scan) and node.needed is not None else ids_of(node)
        self.relations[bit] = Relation(node, plan, bit, self._estimator.width(read_ids), factor=plan.rows)
        self._relation_of_column |= dict.fromkeys(ids_of(node), bit)
        return self.relations[bit]

    def _add_join(self, join: lo.Join) -> int:
        kind = join.kind
        left = join.left
        right = join.right
        if kind == JoinKind.RIGHT:
            kind = JoinKind.LEFT
            left = join.right
            right = join.left
        mask = self._add(left)
        conditions = conjuncts(*join.conditions)
        if kind == JoinKind.INNER:
            mask |= self._add(right)
            self._written_conditions += [(condition, mask) for condition in conditions]
            return mask
        relation = self._add_relation(right)
        ids = ids_of(right)
        relation.kind = kind
        for condition in conditions:
            relation.required |= self._required_relations(condition, mask) & mask
            if (pair := join_pair(condition, ids, volatile=True)) is not None:
                relation.pairs.append(pair)
            else:
                relation.others.append(condition)
        relation.required = relation.required or mask
        relation.factor = self._rows_per_left_row(relation)
        return mask | relation.bit

    def _required_relations(self, condition: Expr, scope: int) -> int:
        """Return the mask of the relations that must be joined before a condition can be checked.

        For a volatile or constant condition that is `scope`, all relations of the join where it was written.
        """
        mask = 0
        for column in columns_of(condition):
            mask |= self._relation_of_column[column]
        return scope if not mask or is_volatile(condition) else mask

    def _predicate(self, condition: Expr, scope: int) -> Predicate:
        mask = self._required_relations(condition, scope)
        sides = equal_sides(condition)
        if mask.bit_count() == 1 and not mask & self.special:
            mask = scope
        if sides and all(map(columns_of, sides)):
            return Predicate(condition, mask, 1.0 / max(map(self.distinct, sides)))
        return Predicate(condition, mask, max(SELECTIVITY_MIN, self._estimator.of([condition])))

    def _extract_equivalences(self) -> list[tuple[Expr, int]]:
        """Form classes from the equalities between columns of inner relations, and return the other conditions."""
        classes: dict[tuple[int, int], list[EquivalenceMember]] = {}
        other_conditions = []
        for condition, scope in self._written_conditions:
            members = [self._member(side) for side in equal_sides(condition) or ()]
            left_class, right_class = (
                classes.setdefault(_equivalence_key(member), [member]) if member else []
                for member in members or (None, None)
            )
            if left_class and left_class is right_class:
                continue  # it follows from the others
            if (
                left_class
                and right_class
                and not {member.bit for member in left_class} & {member.bit for member in right_class}
            ):
                left_class += right_class
                classes |= {_equivalence_key(member): left_class for member in right_class}
            else:
                other_conditions.append((condition, scope))
        self.classes = list(
            {id(members): members for members in classes.values() if len(members) > 1}.values()
        )
        return other_conditions

    def _member(self, side: Expr) -> EquivalenceMember | None:
        column = as_column(side)
        if column is None or self._relation_of_column[column.id] & self.special:
            return None
        return EquivalenceMember(self._relation_of_column[column.id], side, column.id, self.distinct(side))

    # --- estimates

    def distinct(self, expr: Expr) -> float:
        """Estimate the number of distinct values of an expression over the joined relations."""
        plans = [self.relations[self._relation_of_column[column]].plan for column in columns_of(expr)]
        if all(column in plan.fixed for column, plan in zip(columns_of(expr), plans, strict=True)):
            return 1.0
        return self._estimator.distinct(expr, max(plan.rows for plan in plans))

    def _rows_per_left_row(self, relation: Relation) -> float:
        """Estimate how many rows a LEFT, FULL, semi or anti join returns for each left row."""
        rows = relation.plan.rows
        key_count = prod(max(self.distinct(left), self.distinct(right)) for left, right in relation.pairs)
        if len(relation.pairs) > 1:
            key_count = min(
                key_count, max(rows, *(self.distinct(side) for pair in relation.pairs for side in pair))
            )
        matches = rows / key_count * self._estimator.of(relation.others)
        if relation.kind in (JoinKind.LEFT, JoinKind.FULL):
            return max(1.0, matches)
        covered = prod(min(1.0, self.distinct(right) / self.distinct(left)) for left, right in relation.pairs)
        matched = min(covered, matches)
        return matched if relation.kind == JoinKind.SEMI else max(SELECTIVITY_MIN, 1.0 - matched)

    def _composite_keys(self) -> Iterator[tuple[int, float]]:
        """Yield corrections to the row estimates of joins on a multi-column unique key, such as a composite foreign
        key.

        Treating the key's columns as independent would underestimate such a join. Each item is the mask of the two
        relations, and the factor to multiply the estimate by.
        """
        for relation in self.relations.values():
            if not isinstance(scan := relation.node, lo.Scan):
                continue
            classes_by_column = {
                member.column_id: members
                for members in self.classes
                for member in members
                if member.bit == relation.bit
            }
            for key in unique_keys(scan):
                if len(key) > 1 and key <= classes_by_column.keys():
                    shared = set.intersection(
                        *({member.bit for member in classes_by_column[column_id]} for column_id in key)
                    ) - {relation.bit}
                    values = prod(
                        member.distinct
                        for column_id in key
                        for member in classes_by_column[column_id]
                        if member.column_id == column_id
                    )
                    if shared:
                        rows = max(1.0, self._context.statistics(scan.table).rows)
                        yield relation.bit | min(shared), max(1.0, values / rows)
                        break

    def rows(self, mask: int) -> float:
        """Return the estimated rows of a set of relations, which does not depend on their order."""
        return max(1.0, self._unclamped_rows(mask))

    def row_bytes(self, mask: int) -> float:
        """Return the estimated size of a row of a set of relations."""
        if mask not in self._row_bytes:
            self._row_bytes[mask] = sum(self.relations[bit].row_bytes for bit in bits(mask))
        return self._row_bytes[mask]

    def _unclamped_rows(self, mask: int) -> float:
        if mask not in self._rows:
            last = next((bit for bit in bits(mask) if mask ^ bit in self._rows), mask & -mask)
            rest = mask ^ last
            rows = self._unclamped_rows(rest) * self.relations[last].factor
            rows *= prod(
                predicate.selectivity
                for predicate in self.predicates
                if predicate.mask & last and not predicate.mask & ~mask
            )
            rows *= prod(factor for both, factor in self._key_corrections if both & last and not both & ~mask)
            for members in self.classes:
                new = [member.distinct for member in members if member.bit == last]
                if new and (old := [member.distinct for member in members if member.bit & rest]):
                    rows /= max(new[0], min(old))
            self._rows[mask] = min(rows, ROWS_MAX)
        return self._rows[mask]

    # --- joins

    def edges(self) -> list[int]:
        """Return the sets of relations that a condition connects."""
        return [
            *(sum(member.bit for member in members) for members in self.classes),
            *(predicate.mask for predicate in self.predicates),
            *(relation.bit | relation.required for relation in self.relations.values() if relation.required),
        ]

    def is_dependent(self, mask: int) -> bool:
        """Whether the set consists of just the right side of a LEFT, FULL, semi or anti join."""
        return bool(mask & self.special) and mask in self.relations

    def may_join(self, left: int, right: int) -> bool:
        """Whether joining the two sets, in this order, is valid."""
        if self.is_dependent(left):
            return False
        return not (self.is_dependent(right) and self.relations[right].required & ~left)

    def hashable_arms(self, step: Step, right: int) -> list[list[Pair]]:
        """Return the equalities in each arm of an OR by which a join can be hashed, if it has such a condition."""
        choices = [condition for condition in step.others if isinstance(condition, Or)]
        if not choices or step.kind == JoinKind.FULL or any(map(is_volatile, step.others)):
            return []
        right_ids = {column for column, bit in self._relation_of_column.items() if bit & right}
        return next(filter(None, (or_arms(choice, right_ids) for choice in choices)), [])

    def step(self, left: int, right: int) -> Step:
        """Return the join of two sets that `may_join` accepts."""
        both = left | right
        applicable = [
            predicate.expr
            for predicate in self.predicates
            if not predicate.mask & ~both
            and predicate.mask & ~left
            and (predicate.mask & ~right or self.is_dependent(right))
        ]
        if self.is_dependent(right):
            relation = self.relations[right]
            return Step(relation.kind, relation.pairs, relation.others, applicable, self.rows(both))
        pairs = []
        others = []
        for members in self.classes:
            left_member = next((member for member in members if member.bit & left), None)
            if (
                left_member is not None
                and (right_member := next((member for member in members if member.bit & right), None))
                is not None
            ):
                pairs.append((left_member.expr, right_member.expr))
        for condition in applicable:
            ids = {
                column_id
                for column_id in columns_of(condition)
                if self._relation_of_column[column_id] & right
            }
            if pair := join_pair(condition, ids, volatile=True):
                pairs.append(pair)
            else:
                others.append(condition)
        return Step(JoinKind.INNER, pairs, others, [], self.rows(both))

    def with_converted_keys(self, step: Step, right: int) -> Step:
        """Return a step for a hash join, in which equalities between different types of dates are pairs too."""
        for condition in step.others:
            if (converted := with_converted_dates(condition)) is None:
                continue
            ids = {column for column in columns_of(condition) if self._relation_of_column[column] & right}
            if pair := join_pair(converted, ids):
                others = [other for other in step.others if other is not condition]
                step = Step(step.kind, [*step.pairs, pair], others, step.after, step.rows)
        return step

    def equivalent(self, column_id: int, relation: Relation) -> int | None:
        """Return the id of a column of `relation` that the join conditions make equal to the given column, or None."""
        if self._relation_of_column.get(column_id) == relation.bit:
            return column_id
        members = next(
            (
                candidates
                for candidates in self.classes
                if any(member.column_id == column_id for member in candidates)
            ),
            (),
        )
        return next((member.column_id for member in members if member.bit == relation.bit), None)


def equalities(pairs: Sequence[Pair]) -> list[Expr]:
    """Return the condition `a = b` for each pair of join keys."""
    return [equality(a, b) for a, b in pairs]


def _equivalence_key(member: EquivalenceMember) -> tuple[int, int]:
    """Return the column id and the compared type. A column that is compared as two types has a class for each."""
    oid = member.expr.type.oid
    return member.column_id, 0 if oid in INTEGER_OIDS else oid
