"""Runs a plan for EXPLAIN ANALYZE, on a fresh set of operators that count rows and measure time.

The operators of cached plans are never instrumented, so other executions have no overhead. Each measured operator is an
instance of a subclass of the real operator's class. The builder's type checks therefore still match, and it combines
operators and pushes work down to ranges just as it does without measuring.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from copy import copy
from functools import cache, partial
from typing import Any, Final, TypeVar

from msgspec.structs import asdict, replace

from txndb.sql import functions
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.build import Builder
from txndb.sql.executor.child_scans import COMPILE_ROWS
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.executor.operators.aggregate import FinalAggregate
from txndb.sql.executor.operators.append import Bridged
from txndb.sql.executor.operators.base import Operator, Project, Rows
from txndb.sql.executor.operators.combined_scan import Combination, CombinedScan
from txndb.sql.executor.operators.inverted_scan import InvertedScan
from txndb.sql.executor.operators.locking_scan import LockingScan
from txndb.sql.executor.operators.lookup_join import LookupJoin
from txndb.sql.executor.operators.pairing import Candidates, Marks, Pairing
from txndb.sql.executor.operators.scan import Fetcher
from txndb.sql.explain.children import ChildPlans
from txndb.sql.explain.nodes import Actual, Node, PlanPart
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Aggregate
from txndb.txn.tracing import RANGES_READ

T = TypeVar("T")
OperatorT = TypeVar("OperatorT", bound=Operator)


class Meter:
    """Measures one operator."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        self.actual = Actual()
        self._now_us = now_us

    async def timed(self, work: Awaitable[T], *, is_startup: bool) -> T:
        """Await `work` and add its duration to this meter. Record the ranges that it reads, except in nested measured
        operators.
        """
        outer = RANGES_READ.get()
        began_us = self._now_us()
        RANGES_READ.set(self.actual.ranges)
        try:
            return await work
        finally:
            RANGES_READ.set(outer)
            spent_us = max(0, self._now_us() - began_us)
            self.actual.total_us += spent_us
            self.actual.startup_us += spent_us * is_startup

    async def collect(self, work: Awaitable[Rows]) -> Rows:
        """Measure one execution (a "loop" in EXPLAIN) of an operator that returns all its rows at once."""
        self.actual.loops += 1
        rows = await self.timed(work, is_startup=True)
        self.actual.rows += len(rows)
        return rows

    async def collect_each(self, work: Awaitable[list[Rows]]) -> list[Rows]:
        """Measure the loops of an operator in a subquery that runs for many outer rows at once."""
        results = await self.timed(work, is_startup=True)
        self.actual.loops += len(results)
        self.actual.shared_loops += len(results)
        self.actual.rows += sum(map(len, results))
        return results

    async def batches(self, batches: AsyncIterator[Rows], skipped: int = 0) -> AsyncIterator[Rows]:
        """Measure one execution (a "loop" in EXPLAIN) of an operator that streams batches of rows.

        `skipped` rows, which the operator passed over for an OFFSET, are counted with the first batch.
        """
        self.actual.loops += 1
        is_first = True
        while (batch := await self.timed(anext(batches, None), is_startup=is_first)) is not None:
            self.actual.rows += len(batch) + skipped * is_first
            is_first = False
            yield batch

    def operator(self, operator: OperatorT) -> OperatorT:
        """Return an instrumented copy of an operator. It delegates to an uninstrumented copy, so that calls between
        the operator's own methods are not counted twice.
        """
        kind = type(operator)
        plain = cache(lambda own: kind(**asdict(own)))
        methods: dict[str, Any] = {
            "streams": property(lambda own: kind(**asdict(own)).streams),
            "collect": lambda own, x: self.collect(plain(own).collect(x)),
            "collect_each": lambda own, *runs: self.collect_each(plain(own).collect_each(*runs)),
            "batches": lambda own, x: self.batches(plain(own).batches(x)),
        }
        if kind.after is not Operator.after:
            methods["after"] = lambda own, x, skip: self.batches(plain(own).after(x, skip), skip)
        metaclass: Any = type(kind)
        measured: OperatorT = metaclass(kind.__name__, (kind,), methods)(**asdict(operator))
        return measured

    def statement(self, modification: ModifyTable) -> None:
        """Measure an INSERT, UPDATE, DELETE or MERGE."""
        run = modification.run

        async def measured(x: ExecContext) -> tuple[int, Sequence[Row]]:
            count, rows = await self.timed(run(x), is_startup=True)
            self.actual.loops += 1
            self.actual.rows += len(rows)
            return count, rows

        modification.run = measured  # type: ignore[method-assign]

    def take_time(self, whole: Actual, other_us: int = 0) -> None:
        """Derive the time of a plan node whose work another operator does: that operator's time, `whole`, minus
        `other_us`.
        """
        self.actual.startup_us = self.actual.total_us = max(0, whole.total_us - other_us)


class Instrumentation(Builder):
    """Runs a plan once for EXPLAIN ANALYZE, and records the rows and time of each operator.

    The measurements belong to its own copy of the plan, `self.plan`, so the EXPLAIN tree must be built from that copy.
    """

    def __init__(
        self, catalog: Catalog, plan: ph.Plan, child_plans: ChildPlans, now_us: Callable[[], int]
    ) -> None:
        super().__init__(catalog, len(plan.param_types))
        self._child_plans = child_plans
        ctes: dict[int, ph.Physical] = {}
        changes = tuple((number, _copied(change, ctes)) for number, change in plan.changes)
        self.plan = replace(plan, root=_copied(plan.root, ctes), changes=changes, choices=None)
        self._now_us = now_us
        self._meters: dict[int, tuple[PlanPart, Meter]] = {}
        """Each measured part of the plan with its meter, keyed by the part's `id()`."""
        self._derivations: list[Callable[[], None]] = []
        """Callbacks that run after the statement, to derive the rows and times of scans that have no operator of their
        own.
        """
        self._executable = made = Executable(catalog, self.plan, builder=self)
        if isinstance(made.operator, ModifyTable):
            self._meter(self.plan.root).statement(made.operator)
        for (_, change), (_, modification) in zip(changes, made.changes, strict=True):
            self._meter(change).statement(modification)

    async def run(
        self, x: ExecContext, receive: Callable[[Sequence[Row]], Awaitable[None]] | None = None
    ) -> None:
        """Run the statement, and pass its rows to `receive` or discard them."""
        if self._executable.may_be_long:
            async for batch in self._executable.stream(x, to_the_end=True):
                if receive is not None:
                    await receive(batch)
        else:
            _, rows = await self._executable.run(x)
            if receive is not None:
                await receive(rows)
        for derive in self._derivations:
            derive()
        if isinstance(self.plan.root, ph.ColumnarChoice):
            self._add_columnar_times(self.plan.root.columnar, x.work.columnar_us)

    def _add_columnar_times(self, node: ph.Physical, spent_us: dict[int, int]) -> None:
        """Add the time of each columnar subplan to the operators above it, because it ran before they started."""
        actual = self._meter(node).actual
        extra_us = sum(
            spent_us.get(number, 0) for number in {part.number for part in ph.columnar_parts(node)}
        )
        actual.startup_us, actual.total_us = actual.startup_us + extra_us, actual.total_us + extra_us
        for below in node.inputs():
            self._add_columnar_times(below, spent_us)

    def annotate(self, node: Node) -> None:
        """Add the measurements to a tree."""
        for child in node.children:
            self.annotate(child)
        node.actual = actual = self._meter(node.operator).actual if node.operator else _sum_of_members(node)
        if node.type == "Hash":
            node.actual = replace(actual, startup_us=actual.total_us)
        # Operators with side effects take rows one by one, and may leave part of a batch unfiltered.
        if node.unfiltered is not None and actual.loops and not self.effects.possible:
            removed = self._meter(node.unfiltered).actual.rows - actual.rows
            node.details["Rows Removed by Filter"] = round(removed / actual.loops)
        if node.scan is not None:
            node.details["Ranges Touched"] = len(self._meter(node.scan).actual.ranges)
            if actual.shared_loops:
                node.details["Shared Loops"] = actual.shared_loops

    def _meter(self, part: PlanPart) -> Meter:
        if id(part) not in self._meters:
            self._meters[id(part)] = part, Meter(self._now_us)
        return self._meters[id(part)][1]

    def build(self, node: ph.Physical) -> Operator:
        built = super().build(node)
        scan = built.input if isinstance(built, LockingScan) else built
        if isinstance(node, ph.HashAggregate) and isinstance(built, FinalAggregate):
            built = self._pushed_down_aggregation(node)
        elif isinstance(node, ph.LookupJoin) and isinstance(built, LookupJoin):
            self._measure_lookups(node, built)
        elif isinstance(node, ph.IndexScan) and node.combination and isinstance(scan, CombinedScan):
            self._measure_members(node.combination, scan.combination)
        elif isinstance(node, ph.IndexScan) and isinstance(scan, InvertedScan):
            self._measure_search(node, scan)
        return self._meter(node).operator(built)

    def _child_operators(self, node: ph.AppendRows) -> Callable[[int, ExecContext], Awaitable[Operator]]:
        builder = copy(self)
        builder.effects = copy(self.effects)
        operators: dict[int, Operator] = {}

        def build(table_id: int) -> Operator:
            return Bridged(builder.build(self._child_plans.of(node, table_id)))

        async def operator_of(table_id: int, x: ExecContext) -> Operator:
            if table_id not in operators:
                await x.yield_to_loop(COMPILE_ROWS)
                operators[table_id] = await interruptible(partial(build, table_id))
            return operators[table_id]

        return operator_of

    def _pushed_down_aggregation(self, node: ph.HashAggregate) -> Operator:
        """Build and measure an aggregation that runs at the ranges.

        Its input rows never reach the gateway, so an extra count(*) is added to learn how many rows the scan produced.
        """
        spec = functions.resolve_aggregate("count", [])
        counting = replace(node, aggregates=(*node.aggregates, Aggregate(spec.result, "count", (), spec)))
        scan = self._meter(node.input)
        whole = self._meter(node).actual
        counted = Actual()

        def without_count(rows: Sequence[Row], *_: object) -> Rows:
            counted.rows += sum(row[-1] for row in rows)
            return [row[:-1] for row in rows]

        def derive() -> None:
            if not scan.actual.loops:
                scan.actual = replace(whole, rows=counted.rows)

        self._derivations.append(derive)
        return Project(super().build(counting), without_count)

    def _measure_lookups(self, node: ph.LookupJoin, join: LookupJoin) -> None:
        inner = self._meter(node.inner)
        whole = self._meter(node).actual
        left = self._meter(node.left).actual
        inner.actual.ranges = whole.ranges
        join.pairing = _CountingPairing(**asdict(join.pairing), plain=join.pairing, actual=inner.actual)
        self._derivations.append(lambda: inner.take_time(whole, left.total_us))

    def _measure_members(self, node: ph.IndexCombination, combination: Combination) -> None:
        for at, (member, built) in enumerate(zip(node.members, combination.members, strict=True)):
            if isinstance(built, Combination):
                assert isinstance(member, ph.IndexCombination)
                self._measure_members(member, built)
            else:
                combination.members[at] = self._meter(member).operator(built)

    def _measure_search(self, node: ph.IndexScan, scan: InvertedScan) -> None:
        assert node.search is not None
        search = self._meter(node.search)
        whole = self._meter(node).actual
        fetches = Meter(self._now_us)
        scan.fetcher = _MeasuredFetcher(scan.fetcher, fetches)

        def derive() -> None:
            search.actual = replace(whole, rows=fetches.actual.rows)
            search.take_time(whole, fetches.actual.total_us)
            whole.ranges = fetches.actual.ranges

        self._derivations.append(derive)


class _CountingPairing(Pairing, kw_only=True):
    """Wraps a lookup join's row matching to measure its inner scan: one loop per left row, and the rows
    found for it.
    """

    plain: Pairing
    actual: Actual

    def join(
        self, x: ExecContext, lefts: Rows, candidates: Candidates, marks: Marks | None = None
    ) -> AsyncIterator[Rows]:
        self.actual.loops += len(lefts)
        self.actual.rows += sum(map(len, candidates))
        return self.plain.join(x, lefts, candidates, marks)

    def join_one(
        self, x: ExecContext, left: Row, pieces: AsyncIterator[Sequence[Row]], marks: Marks | None = None
    ) -> AsyncIterator[Rows]:
        async def counted() -> AsyncIterator[Sequence[Row]]:
            async for rows in pieces:
                self.actual.rows += len(rows)
                yield rows

        self.actual.loops += 1
        return self.plain.join_one(x, left, counted(), marks)


class _MeasuredFetcher(Fetcher):
    """Counts the keys that are fetched, and the time that this takes."""

    def __init__(self, plain: Fetcher, meter: Meter) -> None:
        super().__init__(plain.decode_page, plain.keep, plain.lock)
        self._meter = meter

    async def get(self, x: ExecContext, keys: list[bytes]) -> tuple[list[bytes | None], Rows]:
        self._meter.actual.rows += len(keys)
        return await self._meter.timed(super().get(x, keys), is_startup=False)


def _sum_of_members(node: Node) -> Actual:
    """Derive the measurements of an Append, BitmapAnd or BitmapOr node, which has no operator, from its children.

    As in PostgreSQL, BitmapAnd and BitmapOr report 0 rows.
    """
    members = [child.actual for child in node.children if child.actual is not None]
    total_us = sum(member.total_us for member in members)
    if node.type != "Append":
        return Actual(members[0].loops, 0, total_us, total_us)
    return Actual(members[0].loops, sum(member.rows for member in members), members[0].startup_us, total_us)


_PARTS: Final = (
    *(ph.Physical, ph.HashedSubPlan, ph.IndexCombination, ph.IndexRange, ph.InvertedSearch),
    *(ph.InsertPlan, ph.UpdatePlan, ph.DeletePlan),
)


def _copied(part: Any, ctes: dict[int, ph.Physical]) -> Any:
    """Copy a plan, so that a subplan that occurs twice gets two meters. All references to a CTE share one copy."""
    if isinstance(part, ph.SharedRows):
        if part.number not in ctes:
            ctes[part.number] = _copied(part.input, ctes)
        return replace(part, input=ctes[part.number])
    if isinstance(part, _PARTS):
        return replace(part, **{name: _copied(value, ctes) for name, value in asdict(part).items()})
    if isinstance(part, tuple) and part and isinstance(part[0], _PARTS):
        return tuple(map(partial(_copied, ctes=ctes), part))
    return part
