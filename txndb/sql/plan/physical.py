"""Physical plans: what the executor builds its operators from.

An operator's rows are tuples; `layout` says in which slot a column is. Columns that an operator passes on stay where
they are, so that most operators copy nothing.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.plan.expr import Aggregate, Col, Expr, WindowCall
from txndb.sql.plan.logical import ApplyKind, JoinKind, LockTarget, PartitionLevel, SortItem
from txndb.txn.api import Lock


class Physical(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """Base of physical operators. `ordering` is what the rows are known to be sorted by."""

    layout: dict[int, int]
    width: int
    nonnull: frozenset[int] = frozenset()
    rows: float = 1.0
    """Estimated number of rows."""
    ordering: tuple[tuple[int, bool], ...] = ()
    """(column id, descending), NULLs last ascending and first descending."""
    fixed: frozenset[int] = frozenset()
    """Columns with one value in all rows."""

    def inputs(self) -> tuple[Physical, ...]:
        """The operators below."""
        return ()


class Bounds(msgspec.Struct, frozen=True):
    """Which part of an index: the first columns equal to `equal` (`in_list` gives several values for the last of
    them), and a range of the column after them."""

    equal: tuple[Expr, ...] = ()
    in_list: tuple[Expr, ...] | None = None
    low: Expr | None = None
    low_inclusive: bool = True
    high: Expr | None = None
    high_inclusive: bool = True
    spread: bool = False
    """Whether `in_list` is one array, whose elements are meant."""

    @property
    def prefix_count(self) -> int:
        """Number of leading columns with known values."""
        return len(self.equal) + (self.in_list is not None)


class Search(msgspec.Struct, frozen=True):
    """A condition that an inverted index answers: `operator` between its column at `place` and `value`."""

    index: IndexDesc
    place: int
    operator: str
    value: Expr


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
    """Ids of the columns that anybody reads; None: all."""
    point: bool = False
    """All columns of a unique index are given: gets, not scans."""
    covering: bool = True
    reverse: bool = False
    limit: tuple[Expr, ...] = ()
    """At most their sum of rows that pass is wanted; (): all."""
    lock: Lock = Lock.NONE
    wait_policy: str = ""
    search: Search | None = None
    """Of a scan of the whole table: where to find the rows that may pass, instead."""
    wants_constants: bool = False
    """Another index may be better if lifted literals are constants."""


class AppendRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of a family's members; with a `pruning.Pruning`, of those that it names."""

    table: TableDesc
    members: tuple[Physical, ...]
    member_ids: tuple[int, ...]
    pruning: Any = None

    def inputs(self) -> tuple[Physical, ...]:
        return self.members


class VirtualRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of a virtual table."""

    table: VirtualTable
    asked: Expr | None = None
    """The name or oid of the only object that the rows are about; None: they are a list."""
    by_oid: bool = False


class FunctionRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows made by a set-returning function, or by several in lockstep."""

    name: str
    args: tuple[Expr, ...]
    ordinality: bool = False
    lockstep: tuple[tuple[str, int, int], ...] = ()


class ConstantRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of expressions without columns."""

    exprs: tuple[tuple[Expr, ...], ...]


class FilterRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows that pass."""

    input: Physical
    conditions: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class ProjectRows(Physical, frozen=True, eq=False, kw_only=True):
    """New rows, one slot per expression."""

    input: Physical
    exprs: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class HashJoin(Physical, frozen=True, eq=False, kw_only=True):
    """The right input is hashed on its keys, the left one probes. Rows: left slots, then right slots."""

    kind: JoinKind
    left: Physical
    right: Physical
    left_keys: tuple[Expr, ...]
    right_keys: tuple[Expr, ...]
    conditions: tuple[Expr, ...]
    """Besides the equalities; part of the join condition."""

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.right)


class LookupJoin(Physical, frozen=True, eq=False, kw_only=True):
    """For each batch of left rows the matching rows of a table are fetched through an index (`inner.bounds` are over
    left columns). Kinds INNER and LEFT."""

    kind: JoinKind
    left: Physical
    inner: IndexScan
    conditions: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.inner)


class LoopJoin(Physical, frozen=True, eq=False, kw_only=True):
    """Every left row with every right row."""

    kind: JoinKind
    left: Physical
    right: Physical
    conditions: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.right)


class HashAggregate(Physical, frozen=True, eq=False, kw_only=True):
    """Groups by hash; `ordered` when the input is sorted by the keys, so that groups are finished as they end."""

    input: Physical
    keys: tuple[Expr, ...]
    aggregates: tuple[Aggregate, ...]
    ordered: bool = False

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class WindowRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows that come by partition and in order, each with the values of window functions behind its slots."""

    input: Physical
    calls: tuple[WindowCall, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class SortRows(Physical, frozen=True, eq=False, kw_only=True):
    """Stable sort; with `limit` only the first rows, their sum in number, are wanted."""

    input: Physical
    items: tuple[SortItem, ...]
    limit: tuple[Expr, ...] = ()

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class LimitRows(Physical, frozen=True, eq=False, kw_only=True):
    """Skips `offset` rows, then passes `limit`."""

    input: Physical
    limit: Expr | None
    offset: Expr | None

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class DistinctRows(Physical, frozen=True, eq=False, kw_only=True):
    """First row of each combination of `keys`."""

    input: Physical
    keys: tuple[Expr, ...]

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class SetOperation(Physical, frozen=True, eq=False, kw_only=True):
    """UNION, INTERSECT, EXCEPT over compact rows."""

    op: str
    all: bool
    left: Physical
    right: Physical
    types: tuple[Any, ...] = ()

    def inputs(self) -> tuple[Physical, ...]:
        return (self.left, self.right)


class HashedSubPlan(msgspec.Struct, frozen=True, eq=False):
    """A subplan without the equalities that tie it to the outer row; see `decorrelate`."""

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
    again: bool = False
    """It is volatile: run for each row, also of the same outer values."""
    first: int | None = None
    """The parameter that gets its value before the input runs."""
    keyed: HashedSubPlan | None = None
    may_fail: bool = False

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input, self.subplan)


class ClaimedRows(Physical, frozen=True, eq=False, kw_only=True):
    """See `logical.ClaimRows`; `limit`: at most their sum of rows is wanted."""

    input: Physical
    targets: tuple[LockTarget, ...]
    limit: tuple[Expr, ...] = ()

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class RecursiveRows(Physical, frozen=True, eq=False, kw_only=True):
    """Rows of rounds; see `logical.Recursive`."""

    base: Physical
    step: Physical
    number: int
    all: bool
    types: tuple[Any, ...] = ()

    def inputs(self) -> tuple[Physical, ...]:
        return (self.base, self.step)


class WorkingTable(Physical, frozen=True, eq=False, kw_only=True):
    """The last round's rows."""

    number: int


class SharedRows(Physical, frozen=True, eq=False, kw_only=True):
    """A common table's rows, made once; see `logical.Shared`."""

    input: Physical
    number: int

    def inputs(self) -> tuple[Physical, ...]:
        return (self.input,)


class OutputColumn(msgspec.Struct, frozen=True):
    """A column of a statement's result. `table_id` and `position` (from 1) when it is a table's column."""

    name: str
    type: Any
    table_id: int = 0
    position: int = 0
    domain_id: int = 0


POLICY_CHECK: Final = "\0"
"""With an event, the name among `checks` of what policies ask of a new row. It raises its own error."""


class ConflictClause(msgspec.Struct, frozen=True):
    """ON CONFLICT: `arbiters` are unique indexes' ids (() = any). For DO UPDATE, expressions are over the existing
    row (slots 0..) and the row proposed (slots from the table's width on)."""

    arbiters: tuple[int, ...]
    update: bool
    assignments: tuple[tuple[int, Expr], ...] = ()
    condition: Expr | None = None
    layout: dict[int, int] = {}


PARTITION_CHECK: Final = ""
"""Among the checks of a partition: the name of that of its bounds."""


class InheritancePlan(msgspec.Struct, frozen=True, eq=False):
    """Of a change whose table is a stand-in for this one. `condition`: its own bounds, if it is a partition."""

    table: TableDesc
    levels: dict[int, PartitionLevel]
    condition: Expr
    members: dict[int, InsertPlan]
    """What writing to each needs; they have no source."""


class InsertPlan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """INSERT: the source's rows are complete stored rows. `layout` is the table's columns' (slot = position)."""

    table: TableDesc
    source: Physical
    layout: dict[int, int]
    checks: tuple[tuple[str, Expr], ...] = ()
    generated: tuple[tuple[int, Expr], ...] = ()
    """What the generated columns hold, by position."""
    conflict: ConflictClause | None = None
    views: tuple[tuple[str, Expr], ...] = ()
    """The conditions of views WITH CHECK OPTION, over the stored row."""
    returning: tuple[Expr, ...] | None = None
    family: InheritancePlan | None = None
    from_family: tuple[Expr, ...] = ()
    """Of a member: its new row, over the stand-in's."""


class MergeAction(msgspec.Struct, frozen=True):
    """A WHEN of MERGE, over the whole input row. `event` "" does nothing; `values` are by position."""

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
    """Of a MERGE, instead of assignments: the stored row is all NULL where none matches."""
    views: tuple[tuple[str, Expr], ...] = ()
    checks: tuple[tuple[str, Expr], ...] = ()
    generated: tuple[tuple[int, Expr], ...] = ()
    returning: tuple[Expr, ...] | None = None
    family: InheritancePlan | None = None


class DeletePlan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """DELETE: the input's rows start with the stored row."""

    table: TableDesc
    input: Physical
    layout: dict[int, int]
    returning: tuple[Expr, ...] | None = None
    family: InheritancePlan | None = None


Root = Physical | InsertPlan | UpdatePlan | DeletePlan


class Plan(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """A planned statement."""

    root: Root
    output: tuple[OutputColumn, ...] | None
    """None: no rows are returned."""
    slots: tuple[int, ...] = ()
    """Where the output columns are in the root's rows."""
    param_types: tuple[Any, ...] = ()
    outer_count: int = 0
    kind: str = "SELECT"
    locks: bool = False
    """Has FOR UPDATE: not read-only."""
    as_of: Any = None
    calls: bool = False
    """See `Statement.calls`; its data changes go row by row."""
    may_write: bool = False
    has_effects: bool = False
    relations: tuple[int, ...] = ()
    procedure: Any = None
    """Of a CALL, whose root gives the arguments (`calls.RoutineCall`)."""
    changes_read: int = 0
    """How many of the first `changes` the statement itself reads."""
    wants_constants: bool = False
    """It may be better if lifted literals are constants: of an index's condition, or its expression."""
    changes: tuple[tuple[int, Any], ...] = ()
    """Data changes of its WITH, in the order they run: (number of the rows they return, root)."""
