"""Logical plans: trees of relational operators, whose columns are identified by id.

Every operator lists its output columns in order. A column keeps its id from the operator that creates it up to the
root.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.kinds import Kind
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.hierarchy import Hierarchy, Shape
from txndb.sql.catalog.partition_bounds import PartitionBounds
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.parse.lists import RowList
from txndb.sql.plan.expr import OUTER_PARAM, Aggregate, Call, Col, Expr, Param, WindowCall, is_volatile, walk
from txndb.txn.api import Lock


class JoinKind(Kind):
    """The type of a join. Only a physical hash join can be RIGHT_SEMI or RIGHT_ANTI."""

    INNER = "INNER"
    LEFT = "LEFT"
    RIGHT = "RIGHT"
    FULL = "FULL"
    SEMI = "SEMI"
    ANTI = "ANTI"
    RIGHT_SEMI = "RIGHT SEMI"
    RIGHT_ANTI = "RIGHT ANTI"

    @property
    def is_semi_or_anti(self) -> bool:
        """Whether the join only filters the rows of one input."""
        return self.endswith(("SEMI", "ANTI"))


class StatementKind(Kind):
    """The statements that have a plan. Each value is the first word of the command tag."""

    SELECT = "SELECT"
    INSERT = "INSERT"
    UPDATE = "UPDATE"
    DELETE = "DELETE"
    MERGE = "MERGE"
    CALL = "CALL"


SetOperator = Literal["UNION", "INTERSECT", "EXCEPT"]


class Logical(msgspec.Struct, frozen=True, eq=False):
    """Base of logical operators."""

    columns: tuple[Col, ...]

    def inputs(self) -> tuple[Logical, ...]:
        """The operators below."""
        return ()

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        """The same operator over other inputs (with the same columns)."""
        return self


class _Unary(Logical, frozen=True, eq=False):
    """An operator with one input and columns of its own."""

    input: Logical

    def inputs(self) -> tuple[Logical, ...]:
        return (self.input,)

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        return msgspec.structs.replace(self, input=inputs[0])


class _Passing(_Unary, frozen=True, eq=False):
    """An operator with one input, whose columns it outputs unchanged, such as a filter or a sort."""

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        return msgspec.structs.replace(self, columns=inputs[0].columns, input=inputs[0])


class FromItem(NamedTuple):
    """The alias and column names of a FROM item, kept for EXPLAIN. `name` is the CTE or relation that it reads."""

    alias: str
    columns: list[Col]
    names: list[str]
    name: str


class PartitionKey(msgspec.Struct, frozen=True, eq=False):
    """The partition key of the partitioned tables of one shape, bound over a scan's columns."""

    exprs: tuple[Expr, ...]
    strategy: str
    may_prune: bool
    """False if the key depends on the session, so that another session's rows may be in any partition."""


class MovedPartitions(msgspec.Struct, frozen=True, eq=False):
    """The partitions that have joined or left a table since the snapshot. A scan that needs one fails (rule S3)."""

    table_ids: frozenset[int]
    former_bounds: PartitionBounds


class PartitionLevels(msgspec.Struct, frozen=True, eq=False):
    """The partitioned tables of a hierarchy, with their keys."""

    hierarchy: Hierarchy
    keys: dict[Shape, PartitionKey]
    moved: dict[int, MovedPartitions]
    """The changes since the snapshot, by the id of the partitioned table."""


ROWS_MAX: Final = 2**63 - 1
AT_FETCH: Final = "AT FETCH"
"""The wait policy of a scan whose cursor waits for each row's lock when it fetches the row."""


class Scan(Logical, frozen=True, eq=False):
    """Rows of a table: `columns[i]` is the table's i-th live column. `filters` are over its columns only."""

    table: TableDesc
    alias: str
    filters: tuple[Expr, ...] = ()
    needed: frozenset[int] | None = None
    """The ids of the columns that the operators above read, or None for all."""
    lock: Lock = Lock.NONE
    """The lock to take on each row that the scan returns, as for FOR UPDATE, in addition to any ordinary read locks."""
    wait_policy: str = ""
    """BLOCK, NOWAIT, SKIP LOCKED or `AT_FETCH` if a locking clause names the table.

    With SKIP LOCKED the scan locks nothing. With NOWAIT or `AT_FETCH`, it does so only at SERIALIZABLE.
    """
    expressions: tuple[tuple[Col, Expr], ...] = ()
    """The hidden columns that store index expressions or partial-index predicates, each with its expression."""
    child_scans: ChildScans | None = None
    """For a scan that includes partitions or inheritance children, the scans of the tables that store rows."""
    levels: PartitionLevels | None = None
    """For a scan of a partitioned table with its partitions, what decides where rows are."""

    @property
    def has_moved_partitions(self) -> bool:
        """Whether each execution must check that it needs no partition that has moved since its snapshot."""
        return self.levels is not None and bool(self.levels.moved)


class ChildScans(msgspec.Struct, frozen=True, eq=False):
    """The scans of the tables that store the rows of a hierarchy. Only one is bound for each shape.

    A child's column has the same id as the column of the same name in the scan of the hierarchy.
    """

    hierarchy: Hierarchy
    table_ids: tuple[int, ...]
    by_shape: dict[Shape, Scan]
    exceptions: dict[int, Scan]
    """The scans of the tables that have facts which are newer than the snapshot (rule S3), by table id."""

    def table(self, table_id: int) -> TableDesc:
        """Return the descriptor that one table's scan relies on."""
        exception = self.exceptions.get(table_id)
        return self.hierarchy.stored[table_id] if exception is None else exception.table

    def of(self, table_id: int) -> Scan:
        """Return the scan of one table."""
        if table_id in self.exceptions:
            return self.exceptions[table_id]
        table = self.hierarchy.stored[table_id]
        example = self.by_shape[self.hierarchy.shapes[table_id]]
        return msgspec.structs.replace(example, table=table, alias=table.name)

    @property
    def examples(self) -> list[Scan]:
        """Scans among which every table has one with the same columns and indexes."""
        return [*self.by_shape.values(), *self.exceptions.values()]


class VirtualScan(Logical, frozen=True, eq=False):
    """Rows of a virtual table."""

    table: VirtualTable
    alias: str
    needed: frozenset[int] | None = None
    """The ids of the columns that the plan reads, or None for all."""


class FunctionScan(Logical, frozen=True, eq=False):
    """Rows made by a set-returning function in FROM.

    `lockstep` lists several functions as (name, number of arguments, number of columns). They advance together, and the
    shorter results are padded with NULL. `args` then holds the arguments of all of them.
    """

    name: str
    args: tuple[Expr, ...]
    ordinality: bool = False
    lockstep: tuple[tuple[str, int, int], ...] = ()

    @property
    def scalar(self) -> Expr | None:
        """The only value of the only row, if the function does not return a set."""
        if len(self.args) == len(self.columns) == 1 and not self.ordinality:
            (call,) = self.args
            if isinstance(call, Call) and call.fn is as_single_row:
                return call.args[0]
        return None


def as_single_row(value: Datum) -> list[tuple[Datum]]:
    """Make the rows of a `FunctionScan` from the result of a scalar function."""
    return [(value,)]


class ValuesRows(Logical, frozen=True, eq=False):
    """Constant rows. One row without columns is a SELECT without FROM."""

    rows: tuple[tuple[Expr, ...], ...]
    folded: RowList | None = None
    """If set, `rows` are the patterns of this folded list, and a parameter has the values of the actual rows."""


class Filter(_Passing, frozen=True, eq=False):
    """Rows for which every condition is true."""

    conditions: tuple[Expr, ...]


class Barrier(_Passing, frozen=True, eq=False):
    """A security barrier above the rows that policies or a view let a role see. No condition that could leak a row
    moves below it. Joins are not reordered across it."""


class Project(_Unary, frozen=True, eq=False):
    """One output column per expression."""

    exprs: tuple[Expr, ...]

    def definitions(self) -> dict[int, Expr]:
        """Return the expression of each column, by its id."""
        return {column.id: expr for column, expr in zip(self.columns, self.exprs, strict=True)}


def project(below: Logical, columns: Sequence[Col], computed: Mapping[int, Expr] | None = None) -> Project:
    """Return a projection to these columns. Those that `computed` does not define pass through."""
    return Project(
        tuple(columns), below, tuple((computed or {}).get(column.id, column) for column in columns)
    )


def as_projection(node: Logical) -> Project:
    """Return the plan with a projection on top. The binder omits one that would change nothing."""
    return node if isinstance(node, Project) else project(node, node.columns)


class Join(Logical, frozen=True, eq=False):
    """A join. It has the left columns and then the right ones, but a semi or anti join has only the left ones. A cross
    join has no conditions."""

    kind: JoinKind
    left: Logical
    right: Logical
    conditions: tuple[Expr, ...]
    keeps_order: bool = False
    """Whether the output must keep the left input's order, as when the join replaces a subquery that ran per row."""

    def inputs(self) -> tuple[Logical, ...]:
        return (self.left, self.right)

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        left, right = inputs
        return make_join(self.kind, left, right, self.conditions, keeps_order=self.keeps_order)


def make_join(
    kind: JoinKind, left: Logical, right: Logical, conditions: Sequence[Expr], *, keeps_order: bool = False
) -> Join:
    """Return a join with the columns that its kind implies."""
    columns = left.columns if kind in (JoinKind.SEMI, JoinKind.ANTI) else (*left.columns, *right.columns)
    return Join(columns, kind, left, right, tuple(conditions), keeps_order)


class Aggregation(_Unary, frozen=True, eq=False):
    """Groups rows by `keys`. The output has the keys and then the aggregates. Without keys there is exactly one row."""

    keys: tuple[Expr, ...]
    aggregates: tuple[Aggregate, ...]


class Window(_Unary, frozen=True, eq=False):
    """Computes window functions that share one PARTITION BY and ORDER BY, and appends them to the input's columns."""

    calls: tuple[WindowCall, ...]
    last_rank: Expr | None = None
    """If this is set, there are no partitions, and the rows of a higher rank are not needed, as for WITH TIES."""

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        made = self.columns[len(self.input.columns) :]
        return Window((*inputs[0].columns, *made), inputs[0], self.calls, self.last_rank)


class SortItem(msgspec.Struct, frozen=True):
    """One sort key."""

    expr: Expr
    descending: bool = False
    nulls_first: bool = False


class Sort(_Passing, frozen=True, eq=False):
    """Stable sort."""

    items: tuple[SortItem, ...]


class Limit(_Passing, frozen=True, eq=False):
    """Skip `offset` rows, then return at most `limit`. Either may be None."""

    limit: Expr | None
    offset: Expr | None
    expected_bounds: tuple[Expr, Expr] | None = None
    """The limit and the offset from which to estimate the number of rows, if `limit` is unknown until it runs."""


def check_bound(value: int | None, name: str) -> int | None:
    """Return the value of a LIMIT or OFFSET; raise an error if it is negative."""
    if value is not None and value < 0:
        code = (
            SqlState.INVALID_ROW_COUNT_IN_LIMIT_CLAUSE
            if name == "LIMIT"
            else SqlState.INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE
        )
        raise sql_error(code, f"{name} must not be negative")
    return value


def last_row_number(limit: int | None, offset: int | None, margin: int = 0) -> int:
    """Return the number of the last row that LIMIT and OFFSET need, plus `margin`, or 0 if they need none."""
    skipped = check_bound(offset, "OFFSET") or 0
    if check_bound(limit, "LIMIT") == 0:
        return 0
    return ROWS_MAX if limit is None else min(limit + skipped + margin, ROWS_MAX)


class Distinct(_Passing, frozen=True, eq=False):
    """Keeps the first row for each distinct value of the `on` expressions, or of all columns if `on` is empty."""

    on: tuple[Expr, ...] = ()


class SetOp(Logical, frozen=True, eq=False):
    """UNION, INTERSECT or EXCEPT of two inputs with the same column types. The output columns have new ids."""

    op: SetOperator
    all: bool
    left: Logical
    right: Logical

    def inputs(self) -> tuple[Logical, ...]:
        return (self.left, self.right)

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        left, right = inputs
        return SetOp(self.columns, self.op, self.all, left, right)


class ApplyKind(Kind):
    """How an `Apply` adds the result of its subplan to each row."""

    SCALAR = "scalar"
    EXISTS = "exists"
    SET = "set"
    ARRAY = "array"
    LIST = "list"
    LATERAL = "lateral"
    LATERAL_LEFT = "lateral-left"

    @property
    def is_lateral(self) -> bool:
        """Whether the subplan adds its rows, and not a single value."""
        return self.startswith("lateral")


class Apply(Logical, frozen=True, eq=False):
    """Runs the subquery `subplan` for each row of `input`, and appends its result to the row.

    The kinds scalar, exists, set, array and list append one column, which holds the whole result. The lateral kinds
    append the subplan's columns, and repeat the input row for each result row. If there is none, `lateral-left` pads
    with NULLs.

    `outer` pairs each input column that the subplan reads with the parameter that carries it. Unless the subplan is
    volatile, its results are memoized by those values, so an uncorrelated subplan runs once.

    An uncorrelated scalar subplan also has a parameter, `param`, for its value. With `first`, it runs before the input
    as an init plan, so that the input's conditions can use that parameter to bound an index scan.
    """

    input: Logical
    subplan: Logical
    kind: ApplyKind
    outer: tuple[tuple[Col, int], ...]
    param: int | None = None
    first: bool = False
    may_fail: bool = False
    """Whether an error becomes the column's value, to be raised only if that value is read."""

    def inputs(self) -> tuple[Logical, ...]:
        return (self.input, self.subplan)

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        made = self.columns[len(self.input.columns) :]
        if self.kind.is_lateral:
            made = inputs[1].columns
        return msgspec.structs.replace(
            self, columns=(*inputs[0].columns, *made), input=inputs[0], subplan=inputs[1]
        )


class Shared(_Unary, frozen=True, eq=False):
    """A reference to a materialized CTE. References with the same `number` share one result, computed on first use."""

    number: int


class LockTarget(NamedTuple):
    """A table whose rows `ClaimRows` locks. `key` holds the columns that identify a row."""

    table: TableDesc
    key: tuple[Col, ...]
    lock: Lock
    wait_policy: str

    @property
    def nowait(self) -> bool:
        return self.wait_policy == "NOWAIT"


class ClaimRows(_Passing, frozen=True, eq=False):
    """Locks the input's rows for NOWAIT or SKIP LOCKED, one after another as the consumer asks for them.

    A row that another transaction has locked is skipped, or raises an error under NOWAIT. If the targets wait
    instead, the node only marks the rows to lock below SERIALIZABLE, which are fewer than its scans read.
    """

    targets: tuple[LockTarget, ...]


class Recursive(Logical, frozen=True, eq=False):
    """The UNION of a recursive CTE. It outputs the rows of `base`, and then runs `step` repeatedly.

    Each run reads the rows of the previous one through the `WorkingRows` with the same `number`. Without `all`,
    duplicates are dropped. The output columns have new ids.
    """

    base: Logical
    step: Logical
    number: int
    all: bool

    def inputs(self) -> tuple[Logical, ...]:
        return (self.base, self.step)

    def with_inputs(self, inputs: tuple[Logical, ...]) -> Logical:
        return Recursive(self.columns, inputs[0], inputs[1], self.number, self.all)


class WorkingRows(Logical, frozen=True, eq=False):
    """The rows of the previous iteration of the `Recursive` with this `number`, or the RETURNING rows of a DML CTE."""

    number: int


def set_operation(
    columns: tuple[Col, ...], op: SetOperator, every: bool, inputs: Sequence[Logical]
) -> Logical:
    """Combine inputs of equal types from left to right, as a tree whose depth is logarithmic in their number."""
    if len(inputs) == 1:
        return inputs[0]
    if op == "EXCEPT":
        return SetOp(columns, op, every, inputs[0], set_operation(columns, "UNION", True, inputs[1:]))
    half = (len(inputs) + 1) // 2
    left, right = (
        set_operation(columns, op, every or op == "UNION", part) for part in (inputs[:half], inputs[half:])
    )
    return SetOp(columns, op, every, left, right)


def walk_plan(plan: Logical) -> Iterator[Logical]:
    """Yield the operator and all below it."""
    stack = [plan]
    while stack:
        yield_point()
        node = stack.pop()
        yield node
        stack.extend(node.inputs())


def exprs_of(node: Logical) -> Iterator[Expr]:
    """Yield the expressions that the operator itself evaluates."""
    match node:
        case Scan():
            yield from node.filters
        case Filter() | Join():
            yield from node.conditions
        case Project():
            yield from node.exprs
        case FunctionScan():
            yield from node.args
        case ValuesRows():
            yield from (expr for row in node.rows for expr in row)
        case Aggregation():
            yield from (*node.keys, *node.aggregates)
        case Window():
            yield from node.calls
            yield from () if node.last_rank is None else (node.last_rank,)
            yield from (
                e for call in node.calls for e in (call.frame.first, call.frame.last) if e is not None
            )
        case Sort():
            yield from (item.expr for item in node.items)
        case Limit():
            yield from (expr for expr in (node.limit, node.offset) if expr is not None)
        case Distinct():
            yield from node.on or node.columns
        case Apply():
            yield from (column for column, _ in node.outer)
        case ClaimRows():
            yield from (column for target in node.targets for column in target.key)


def outer_params(plan: Logical) -> set[int]:
    """Return the indexes of the parameters through which a plan reads columns of queries that enclose it.

    Parameters that an `Apply` within the plan sets do not count.
    """
    read: set[int] = set()
    given: set[int | None] = set()
    for node in walk_plan(plan):
        for part in (part for expr in exprs_of(node) for part in walk(expr)):
            if isinstance(part, Param) and part.index >= OUTER_PARAM:
                read.add(part.index)
        if isinstance(node, Apply):
            given.update((node.param, *(index for _, index in node.outer)))
    return read - given


def is_volatile_plan(plan: Logical) -> bool:
    """Whether running the plan twice on the same data may give different rows."""
    if isinstance(plan, Shared):
        return False
    if isinstance(plan, ClaimRows):  # other transactions take and release locks meanwhile
        return True
    return any(map(is_volatile, exprs_of(plan))) or any(map(is_volatile_plan, plan.inputs()))


def transform_up(plan: Logical, fn: Callable[[Logical], Logical]) -> Logical:
    """Rebuild bottom-up; `fn(operator)` returns its replacement (or itself)."""
    yield_point()
    inputs = plan.inputs()
    if inputs:
        rebuilt = tuple(transform_up(child, fn) for child in inputs)
        if any(new is not old for new, old in zip(rebuilt, inputs, strict=True)):
            plan = plan.with_inputs(rebuilt)
    return fn(plan)
