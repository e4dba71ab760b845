"""Pairs left rows with their candidate right rows, according to the kind of join. All join methods use this."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from itertools import chain, compress
from operator import add, not_
from typing import Any

from msgspec import Struct

from txndb.primitives.datum import Datum
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Rows
from txndb.sql.plan.logical import JoinKind
from txndb.sql.types import EvalContext

Test = Callable[[Row], Datum]
Candidates = Sequence[Sequence[Row]]
"""For each left row, the right rows whose keys match."""
Marks = set[int]
"""The `id` of each right row that has matched. The caller keeps these rows alive."""


class Pairing(Struct, eq=False):
    """Builds a join's output rows from left rows and their candidate right rows, according to the kind of join.

    `condition` takes the statement's parameters, and returns a function that tests the join condition on a combined
    row.
    """

    kind: JoinKind
    left_width: int
    right_width: int
    condition: Callable[[Sequence[Datum], EvalContext], Test] | None

    @property
    def keeps_unmatched_left(self) -> bool:
        return self.kind in (JoinKind.LEFT, JoinKind.FULL, JoinKind.ANTI)

    @property
    def keeps_unmatched_right(self) -> bool:
        return self.kind in (JoinKind.RIGHT, JoinKind.FULL, JoinKind.RIGHT_ANTI)

    @property
    def filters_left(self) -> bool:
        """Whether the first match settles if a left row is emitted, as in a semi-join or an anti-join."""
        return self.kind in (JoinKind.SEMI, JoinKind.ANTI)

    def new_marks(self) -> Marks | None:
        """Return a set for the matched right rows, if this kind of join needs one."""
        return set() if self.kind.startswith(("RIGHT", "FULL")) else None

    async def join(
        self, x: ExecContext, lefts: Rows, candidates: Candidates, marks: Marks | None = None
    ) -> AsyncIterator[Rows]:
        """Join each left row with its candidates, and yield the output in the order of the left rows.

        The work is split so that the event loop can run after about every PAUSE_ROWS pairs.
        """
        is_linear = self.condition is None and self.kind.is_semi_or_anti
        pairs = 0 if is_linear else sum(map(len, candidates))
        if pairs <= 2 * PAUSE_ROWS:
            if rows := self._joined(x, lefts, candidates, marks):
                yield rows
            await x.yield_to_loop(len(lefts) + pairs)
        elif len(lefts) == 1:
            async for rows in self.join_one(x, lefts[0], _pieces(candidates[0]), marks):
                yield rows
        else:
            step = max(1, len(lefts) * PAUSE_ROWS // pairs)
            for at in range(0, len(lefts), step):
                async for rows in self.join(x, lefts[at : at + step], candidates[at : at + step], marks):
                    yield rows

    async def join_one(
        self, x: ExecContext, left: Row, pieces: AsyncIterator[Sequence[Row]], marks: Marks | None = None
    ) -> AsyncIterator[Rows]:
        """Yield the output for one left row whose candidates arrive in pieces."""
        found = False
        async for others in pieces:
            await x.yield_to_loop(len(others) + 1)
            if self.filters_left:
                if found := self.has_match(x, left, others):
                    break
            elif rows := self._matches(x, left, others, marks):
                found = True
                yield rows
        if found and self.kind == JoinKind.SEMI:
            yield [left]
        elif not found and self.keeps_unmatched_left:
            yield [left if self.kind == JoinKind.ANTI else left + (None,) * self.right_width]

    def has_match(self, x: ExecContext, left: Row, others: Sequence[Row]) -> bool:
        """Whether any of the candidates passes the condition."""
        if self.condition is None or not others:
            return bool(others)
        return any(map(self.condition(x.params, x.env), map(left.__add__, others)))

    def rest(self, rights: Rows, marks: Marks) -> Rows:
        """Return the output that remains after all left rows were joined: the matched right rows for a right
        semi-join, and otherwise the unmatched ones, which an outer join pads with NULLs.
        """
        matched = map(marks.__contains__, map(id, rights))
        rows = list(compress(rights, matched if self.kind == JoinKind.RIGHT_SEMI else map(not_, matched)))
        return rows if self.kind.is_semi_or_anti else list(map(((None,) * self.left_width).__add__, rows))

    def _matches(self, x: ExecContext, left: Row, others: Sequence[Row], marks: Marks | None) -> Rows:
        """Return the joined rows of one left row, without padding."""
        inner = self if self.kind.startswith("RIGHT") else Pairing(JoinKind.INNER, 0, 0, self.condition)
        return inner._joined(x, [left], [others], marks)

    def _joined(self, x: ExecContext, lefts: Rows, candidates: Candidates, marks: Marks | None) -> Rows:
        test = self.condition(x.params, x.env) if self.condition is not None and any(candidates) else None
        if self.filters_left:
            found: Sequence[Any] = candidates
            if test is not None:
                pairs = zip(lefts, candidates, strict=True)
                found = [others and any(map(test, map(left.__add__, others))) for left, others in pairs]
            return list(compress(lefts, found if self.kind == JoinKind.SEMI else map(not_, found)))
        if marks is not None and self.kind.is_semi_or_anti:
            _mark(lefts, candidates, test, marks)
            return []
        padding = ((None,) * self.right_width,) if self.keeps_unmatched_left else ()
        if test is not None and (padding or marks is not None):
            return _outer(lefts, candidates, test, padding, marks)
        if marks is not None:
            marks.update(map(id, chain.from_iterable(candidates)))
        rows = _product(lefts, [others or padding for others in candidates] if padding else candidates)
        return rows if test is None else list(filter(test, rows))


def _product(lefts: Rows, candidates: Candidates) -> Rows:
    matched = list(compress(lefts, candidates))
    others = list(chain.from_iterable(candidates))
    if len(matched) == len(others):  # each has one candidate
        return list(map(add, matched, others))
    return [
        left + other for left, some in zip(matched, filter(None, candidates), strict=True) for other in some
    ]


def _outer(
    lefts: Rows, candidates: Candidates, test: Test, padding: Sequence[Row], marks: Marks | None
) -> Rows:
    rows: Rows = []
    for left, others in zip(lefts, candidates, strict=True):
        before = len(rows)
        for other in others:
            if test(joined := left + other):
                rows.append(joined)
                if marks is not None:
                    marks.add(id(other))
        if padding and len(rows) == before:
            rows.append(left + padding[0])
    return rows


def _mark(lefts: Rows, candidates: Candidates, test: Test | None, marks: Marks) -> None:
    if test is None and sum(map(len, candidates)) <= 2 * len(lefts):
        marks.update(map(id, chain.from_iterable(candidates)))
        return
    for left, others in compress(zip(lefts, candidates, strict=True), candidates):
        if test is not None:
            marks.update([id(other) for other in others if id(other) not in marks and test(left + other)])
        elif id(others[0]) not in marks:  # the rows of a key are marked together
            marks.update(map(id, others))


async def _pieces(rows: Sequence[Row]) -> AsyncIterator[Sequence[Row]]:
    for at in range(0, len(rows), PAUSE_ROWS):
        yield rows[at : at + PAUSE_ROWS]
