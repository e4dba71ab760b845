"""The syntax tree nodes of queries and DML: names, types, expressions, FROM, SELECT, INSERT, UPDATE, DELETE. Import
them through `ast`, whose docstring states the invariants."""

from __future__ import annotations

from decimal import Decimal
from typing import Literal as Lit

import msgspec

from txndb.sql.types.corrections import ALL_CORRECTIONS


class Node(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """Base of all nodes."""

    pos: int = 0

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        return all(
            getattr(self, f) == getattr(other, f) for f in self.__struct_fields__ if f not in _NOT_COMPARED
        )

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(
            (type(self), *(getattr(self, f) for f in self.__struct_fields__ if f not in _NOT_COMPARED))
        )


_NOT_COMPARED = ("pos", "end", "corrections", "has_key_word")
BUILT_IN = -1


class Expr(Node, frozen=True, eq=False):
    """Base of all expressions."""


class Statement(Node, frozen=True, eq=False, kw_only=True):
    """A whole statement. Its source text is `sql[pos - 1 : end]` of the string given to `parse`."""

    end: int = 0


# --- names and types -------------------------------------------------------------------------------------------


class Name(Node, frozen=True, eq=False):
    """A possibly qualified name of a table, index, database, type or sequence: ("s", "t")."""

    parts: tuple[str, ...]
    only: bool = False
    """Whether ONLY excludes the table's children."""
    oid: int = 0
    """The object's id, if this node was rebuilt from a view or expression stored in the catalog, and otherwise 0.

    When it is set, the binder finds the object by id and ignores the name.
    """

    @property
    def name(self) -> str:
        return self.parts[-1]

    @property
    def schema(self) -> str | None:
        return self.parts[-2] if len(self.parts) > 1 else None

    @property
    def database(self) -> str | None:
        return self.parts[-3] if len(self.parts) > 2 else None

    def __str__(self) -> str:
        return ".".join(self.parts)


class TypeName(Node, frozen=True, eq=False):
    """The name of a type, with its modifiers and array dimensions.

    For the SQL standard's spellings, `parts` holds PostgreSQL's canonical name. Other names are kept as written,
    case-folded.

    - `integer` and `int` give ("int4",), `double precision` gives ("float8",), and `decimal` gives ("numeric",).
    - `character varying` gives ("varchar",), and `char` gives ("bpchar",), with the modifier 1 if it has none.
    - `timestamp with time zone` gives ("timestamptz",).
    """

    parts: tuple[str, ...]
    modifiers: tuple[Expr, ...] = ()
    array_dims: int = 0
    fields: str | None = None
    """The fields of an interval: "year", "day to second", …"""
    oid: int = 0
    typmod: int = -1
    """`oid` and `typmod` are set only if this node was rebuilt from a view or expression stored in the catalog.

    For a built-in type, `parts` then holds the complete SQL spelling, which the deparser prints without quoting.
    """

    @property
    def name(self) -> str:
        return self.parts[-1]


# --- expressions -----------------------------------------------------------------------------------------------


class Literal(Expr, frozen=True, eq=False):
    """A constant. The Python type of `value` depends on `kind`:

    - `integer`: an int that fits in int8.
    - `numeric`: a Decimal.
    - `string`: a str. Unless it is cast, its SQL type is unknown, as in PostgreSQL.
    - `bit`: a str of binary digits, from b'…' or expanded from x'…'.
    - `boolean`: a bool.
    - `null`: None.
    """

    kind: Lit["integer", "numeric", "string", "bit", "boolean", "null"]
    value: int | Decimal | str | bool | None
    is_national: bool = False
    """Whether a string was written as N'…'."""

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Literal):
            return NotImplemented
        return self.kind == other.kind and str(self.value) == str(other.value)

    def __hash__(self) -> int:
        return hash((self.kind, str(self.value)))


class Param(Expr, frozen=True, eq=False):
    """A parameter reference such as `$1`. `index` counts from 1."""

    index: int


class ColumnRef(Expr, frozen=True, eq=False):
    """`a`, `t.a` or `s.t.a`. It may also be a whole-row reference `t`, which only the binder can recognize."""

    parts: tuple[str, ...]
    nth: int = 0
    """Which column is meant, counting from 1, if a FROM item has several columns of this name.

    It is set only if this node was rebuilt from a view or expression stored in the catalog.
    """


class Verbatim(Expr, frozen=True, eq=False):
    """Text that the deparser prints as it is. EXPLAIN uses it for values that SQL cannot name."""

    text: str


class Star(Expr, frozen=True, eq=False):
    """`*` or `t.*` in a target list or RETURNING."""

    qualifier: tuple[str, ...] = ()


class Default(Expr, frozen=True, eq=False):
    """DEFAULT as a value in INSERT … VALUES, UPDATE … SET and SET."""


class Unary(Expr, frozen=True, eq=False):
    """A prefix operator: `-`, `+`, `~`, `@`, `|/`, …"""

    op: str
    arg: Expr


class Correctable(Expr, frozen=True, eq=False, kw_only=True):
    """An expression whose meaning may depend on when its definition was stored (`binder.scalar.corrections`)."""

    corrections: int = ALL_CORRECTIONS
    """The last `Correction` that the expression has."""


class Qualifiable(Correctable, frozen=True, eq=False, kw_only=True):
    """An expression with an infix operator. `schema` is set by OPERATOR(schema.op), unless the schema is pg_catalog."""

    schema: str = ""


class Binary(Qualifiable, frozen=True, eq=False):
    """A binary operator: arithmetic, comparison (`<>` also for `!=`), `||`, `~*`, `->>`, …"""

    op: str
    left: Expr
    right: Expr


class BoolOp(Expr, frozen=True, eq=False):
    """A chain of AND or of OR, flattened: two arguments or more."""

    op: Lit["AND", "OR"]
    args: tuple[Expr, ...]


class Not(Expr, frozen=True, eq=False):
    arg: Expr


class IsTest(Correctable, frozen=True, eq=False):
    """`arg IS [NOT] test`; also ISNULL and NOTNULL."""

    arg: Expr
    test: Lit["NULL", "TRUE", "FALSE", "UNKNOWN"]
    negated: bool = False


class IsDistinct(Expr, frozen=True, eq=False):
    """`left IS DISTINCT FROM right`, or IS NOT DISTINCT FROM if `negated` is set."""

    left: Expr
    right: Expr
    negated: bool = False


LikeKind = Lit["LIKE", "ILIKE", "SIMILAR TO"]


class Like(Correctable, frozen=True, eq=False):
    kind: LikeKind
    arg: Expr
    pattern: Expr
    escape: Expr | None = None
    negated: bool = False


class Between(Correctable, frozen=True, eq=False):
    arg: Expr
    low: Expr
    high: Expr
    symmetric: bool = False
    negated: bool = False


class InList(Expr, frozen=True, eq=False):
    arg: Expr
    items: tuple[Expr, ...]
    negated: bool = False


class InSubquery(Expr, frozen=True, eq=False):
    arg: Expr
    query: Query
    negated: bool = False


class QuantifiedArray(Qualifiable, frozen=True, eq=False):
    """`left op ANY (array)`, `left op ALL (array)`; SOME is ANY. `op` may be LIKE, ILIKE, NOT LIKE, NOT ILIKE."""

    op: str
    quantifier: Lit["ANY", "ALL"]
    left: Expr
    array: Expr


class QuantifiedSubquery(Qualifiable, frozen=True, eq=False):
    op: str
    quantifier: Lit["ANY", "ALL"]
    left: Expr
    query: Query


Operation = Binary | QuantifiedArray | QuantifiedSubquery


class Exists(Expr, frozen=True, eq=False):
    query: Query


class ScalarSubquery(Expr, frozen=True, eq=False):
    query: Query


class ArraySubquery(Expr, frozen=True, eq=False):
    """`ARRAY(SELECT …)`."""

    query: Query


class ArrayExpr(Expr, frozen=True, eq=False):
    """`ARRAY[…]`; nested brackets are nested ArrayExprs."""

    items: tuple[Expr, ...]


class Subscript(Expr, frozen=True, eq=False):
    """`base[index]`."""

    base: Expr
    index: Expr
    enclosed: bool = False
    """Whether the expression is in parentheses, like the `a[1]` in `(a[1])[2]`.

    The `[2]` then subscripts the result of `a[1]`, whereas `a[1][2]` is one access to a two-dimensional array.
    """


class Slice(Expr, frozen=True, eq=False):
    """`base[lower:upper]`."""

    base: Expr
    lower: Expr | None
    upper: Expr | None
    enclosed: bool = False


class FieldSelect(Expr, frozen=True, eq=False):
    """`(base).field`; `(base).*` has field "*"."""

    base: Expr
    field: str


class RowExpr(Expr, frozen=True, eq=False):
    """A row constructor: `ROW(…)` or `(a, b, …)`.

    `names` holds the field names. The parser leaves it empty: it is set only for a whole-row reference to a join in a
    view or expression that is stored in the catalog.
    """

    items: tuple[Expr, ...]
    names: tuple[str, ...] = ()
    has_key_word: bool = False
    """Whether it is written with ROW. In a grouping set it is then one key, and otherwise a list of keys."""


class When(Node, frozen=True, eq=False):
    condition: Expr
    result: Expr


class Case(Expr, frozen=True, eq=False):
    operand: Expr | None
    whens: tuple[When, ...]
    otherwise: Expr | None = None


class Cast(Correctable, frozen=True, eq=False):
    """`CAST(a AS t)`, `a::t`, `t 'literal'`."""

    arg: Expr
    type: TypeName


class Collate(Expr, frozen=True, eq=False):
    arg: Expr
    collation: Name


class NamedArg(Expr, frozen=True, eq=False):
    """`name => value` in a function call."""

    name: str
    value: Expr


class FrameBound(Node, frozen=True, eq=False):
    """The start or end of a window frame; `offset` is the 5 in `5 PRECEDING`."""

    kind: Lit["UNBOUNDED", "CURRENT", "OFFSET"]
    preceding: bool = True
    offset: Expr | None = None


class Frame(Node, frozen=True, eq=False):
    """A window frame. If `end` is None, the frame ends at the current row."""

    mode: Lit["RANGE", "ROWS", "GROUPS"]
    start: FrameBound
    end: FrameBound | None = None
    exclude: Lit["CURRENT", "GROUP", "TIES"] | None = None


class WindowSpec(Node, frozen=True, eq=False):
    """A window definition, after OVER or in the WINDOW clause.

    `base` names an existing window that it extends, as in `OVER (w ORDER BY a)`. `named` is set for a plain reference
    without parentheses, as in `OVER w`.
    """

    base: str | None = None
    partition_by: tuple[Expr, ...] = ()
    order_by: tuple[SortKey, ...] = ()
    frame: Frame | None = None
    named: bool = False


class NamedWindow(Node, frozen=True, eq=False):
    """One `name AS (…)` entry of the WINDOW clause."""

    name: str
    spec: WindowSpec


class FunctionCall(Correctable, frozen=True, eq=False):
    """A call of a function or an aggregate. `star` is set for `count(*)`.

    COALESCE, NULLIF, GREATEST and LEAST are also represented as calls.
    """

    name: tuple[str, ...]
    args: tuple[Expr, ...] = ()
    distinct: bool = False
    star: bool = False
    variadic: bool = False
    order_by: tuple[SortKey, ...] = ()
    filter: Expr | None = None
    over: WindowSpec | None = None
    within: tuple[SortKey, ...] = ()
    """WITHIN GROUP (ORDER BY …)"""
    oid: int = 0
    """The id of a user-defined function, or `BUILT_IN`.

    It is set only if this node was rebuilt from a view or expression stored in the catalog, and is otherwise 0.
    """


class GroupingSet(Expr, frozen=True, eq=False):
    """ROLLUP (…), CUBE (…) or GROUPING SETS (…) in GROUP BY.

    GROUP BY DISTINCT, which removes duplicate grouping sets, is represented by a node DISTINCT without items.
    """

    kind: Lit["ROLLUP", "CUBE", "SETS", "DISTINCT"]
    items: tuple[Expr, ...]


class SqlValueFunction(Expr, frozen=True, eq=False):
    """A function that SQL writes as a keyword, without an argument list. `name` is in lower case.

    These are `current_date`, `current_time`, `current_timestamp`, `localtime`, `localtimestamp`, `current_user`,
    `user`, `session_user`, `system_user`, `current_role`, `current_catalog` and `current_schema`.
    """

    name: str
    precision: int | None = None


# --- queries ---------------------------------------------------------------------------------------------------


class SortKey(Node, frozen=True, eq=False):
    """One item of ORDER BY. If `nulls` is None, NULLs come last in ascending order and first in descending order."""

    expr: Expr
    descending: bool = False
    nulls: Lit["FIRST", "LAST"] | None = None

    @property
    def operator(self) -> str:
        """The operator that is true if its left operand comes first."""
        return ">" if self.descending else "<"


class PatternSortKey(SortKey, frozen=True, eq=False):
    """An item with `USING ~<~` or `USING ~>~`, which orders text by code point whatever its collation."""

    @property
    def operator(self) -> str:
        return "~>~" if self.descending else "~<~"


class Target(Node, frozen=True, eq=False):
    """One item of a target list or of RETURNING."""

    expr: Expr
    alias: str | None = None


class Alias(Node, frozen=True, eq=False):
    name: str
    columns: tuple[str, ...] = ()


class FromItem(Node, frozen=True, eq=False):
    pass


class TableRef(FromItem, frozen=True, eq=False):
    name: Name
    alias: Alias | None = None


class SampledTable(FromItem, frozen=True, eq=False):
    """`table TABLESAMPLE method (args) REPEATABLE (seed)`."""

    table: TableRef
    method: Name
    args: tuple[Expr, ...]
    seed: Expr | None = None


class SubqueryRef(FromItem, frozen=True, eq=False):
    query: Query
    alias: Alias | None = None
    lateral: bool = False


class ColumnType(Node, frozen=True, eq=False):
    """An item of the column definition list of a function in FROM."""

    name: str
    type: TypeName


class FunctionRef(FromItem, frozen=True, eq=False):
    """A function call in FROM, such as `generate_series(1, 3) AS g(n)`. `ordinality` stands for WITH ORDINALITY."""

    call: FunctionCall | SqlValueFunction
    alias: Alias | None = None
    lateral: bool = False
    ordinality: bool = False
    more_calls: tuple[FunctionCall, ...] = ()
    """The calls after the first in `ROWS FROM (f(), g(), …)`.

    Their results are placed side by side, and shorter ones are padded with NULL.
    """
    definitions: tuple[ColumnType, ...] = ()
    """The column definition list, as in `AS x(a int, b text)`."""

    @property
    def defines_inside(self) -> bool:
        """Whether the column definition list can be written only inside ROWS FROM."""
        return bool(self.definitions and (self.ordinality or (self.alias and self.alias.columns)))


class Join(FromItem, frozen=True, eq=False):
    """A join. A CROSS join has neither ON nor USING. `using` is () without USING. A parenthesized join may have an
    alias.
    """

    kind: Lit["INNER", "LEFT", "RIGHT", "FULL", "CROSS"]
    left: FromItem
    right: FromItem
    on: Expr | None = None
    using: tuple[str, ...] = ()
    natural: bool = False
    alias: Alias | None = None
    using_alias: str | None = None
    """The name in `USING (…) AS name`, which serves as a table alias for the join columns."""


class Locking(Node, frozen=True, eq=False):
    strength: Lit["UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"]
    of: tuple[Name, ...] = ()
    wait: Lit["BLOCK", "NOWAIT", "SKIP LOCKED"] = "BLOCK"


class Search(Node, frozen=True, eq=False):
    """`SEARCH DEPTH|BREADTH FIRST BY by SET column`."""

    depth_first: bool
    by: tuple[str, ...]
    column: str


class Cycle(Node, frozen=True, eq=False):
    """`CYCLE by SET mark TO marked DEFAULT unmarked USING path`."""

    by: tuple[str, ...]
    mark: str
    marked: Expr
    unmarked: Expr
    path: str


class CommonTable(Node, frozen=True, eq=False):
    """One WITH item, whose query may be DML. `materialized` is None if it was not specified."""

    name: str
    columns: tuple[str, ...]
    query: Query | Insert | Update | Delete | Merge
    materialized: bool | None = None
    recursive: bool = False
    """A recursive CTE may reference itself and the other items of its WITH."""
    search: Search | None = None
    cycle: Cycle | None = None


class Into(Node, frozen=True, eq=False):
    """The table that SELECT … INTO creates."""

    name: Name
    persistence: Lit["PERMANENT", "UNLOGGED", "TEMPORARY"] = "PERMANENT"


class Select(Node, frozen=True, eq=False):
    """A SELECT without WITH, ORDER BY, LIMIT, OFFSET and locking clauses, which are stored in the enclosing `Query`.

    For a plain DISTINCT, `distinct_on` is empty.
    """

    targets: tuple[Target, ...]
    from_: tuple[FromItem, ...] = ()
    where: Expr | None = None
    group_by: tuple[Expr, ...] = ()
    having: Expr | None = None
    distinct: bool = False
    distinct_on: tuple[Expr, ...] = ()
    as_of: Expr | None = None
    """AS OF SYSTEM TIME, after FROM."""
    windows: tuple[NamedWindow, ...] = ()
    into: Into | None = None
    """The INTO clause. It is allowed only in a top-level SELECT, which the parser turns into CREATE TABLE AS."""


class Values(Node, frozen=True, eq=False):
    rows: tuple[tuple[Expr, ...], ...]


class SetOperation(Node, frozen=True, eq=False):
    """UNION, INTERSECT or EXCEPT.

    A parenthesized operand with its own ORDER BY, LIMIT or WITH is a `Query`. Any other operand is just a query body.
    """

    op: Lit["UNION", "INTERSECT", "EXCEPT"]
    all: bool
    operands: tuple[QueryBody, ...]
    """Two or more operands, combined from left to right. A chain of the same operator is a single node."""

    @property
    def left(self) -> QueryBody:
        """The left operand of the last operator: for `a UNION b UNION c`, this is `a UNION b`."""
        before = self.operands[:-1]
        return before[0] if len(before) == 1 else msgspec.structs.replace(self, operands=before)

    @property
    def right(self) -> QueryBody:
        return self.operands[-1]


class Query(Statement, frozen=True, eq=False):
    """A SELECT, VALUES, TABLE t (as SELECT *) or set operation, with the clauses that apply to its result."""

    body: QueryBody
    with_: tuple[CommonTable, ...] = ()
    order_by: tuple[SortKey, ...] = ()
    limit: Expr | None = None
    offset: Expr | None = None
    with_ties: bool = False
    locking: tuple[Locking, ...] = ()


QueryBody = Select | Values | SetOperation | Query


# --- data changes ----------------------------------------------------------------------------------------------


class Assignment(Node, frozen=True, eq=False):
    """One assignment in SET. The value of `(a, b) = (e, f)` is a RowExpr, and of `(a, b) = (SELECT …)` a
    ScalarSubquery.
    """

    columns: tuple[str, ...]
    value: Expr
    multiple: bool = False
    """Whether the columns are written in parentheses, as in `(a, b) = …`."""
    target: Expr | None = None
    """The target expression if only an element or field is assigned, such as `a[1]` in `SET a[1] = e`."""
    parts: tuple[Expr | None, ...] = ()
    """The `target` of each column in parentheses, if any of them has one."""

    @property
    def targets(self) -> tuple[Expr | None, ...]:
        """The assigned part of each column, or None if the whole column is assigned."""
        return self.parts or (self.target,) * len(self.columns)


class IndexElement(Node, frozen=True, eq=False):
    """A key of an index or of an ON CONFLICT target. `expr` is a `ColumnRef` for a plain column."""

    expr: Expr
    descending: bool = False
    nulls: Lit["FIRST", "LAST"] | None = None
    opclass: str = ""


class OnConflict(Node, frozen=True, eq=False):
    """ON CONFLICT. `action` is NOTHING or UPDATE.

    The optional conflict target is either a list of index elements (with `target_where`) or a constraint name.
    """

    action: Lit["NOTHING", "UPDATE"]
    elements: tuple[IndexElement, ...] = ()
    target_where: Expr | None = None
    constraint: str | None = None
    assignments: tuple[Assignment, ...] = ()
    where: Expr | None = None


class RowAlias(Node, frozen=True, eq=False):
    """`OLD AS alias` or `NEW AS alias` in `RETURNING WITH (…)`. `row` is "old" or "new"."""

    row: str
    alias: str


class Insert(Statement, frozen=True, eq=False):
    """INSERT. `source` is None for DEFAULT VALUES, and `columns` is () without a column list."""

    table: Name
    alias: str | None
    columns: tuple[str, ...]
    column_positions: tuple[int, ...]
    source: Query | None
    on_conflict: OnConflict | None = None
    returning: tuple[Target, ...] = ()
    with_: tuple[CommonTable, ...] = ()
    overriding: Lit["SYSTEM", "USER"] | None = None
    parts: tuple[Expr | None, ...] = ()
    """For each entry of `columns`, the element or field that it assigns (`a[1]`, `a.f`), or None for a whole column.

    The tuple is empty if all entries are whole columns.
    """
    row_aliases: tuple[RowAlias, ...] = ()


class FilteredInsert(Insert, frozen=True, eq=False):
    """The INSERT of a COPY FROM that has a WHERE clause."""

    where: Expr | None = None


class CurrentOf(Expr, frozen=True, eq=False):
    """CURRENT OF, as the whole WHERE clause of an UPDATE or DELETE."""

    cursor: str


class Update(Statement, frozen=True, eq=False):
    table: Name
    alias: str | None
    assignments: tuple[Assignment, ...]
    from_: tuple[FromItem, ...] = ()
    where: Expr | None = None
    returning: tuple[Target, ...] = ()
    with_: tuple[CommonTable, ...] = ()
    row_aliases: tuple[RowAlias, ...] = ()


class Delete(Statement, frozen=True, eq=False):
    table: Name
    alias: str | None
    using: tuple[FromItem, ...] = ()
    where: Expr | None = None
    returning: tuple[Target, ...] = ()
    with_: tuple[CommonTable, ...] = ()
    row_aliases: tuple[RowAlias, ...] = ()


class MergeWhen(Node, frozen=True, eq=False):
    """One WHEN [NOT] MATCHED clause of MERGE.

    `action` is an INSERT, UPDATE or DELETE node with an empty table name, or None for DO NOTHING.
    """

    matched: bool
    condition: Expr | None
    action: Insert | Update | Delete | None
    by_source: bool = False
    """Whether the clause is NOT MATCHED BY SOURCE, for the target's rows that no source row matches."""


class Merge(Statement, frozen=True, eq=False):
    table: Name
    alias: str | None
    source: FromItem
    on: Expr
    whens: tuple[MergeWhen, ...]
    with_: tuple[CommonTable, ...] = ()
    returning: tuple[Target, ...] = ()
    row_aliases: tuple[RowAlias, ...] = ()
