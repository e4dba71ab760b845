"""Physical plans, from which the executor builds its operators.

An operator's rows are tuples; `layout` says in which slot a column is. Columns that an operator passes on stay where
they are, so that most operators copy nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Literal, Protocol

import msgspec

from txndb.datum import Datum
from txndb.kinds import Kind
from txndb.sql.catalog.columnar import CopiedTable
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.catalog.virtual import SessionInfo, VirtualTable
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Aggregate, Col, Expr, WindowCall
from txndb.sql.plan.logical import (
    ApplyKind,
    FromItem,
    JoinKind,
    LockTarget,
    Logical,
    PartitionLevel,
    SortItem,
    StatementKind,
)
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import SqlType
from txndb.txn.api import Lock


class Physical(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """Base of physical operators."""

    layout: dict[int, int]
    width: int
    nonnull: frozenset[int] = frozenset()
    rows: float = 1.0
    """Estimated number of rows."""
    startup_cost: float = 0.0
    cost: float = 0.0
    """The estimated microseconds of work before the first row, and for all rows. Both include the inputs."""
    ordering: tuple[tuple[int, bool], ...] = ()
    """The prefix of the requested order (`optimizer.context.Wanted`) that the output rows satisfy."""
    fixed: frozenset[int] = frozenset()
    """Columns with one value in all rows."""

    def inputs(self) -> tuple[Physical, ...]:
        """The operators below."""
        return ()


class _Unary(Physical, frozen=True, eq=False, kw_only=True):
    input: Physical

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class _Binary(Physical, frozen=True, eq=False, kw_only=True):
    left: Physical
    right: Physical

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.right)


OPEN_BOUND: Final = object()
"""A value of a bound that excludes nothing but NULL."""


class KeyPartKind(Kind):
    """How a `KeyPart` gives the values of its column."""

    EQUAL = "equal"
    LIST = "list"
    ARRAY = "array"
    NULL = "null"
    SKIP = "skip"


class KeyPart(msgspec.Struct, frozen=True):
    """The values that one leading column of an index takes.

    | kind | values |
    |---|---|
    | equal | the one expression |
    | list | each expression |
    | array | each element of the one expression |
    | null | NULL |
    | skip | every value that the index holds, NULL included; only the first column may be skipped over |
    """

    kind: KeyPartKind
    values: tuple[Expr, ...] = ()


class Bounds(msgspec.Struct, frozen=True):
    """The part of an index to read: for each combination of the values of `prefix`, the entries whose next columns lie
    between `low` and `high`. Each entry arrives once. An empty bound is open.

    Bounds of one column are exact, and exclude NULL. A bound of several columns, which must all have the same
    direction, is a row comparison. It may let more entries through, so its condition stays among the filters.
    """

    prefix: tuple[KeyPart, ...] = ()
    low: tuple[Expr, ...] = ()
    low_inclusive: bool = True
    high: tuple[Expr, ...] = ()
    high_inclusive: bool = True

    def exprs(self) -> tuple[Expr, ...]:
        """Return all expressions of the bounds."""
        return (*(value for part in self.prefix for value in part.values), *self.low, *self.high)


class InvertedSearch(msgspec.Struct, frozen=True):
    """A condition that an inverted index answers: `operator` between its column at `place` and `value`."""

    index: IndexDesc
    place: int
    operator: str
    value: Expr


class NearestSearch(msgspec.Struct, frozen=True, eq=False):
    """Only the rows whose `vector` is nearest to `query` are needed, as many as the sum of `limit`. The search is exact
    unless it has an index."""

    operator: str
    vector: Expr
    query: Expr
    limit: tuple[Expr, ...]
    index: IndexDesc | None = None
    needs_ties: bool = False
    """Whether rows at the same distance as the last one are needed too, because further sort keys break the tie."""


class IndexRange(msgspec.Struct, frozen=True):
    """The rows that have an entry within the bounds of an index, which may be the primary one."""

    index: IndexDesc
    bounds: Bounds
    rows: float = 1.0


class IndexCombination(msgspec.Struct, frozen=True):
    """The union (OR) or intersection (AND) of the rows that several indexes find."""

    operator: Literal["OR", "AND"]
    members: tuple[IndexRange | IndexCombination, ...]
    rows: float = 1.0


class IndexScan(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of a table through one of its indexes; `covering` when the index's entries hold all that is needed.

    Rows are stored rows (slot = position), or index entries when covering a secondary index.
    """

    table: TableDesc
    index: IndexDesc
    alias: str
    bounds: Bounds
    filters: tuple[Expr, ...] = ()
    columns: tuple[Col, ...] = ()
    used: frozenset[int] | None = None
    """The ids of the columns that the plan reads, or None for all."""
    point: bool = False
    """Whether all columns of a unique index are given, so that point reads replace a scan."""
    covering: bool = True
    reverse: bool = False
    for_order: bool = False
    """Whether the plan relies on the order of the index. Otherwise a hash-sharded one is read bucket by bucket."""
    limit: tuple[Expr, ...] = ()
    """The sum of these expressions limits the rows needed after filtering. Empty means no limit."""
    lock: Lock = Lock.NONE
    wait_policy: str = ""
    search: InvertedSearch | None = None
    """An inverted-index search that finds the candidate rows in place of a full scan."""
    combination: IndexCombination | None = None
    """Finds the candidate rows in place of a full scan, in no stated order. `filters` has all of the conditions."""
    nearest: NearestSearch | None = None
    """Lets the scan leave out rows that a sort by distance would cut off."""
    stops_early: bool = False
    """Whether a consumer is expected to stop after a few rows, so that the scan begins with small requests."""
    wants_constants: bool = False
    """Whether another index might be better if the statement were planned with its literals instead of parameters."""

    @property
    def orders_buckets(self) -> bool:
        """Whether the plan relies on an order across the buckets of a hash-sharded index, which their keys lack."""
        if not (self.index.buckets and self.for_order):
            return False
        prefix = self.bounds.prefix
        return self.index.spans_buckets(len(prefix)) or any(part.kind != KeyPartKind.EQUAL for part in prefix)

    @property
    def merges_buckets(self) -> bool:
        """Whether the scan has to merge several buckets. A point read instead asks for its keys in index order."""
        return self.orders_buckets and not self.point


class PartitionPruning(Protocol):
    """Selects the partitions that a scan must read, once the parameters of an execution are known."""

    values: list[Expr]
    """The expressions that the scan's conditions compare with partition keys."""

    def partitions(self, values: Sequence[Datum]) -> list[int]:
        """Return the ids of the leaf partitions to read, given the results of the expressions in `self.values`."""


class AppendRows(Physical, frozen=True, eq=False, kw_only=True):
    """The rows of the tables of a hierarchy, one after the other. `pruning`, if set, selects the tables to read."""

    table: TableDesc
    alias: str
    child_plans: tuple[Physical, ...]
    table_ids: tuple[int, ...]
    pruning: PartitionPruning | None = None

    def inputs(self) -> tuple[Physical, ...]:
        return self.child_plans


class VirtualRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of a virtual table."""

    table: VirtualTable


class FunctionRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows made by a set-returning function, or by several in lockstep."""

    name: str
    args: tuple[Expr, ...]
    ordinality: bool = False
    lockstep: tuple[tuple[str, int, int], ...] = ()


class ConstantRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of expressions without columns."""

    exprs: tuple[tuple[Expr, ...], ...]


class FilterRows(_Unary, frozen=True, eq=False, kw_only=True):
    """The rows that satisfy all conditions."""

    conditions: tuple[Expr, ...]


class ProjectRows(_Unary, frozen=True, eq=False, kw_only=True):
    """New rows, one slot per expression."""

    exprs: tuple[Expr, ...]


class HashJoin(_Binary, frozen=True, eq=False, kw_only=True):
    """The right input is hashed on its keys, and the left one probes. A row has the left slots and then the right ones,
    but a semi or anti join has only those of the side that it filters. Conditions always read both sides.

    INNER, LEFT, SEMI and ANTI keep the order of the left input. RIGHT SEMI and RIGHT ANTI filter the hashed input.
    """

    kind: JoinKind
    left_keys: tuple[Expr, ...]
    right_keys: tuple[Expr, ...]
    conditions: tuple[Expr, ...]
    """The join conditions other than the key equalities."""


class BatchedJoin(HashJoin, frozen=True, eq=False, kw_only=True):
    """A hash join that runs its right input again for each batch of left rows. The parameter `param` then holds the
    array of the batch's distinct values of `left_keys[0]` other than NULL, and the right input reads only those. Kinds
    are INNER, LEFT, SEMI and ANTI."""

    param: int
    stops_early: bool = False


class MergeJoin(_Binary, frozen=True, eq=False, kw_only=True):
    """Joins inputs that are both in ascending order of their keys, with NULL last. Rows are those of a `HashJoin`, in
    the order of the left input. Kinds are INNER, LEFT, SEMI and ANTI."""

    kind: JoinKind
    left_keys: tuple[Expr, ...]
    right_keys: tuple[Expr, ...]
    conditions: tuple[Expr, ...]


class LookupJoin(Physical, frozen=True, eq=False, kw_only=True):
    """For each batch of left rows, fetches the matching rows of a table through an index. Rows are those of a
    `HashJoin`, in the order of the left input. Kinds are INNER, LEFT, SEMI and ANTI.

    `inner.bounds` read left columns. `inner.filters` read only inner columns, and run before `conditions`.
    `inner.limit` counts the filtered rows of each left row, in the direction of `inner.reverse`.
    """

    kind: JoinKind
    left: Physical
    inner: IndexScan
    conditions: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.inner)


class LoopJoin(_Binary, frozen=True, eq=False, kw_only=True):
    """A nested-loop join, which pairs every left row with every right row. Its kind is never RIGHT."""

    kind: JoinKind
    conditions: tuple[Expr, ...]


class HashAggregate(_Unary, frozen=True, eq=False, kw_only=True):
    """Groups by hash; `ordered` when the input is sorted by the keys, so that groups are finished as they end."""

    keys: tuple[Expr, ...]
    aggregates: tuple[Aggregate, ...]
    ordered: bool = False


class WindowRows(_Unary, frozen=True, eq=False, kw_only=True):
    """Window functions over input that is sorted by partition and order. Their values are appended to each row."""

    calls: tuple[WindowCall, ...]


class SortRows(_Unary, frozen=True, eq=False, kw_only=True):
    """A stable sort. If `limit` is not empty, its sum is the number of rows needed."""

    items: tuple[SortItem, ...]
    limit: tuple[Expr, ...] = ()
    presorted: int = 0
    """The input is already in the order of this many leading items, so an incremental sort can stop reading early."""


class LimitRows(_Unary, frozen=True, eq=False, kw_only=True):
    """Skips `offset` rows, then passes `limit`."""

    limit: Expr | None
    offset: Expr | None


class DistinctRows(_Unary, frozen=True, eq=False, kw_only=True):
    """First row of each combination of `keys`."""

    keys: tuple[Expr, ...]


class SetOperation(_Binary, frozen=True, eq=False, kw_only=True):
    """UNION, INTERSECT, EXCEPT over compact rows."""

    op: str
    all: bool
    types: tuple[SqlType, ...] = ()


class HashedSubPlan(msgspec.Struct, frozen=True, eq=False):
    """A subplan without its correlated equalities; see `decorrelate`."""

    subplan: Physical
    inner: tuple[Expr, ...]
    outer: tuple[Expr, ...]
    indexed: bool
    """Whether an index finds the rows of one outer row."""


class ApplyRows(Physical, frozen=True, eq=False, kw_only=True):
    """A subplan per row; see `logical.Apply`."""

    input: Physical
    subplan: Physical
    kind: ApplyKind
    outer: tuple[tuple[Col, int], ...]
    reruns: bool = False
    """Whether the subplan is volatile, and so runs for each row even if the outer values repeat."""
    first: int | None = None
    """The parameter that receives the value of an init plan, which runs before the input."""
    keyed: HashedSubPlan | None = None
    may_fail: bool = False

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input, self.subplan)


class ClaimedRows(_Unary, frozen=True, eq=False, kw_only=True):
    """See `logical.ClaimRows`. If `limit` is not empty, its sum is the number of rows needed."""

    targets: tuple[LockTarget, ...]
    limit: tuple[Expr, ...] = ()


class RecursiveRows(Physical, frozen=True, eq=False, kw_only=True):
    """A recursive union; see `logical.Recursive`."""

    base: Physical
    step: Physical
    number: int
    all: bool
    types: tuple[SqlType, ...] = ()

    def inputs(self) -> tuple[Physical, ...]:
        return (self.base, self.step)


class WorkingTable(Physical, frozen=True, eq=False, kw_only=True):
    """The rows of the previous round of a recursive union."""

    number: int


class SharedRows(_Unary, frozen=True, eq=False, kw_only=True):
    """The rows of a materialized CTE, which are computed once; see `logical.Shared`."""

    number: int


class ColumnarRows(Physical, frozen=True, eq=False, kw_only=True):
    """The rows of a part of the statement, which DuckDB computes from the columnar copies of `tables`."""

    number: int
    query: Logical
    tables: tuple[CopiedTable, ...]
    constants: tuple[Expr, ...]
    """The expressions without columns that are evaluated first, and become DuckDB's parameters."""


class ColumnarChoice(Physical, frozen=True, eq=False, kw_only=True):
    """The root of a query with two plans: one with `ColumnarRows`, and a fallback if the copies cannot answer."""

    columnar: Physical
    on_rows: Physical
    reason: str
    """Why the rest of `columnar` does not run on the copies too, if that was tried."""

    def inputs(self) -> tuple[Physical, ...]:
        return (self.on_rows,)


def columnar_parts(node: Physical) -> Iterator[ColumnarRows]:
    """Yield the parts of a plan that run on columnar copies. A part may be yielded several times."""
    if isinstance(node, ColumnarRows):
        yield node
    hashed = (node.keyed.subplan,) if isinstance(node, ApplyRows) and node.keyed else ()
    for below in (*node.inputs(), *hashed):
        yield from columnar_parts(below)


class OutputColumn(msgspec.Struct, frozen=True):
    """A column of a statement's result. `table_id` and `position` (from 1) are set if it is a table column."""

    name: str
    type: SqlType
    table_id: int = 0
    position: int = 0
    domain_id: int = 0


POLICY_CHECK: Final = "\0"
"""In `checks`, a policy's WITH CHECK condition is named by this prefix plus the event. It raises its own error."""


class ConflictClause(msgspec.Struct, frozen=True):
    """ON CONFLICT: `arbiters` are unique indexes' ids (() = any). For DO UPDATE, expressions are over the existing
    row (slots 0..) and the row proposed (slots from the table's width on)."""

    arbiters: tuple[int, ...]
    update: bool
    assignments: tuple[tuple[int, Expr], ...] = ()
    condition: Expr | None = None
    layout: dict[int, int] = {}
    was_updated_id: int = 0
    """The id of a column that follows the table's in RETURNING, and tells whether the row was updated."""


PARTITION_CHECK: Final = ""
"""This is the name of the partition constraint among the checks of a partition."""


class InheritancePlan(msgspec.Struct, frozen=True, eq=False):
    """The hierarchy below `table` that a DML statement writes. `condition` is the table's own partition constraint."""

    table: TableDesc
    levels: dict[int, PartitionLevel]
    condition: Expr
    children: dict[int, InsertPlan]
    """The plan for writing to each child table. These plans have no source."""


class InsertPlan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """INSERT. The source yields complete stored rows. `layout` maps the table's columns to their positions."""

    table: TableDesc
    source: Physical
    layout: dict[int, int]
    checks: tuple[tuple[str, Expr], ...] = ()
    generated: tuple[tuple[int, Expr], ...] = ()
    """The expressions of the generated columns, by position."""
    conflict: ConflictClause | None = None
    views: tuple[tuple[str, Expr], ...] = ()
    """The conditions of views WITH CHECK OPTION, over the stored row."""
    returning: tuple[Expr, ...] | None = None
    inheritance: InheritancePlan | None = None
    from_root: tuple[Expr, ...] = ()
    """For a child table: the expressions that convert a row of the hierarchy to a row of the child."""


class MergeAction(msgspec.Struct, frozen=True):
    """A WHEN clause of MERGE, over the whole input row. An empty `event` is DO NOTHING. `values` are by position."""

    event: str
    conditions: tuple[Expr, ...] = ()
    values: tuple[tuple[int, Expr], ...] = ()


class UpdatePlan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """UPDATE: the input's rows start with the stored row; assigned values are over the whole input row."""

    table: TableDesc
    input: Physical
    layout: dict[int, int]
    assignments: tuple[tuple[int, Expr], ...]
    actions: tuple[MergeAction, ...] = ()
    """The actions of a MERGE, which replace `assignments`. The stored row is all NULL where no row matches."""
    views: tuple[tuple[str, Expr], ...] = ()
    checks: tuple[tuple[str, Expr], ...] = ()
    generated: tuple[tuple[int, Expr], ...] = ()
    returning: tuple[Expr, ...] | None = None
    inheritance: InheritancePlan | None = None


class DeletePlan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """DELETE: the input's rows start with the stored row."""

    table: TableDesc
    input: Physical
    layout: dict[int, int]
    returning: tuple[Expr, ...] | None = None
    inheritance: InheritancePlan | None = None


ModifyPlan = InsertPlan | UpdatePlan | DeletePlan
Root = Physical | ModifyPlan


def rows_of(root: Root) -> Physical:
    """Return the operator that makes the rows that a statement returns or writes."""
    return root if isinstance(root, Physical) else root.source if isinstance(root, InsertPlan) else root.input


Signature = tuple[int, ...]
"""Summarizes an execution: whether it locks its reads, and roughly how many rows its parameter values select."""


class Replanner(Protocol):
    """Plans a statement again for other parameter values or statistics. `optimizer.custom_plans` implements it."""

    plans_each_time: bool
    """Whether `plan_cache_mode` demands a new plan for every execution."""
    generic_signature: Signature | None
    """The signature of the executions that the generic plan serves, if there are any."""

    def is_current(self, info: SessionInfo) -> bool:
        """Whether the statistics and settings are still those of the generic plan."""

    def refreshed(self, info: SessionInfo, env: EvalContext) -> Replanner:
        """Return a replanner for the current statistics and settings."""

    def signature(self, params: Sequence[Datum], env: EvalContext, locking: bool) -> Signature:
        """Return a value that is equal for executions that can share a plan."""

    def custom(self, info: SessionInfo, env: EvalContext, params: Sequence[Datum], locking: bool) -> Plan:
        """Plan the statement for the values of one execution."""


class Plan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """A planned statement. The rows of a query's root hold exactly its output columns."""

    root: Root
    output: tuple[OutputColumn, ...] | None
    """The result columns, or None if no rows are returned."""
    choices: Replanner | None = None
    """Plans the statement again. It is None unless other parameter values or statistics might change the plan."""
    param_types: tuple[SqlType, ...] = ()
    outer_count: int = 0
    kind: StatementKind = StatementKind.SELECT
    locks: bool = False
    """Whether the statement locks rows, and so is not read-only."""
    as_of: ast.Expr | None = None
    calls: bool = False
    """See `BindContext.calls`. If it is set, DML runs row by row."""
    may_write: bool = False
    has_effects: bool = False
    needs_own_transaction: bool = False
    relations: tuple[int, ...] = ()
    scanned_tables: frozenset[int] | None = frozenset()
    """The ids of the tables that are read at the statement's snapshot, or None if a function may read any."""
    rechecks_rows: bool = False
    """Whether it locks rows that it has read, and so may have to restart at READ COMMITTED (rule K11)."""
    skips_locked: bool = False
    """Whether it has SKIP LOCKED, with which it may restart at any isolation level."""
    procedure: RoutineCall | None = None
    """The procedure of a CALL. The root computes its arguments."""
    changes_read: int = 0
    """How many of the first `changes` the statement itself reads."""
    wants_constants: bool = False
    """Whether the plan may improve if lifted literals are constants that match an index's predicate or expression."""
    changes: tuple[tuple[int, ModifyPlan], ...] = ()
    """The data-modifying CTEs in the order they run, each as (the number that identifies its result, its root)."""
    change_names: dict[int, str] = {}
    """The names of the data-modifying CTEs, by number. This and the following fields are only for EXPLAIN."""
    why_rows: str = ""
    """Why an expensive query has no plan for columnar copies."""
    from_items: tuple[FromItem, ...] = ()
    widths: dict[int, float] = {}
    """The estimated bytes of the columns of tables, by id."""
