"""Decides where the rows of a distributed query must move, and cuts its SQL into stages there (rules U2 to U4).

An *exchange* ends a stage. A *shuffle* divides its rows by the hash of some keys. Otherwise the next stage reads all of
them, which is a *broadcast* if that stage has several tasks, and a *gather* if it has one.

Invariant: every table and every shuffled input in the SQL of a stage is divided among its tasks, and a task that gets
no rows of them makes no rows either, apart from partial aggregates. So the tasks may share the work in any way.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from txndb.sql.catalog.columnar import CopiedTable, Spread, Stage, StageInput
from txndb.sql.columnar.relations import Division, Key, Relation, SelectList, SqlWriter
from txndb.sql.plan.logical import JoinKind

GATHERED_BYTES_MAX: Final = 512 * 1024
"""Rows of at most this estimated size are brought to one task, because a further stage would cost more."""
ROW_BYTES: Final = 8.0
"""What moving a row costs besides its values, and the assumed size of a computed value."""
SHUFFLE_COST: Final = 1.5
"""The cost of shuffling a byte, relative to that of broadcasting it to one task."""
REDUCING_RATIO: Final = 20
"""A join's right input is filtered by the keys of the left one before its shuffle if it has this many times the rows.
"""
REDUCED_SHARE: Final = 0.2
_INPUT: Final = re.compile(r"\binput_\d+\b")
_PLACEHOLDER: Final = re.compile(r"<t\d+_\d+>")

KeyPairs = Callable[[Relation, Relation], list[tuple[Key, Key]]]
"""Returns the left and right operands of the equalities between two relations."""
Inputs = tuple[Relation, Relation]


class Exchanges:
    """Collects the stages of one query. Without a `Spread`, no relation is divided, and there is only one stage."""

    def __init__(self, writer: SqlWriter, spread: Spread | None, widths: Mapping[int, float]) -> None:
        self.stages: list[Stage] = []
        self._writer = writer
        self._spread = spread or Spread(1)
        self.task_count = self._spread.partitions
        self._widths = widths
        self._tables: dict[str, tuple[CopiedTable, str]] = {}
        self._inputs: dict[str, StageInput] = {}

    def add_table(self, table: CopiedTable, name: str) -> None:
        self._tables[table.placeholder] = table, name

    def add_stage(self, text: str, *, is_shuffled: bool = False) -> int:
        """Add a stage, which reads the tables and inputs that its SQL names, and return its number."""
        tables = [self._tables[name] for name in dict.fromkeys(_PLACEHOLDER.findall(text))]
        self.stages.append(
            Stage(
                self._writer.statement(text),
                tuple(table for table, _ in tables),
                tuple(name for _, name in tables),
                tuple(self._inputs[name] for name in dict.fromkeys(_INPUT.findall(text))),
                is_shuffled,
            )
        )
        return len(self.stages) - 1

    def _input_name(self, stage: int, *, is_whole: bool) -> str:
        name = f"input_{len(self._inputs)}"
        self._inputs[name] = StageInput(name, stage, is_whole)
        return name

    # --- the exchanges

    def store(self, text: str) -> str:
        """End a stage with this query, and return the name under which later stages read all of its rows."""
        return self._input_name(self.add_stage(text), is_whole=True)

    def shuffle(self, from_where: str, select: str, keys: Sequence[Key]) -> str:
        """End a stage, and return the name under which each task of a later stage reads its hash partitions."""
        hashed = ", ".join(map(_hashed_sql, keys))
        # DuckDB's own hash tables use the lowest and the highest bits, which must still vary within a partition.
        partition = f"CAST((hash({hashed}) >> 24) % {self.task_count} AS UTINYINT)"
        text = f"SELECT {select}, {partition} AS {self._writer.name()} FROM {from_where}"
        return self._input_name(self.add_stage(text, is_shuffled=True), is_whole=False)

    def stored(self, rows: Relation, tail: str = "") -> Relation:
        """Return a relation that any task can read in full, and that has the same rows in all of them.

        `tail` ends the SELECT of each task that produces the rows.
        """
        texts = (*rows.conditions, *(value.sql for value in rows.values.values()))
        if rows.division is None and rows.source in self._inputs and not any(map(_INPUT.search, texts)):
            return rows  # Without subqueries, its conditions and values give the same results in every task.
        select = SelectList(lambda _: self._writer.name())
        above = select.exported(rows)
        source = self.store(f"SELECT {select} FROM {rows.from_where}{tail}")
        return above._replace(source=source, division=None)

    def gathered(self, rows: Relation, tail: str = "") -> Relation:
        """Bring all rows to one task."""
        return rows if rows.division is None else self.stored(rows, tail)

    def shuffled(self, rows: Relation, keys: Sequence[Key]) -> Relation:
        """Divide the rows by the hash of some keys."""
        select = SelectList(lambda _: self._writer.name())
        above = select.exported(rows._replace(division=Division(tuple(frozenset([key]) for key in keys))))
        return above._replace(source=self.shuffle(rows.from_where, str(select), keys))

    # --- the choice of an exchange

    def _bytes(self, rows: Relation) -> float:
        return rows.estimated_rows * (
            ROW_BYTES + sum(self._widths.get(column, ROW_BYTES) for column in rows.values)
        )

    def is_small(self, rows: Relation) -> bool:
        """Whether rows should be gathered rather than shuffled."""
        if self._spread.forced:
            return self._spread.forced == "broadcast"
        return self._bytes(rows) <= GATHERED_BYTES_MAX

    def together_by(self, rows: Relation, keys: Sequence[Key]) -> Relation:
        """Bring the rows that agree on all keys to the same task."""
        if rows.is_together_by(keys):
            return rows
        return self.gathered(rows) if not keys or self.is_small(rows) else self.shuffled(rows, keys)

    def for_join(self, kind: JoinKind, left: Relation, right: Relation, pairs_of: KeyPairs) -> Inputs:
        """Move the inputs of a join so that each pair of matching rows meets in exactly one task.

        A right join must have been turned into a left join. Afterwards an input without a division is either broadcast
        to the other, or both are in one task.
        """
        if left.division is None and right.division is None:
            return left, right
        pairs = pairs_of(left, right)
        if _are_aligned(left.division, right.division, pairs):
            return left, right
        tasks = self.task_count
        left_bytes = self._bytes(left)
        right_bytes = self._bytes(right)
        choices: list[tuple[str, float, Callable[[], Inputs]]] = []
        if left.division is not None and kind != JoinKind.FULL:
            choices.append(("broadcast", right_bytes * tasks, lambda: (left, self.stored(right))))
        if right.division is not None and kind == JoinKind.INNER:
            choices.append(("broadcast", left_bytes * tasks, lambda: (self.stored(left), right)))
        if left.division is None:
            choices.append(("gather", right_bytes * tasks, lambda: (left, self.gathered(right))))
        if right.division is None:
            choices.append(("gather", left_bytes * tasks, lambda: (self.gathered(left), right)))
        if pairs:
            choices += self._shuffles(kind, left, right, pairs, pairs_of)
        if forced := [choice for choice in choices if choice[0] == self._spread.forced]:
            choices = forced
        elif not choices or left_bytes + right_bytes <= GATHERED_BYTES_MAX:
            return self.gathered(left), self.gathered(right)
        return min(choices, key=lambda choice: choice[1])[2]()

    def _shuffles(
        self,
        kind: JoinKind,
        left: Relation,
        right: Relation,
        pairs: list[tuple[Key, Key]],
        pairs_of: KeyPairs,
    ) -> list[tuple[str, float, Callable[[], Inputs]]]:
        """List the ways to shuffle a join's inputs, with their costs. One that is divided by the keys may stay."""
        left_cost = SHUFFLE_COST * self._bytes(left)
        right_cost = SHUFFLE_COST * self._bytes(right)
        left_keys = [key for key, _ in pairs]
        right_keys = [key for _, key in pairs]
        choices: list[tuple[str, float, Callable[[], Inputs]]] = [
            (
                "shuffle",
                left_cost + right_cost,
                lambda: (self.shuffled(left, left_keys), self.shuffled(right, right_keys)),
            )
        ]
        if for_right := _matching_keys(left.division, pairs):
            choices.append(("shuffle", right_cost, lambda: (left, self.shuffled(right, for_right))))
        if for_left := _matching_keys(right.division, list(zip(right_keys, left_keys, strict=True))):
            choices.append(("shuffle", left_cost, lambda: (self.shuffled(left, for_left), right)))
        may_drop_right_rows = kind in (JoinKind.LEFT, JoinKind.SEMI, JoinKind.ANTI)
        if may_drop_right_rows and right.estimated_rows > REDUCING_RATIO * left.estimated_rows:
            cost = self._bytes(left) * self.task_count + REDUCED_SHARE * right_cost
            choices.append(
                ("shuffle", cost, lambda: self._reduced(self.shuffled(left, left_keys), right, pairs_of))
            )
        return choices

    def _reduced(self, left: Relation, right: Relation, pairs_of: KeyPairs) -> Inputs:
        """Shuffle only those right rows that match a key of the left input, which has just been shuffled."""
        pairs = pairs_of(left, right)
        select = self._writer.select_list()
        matches = " AND ".join(f"{select.define(mine.sql)} = {theirs.sql}" for mine, theirs in pairs)
        all_left = self._input_name(self._inputs[left.source].stage, is_whole=True)
        source = f"({right.source} SEMI JOIN (SELECT {select} FROM {all_left}) ON {matches})"
        return left, self.shuffled(right._replace(source=source), [key for _, key in pairs])


def _hashed_sql(key: Key) -> str:
    """Cast a key, because DuckDB hashes equal numbers differently in different types (rule U4)."""
    return f"CAST({key.sql} AS {key.type})"


def _matching_keys(division: Division | None, pairs: list[tuple[Key, Key]]) -> list[Key]:
    """If the pairs' first side is hashed by some of their keys, return the keys that divide the other side alike."""
    if division is None or division.group_id:
        return []
    partners = [[theirs for mine, theirs in pairs if mine in equal] for equal in division.keys]
    return [keys[0] for keys in partners] if all(partners) else []


def _are_aligned(left: Division | None, right: Division | None, pairs: list[tuple[Key, Key]]) -> bool:
    """Whether rows that agree on the pairs are in the same task already."""
    if left is None or right is None or not left.keys:
        return False
    if left.group_id != right.group_id or len(left.keys) != len(right.keys):
        return False
    return all(
        any(mine in left_equal and theirs in right_equal for mine, theirs in pairs)
        for left_equal, right_equal in zip(left.keys, right.keys, strict=True)
    )


def joined_division(kind: JoinKind, left: Division | None, right: Division | None) -> Division | None:
    """Return the division of a join's rows, given those that `for_join` has left its inputs with (rule U3)."""
    if left is None or right is None:
        return right if left is None else left
    if kind == JoinKind.FULL:
        return Division()
    if kind != JoinKind.INNER:
        return left
    return left._replace(
        keys=tuple(mine | theirs for mine, theirs in zip(left.keys, right.keys, strict=True))
    )
