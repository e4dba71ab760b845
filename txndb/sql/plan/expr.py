"""Bound expressions: names resolved to columns, operators and functions to overloads, types known everywhere.

A column is named by an id that is unique within one statement's plan, so that moving an expression to another place in
the plan never rewrites it. Equality is structural (GROUP BY matching relies on it); positions are not part of it.

Invariants:
1. After binding no expression is of type unknown, except a NULL or parameter whose type nothing determines.
2. A column of an enclosing query is a parameter numbered from `OUTER_PARAM` on, set by the `Apply` that runs it.
3. Aggregates and subqueries do not occur in a finished plan: the binder replaces them by columns of the operator
   that computes them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql import functions
from txndb.sql.bridge import yield_point
from txndb.sql.types.core import SqlType

OUTER_PARAM: Final = 1 << 17
"""Parameters from this index on are columns of enclosing queries."""


class Expr(msgspec.Struct, frozen=True):
    """Base of bound expressions."""

    type: SqlType

    def children(self) -> tuple[Expr, ...]:
        """The argument expressions."""
        return ()

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        """The same expression over other arguments."""
        return self


class _Unary(Expr, frozen=True):
    arg: Expr

    def children(self) -> tuple[Expr, ...]:
        return (self.arg,)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return msgspec.structs.replace(self, arg=children[0])


class _Variadic(Expr, frozen=True):
    args: tuple[Expr, ...]

    def children(self) -> tuple[Expr, ...]:
        return self.args

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return msgspec.structs.replace(self, args=children)


class Const(Expr, frozen=True):
    """A constant in its internal representation, or None for NULL. 1.0 and 1.00 are different constants, as are 0 and
    -0.
    """

    value: Datum

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Const)
            and self.type == other.type
            and (self.value is other.value or repr(self.value) == repr(other.value))
        )

    def __hash__(self) -> int:
        return hash(repr(self.value))


class Untyped(Const, frozen=True):
    """A quoted literal of unknown type, which is parsed once its type is known. `position` locates a parse error."""

    position: int = 0
    is_national: bool = False

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Untyped) and other.value == self.value

    def __hash__(self) -> int:
        return hash(self.value)


class Param(Expr, frozen=True):
    """A parameter, with an index from 0.

    The client's parameters come first, then those that replaced literals so that statements can share a plan. Indexes
    from `OUTER_PARAM` on stand for columns of enclosing queries.
    """

    index: int


class Col(Expr, frozen=True):
    """A reference to a column that an input operator produces."""

    id: int
    name: str = ""
    nullable: bool = True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Col) and other.id == self.id

    def __hash__(self) -> int:
        return self.id


class Call(Expr, frozen=True):
    """A function, operator or cast applied to arguments. `source` is a Python template over {0}, {1}, …

    Calls that are written alike are equal even if volatile, so that GROUP BY and ORDER BY can match an output column.
    """

    name: str
    args: tuple[Expr, ...]
    fn: Callable[..., Datum]
    source: str | None = None
    strict: bool = True
    volatility: str = "i"
    """The function's volatility: "i" for immutable, "s" for stable or "v" for volatile."""
    needs: str | None = None
    operator: bool = False
    cast: bool = False
    never_null: bool = False
    """The result is not NULL unless an argument is. Strictness does not imply this: `j ->> 'k'` is strict."""
    is_unlike_stored: bool = False
    """Whether the call may have another value in a statement than in a definition (`binder.scalar.revisions`)."""

    def children(self) -> tuple[Expr, ...]:
        return self.args

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return msgspec.structs.replace(self, args=children)

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Call)
            and self.name == other.name
            and self.type == other.type
            and self.args == other.args
            and self.is_unlike_stored == other.is_unlike_stored
        )

    def __hash__(self) -> int:
        return hash((self.name, self.args))


class And(_Variadic, frozen=True):
    """Conjunction; at least two arguments."""


class Or(_Variadic, frozen=True):
    """Disjunction; at least two arguments."""


class Not(_Unary, frozen=True):
    """Negation."""


class IsTest(_Unary, frozen=True):
    """`arg IS [NOT] NULL|TRUE|FALSE|UNKNOWN`."""

    test: str
    negated: bool


class IsDistinct(Expr, frozen=True):
    """`left IS [NOT] DISTINCT FROM right`. `equal` is the bound call `left = right`, which holds both operands."""

    equal: Call
    negated: bool

    def children(self) -> tuple[Expr, ...]:
        return self.equal.args

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return IsDistinct(self.type, msgspec.structs.replace(self.equal, args=children), self.negated)


class InList(Expr, frozen=True):
    """`arg IN (items)` where all are of one type with plain Python equality."""

    arg: Expr
    items: tuple[Expr, ...]

    def children(self) -> tuple[Expr, ...]:
        return (self.arg, *self.items)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return InList(self.type, children[0], children[1:])


class InSet(Expr, frozen=True):
    """`arg IN (subquery)`. `members` is the column in which an `Apply` puts the subquery's rows, as a `MemberSet`."""

    arg: Expr
    members: Expr

    def children(self) -> tuple[Expr, ...]:
        return (self.arg, self.members)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return InSet(self.type, children[0], children[1])


class Case(Expr, frozen=True):
    """Searched CASE: pairs of condition and result, then the ELSE (a NULL constant if none)."""

    whens: tuple[tuple[Expr, Expr], ...]
    otherwise: Expr

    def children(self) -> tuple[Expr, ...]:
        return (*(e for pair in self.whens for e in pair), self.otherwise)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        pairs = tuple((children[i], children[i + 1]) for i in range(0, len(children) - 1, 2))
        return Case(self.type, pairs, children[-1])


class Let(Expr, frozen=True):
    """The expression `body`, in which `Operand` stands for `value`. `value` is evaluated only once."""

    value: Expr
    body: Expr

    def children(self) -> tuple[Expr, ...]:
        return (self.value, self.body)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return type(self)(self.type, *children)


class CheckElements(Let, frozen=True):
    """Evaluates to the array `value`, after checking each element, for example against a domain.

    The check `body` runs with the element as its `Operand`. It may raise an error, and its result is ignored.
    """


class Operand(Expr, frozen=True):
    """A placeholder that stands for the `value` of the innermost enclosing `Let`."""


class Coalesce(_Variadic, frozen=True):
    """The first argument that is not NULL."""


class MinMax(_Variadic, frozen=True):
    """GREATEST or LEAST: NULLs are ignored. `less` compares two values of the type."""

    greatest: bool
    less: Callable[[Datum, Datum], Datum]


class Quantified(Expr, frozen=True):
    """`left op ANY|ALL (array)`; `compare` is the operator's function on two non-NULL values."""

    left: Expr
    array: Expr
    compare: Callable[[Datum, Datum], Datum]
    name: str
    all: bool

    def children(self) -> tuple[Expr, ...]:
        return (self.left, self.array)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return msgspec.structs.replace(self, left=children[0], array=children[1])


class MakeArray(Expr, frozen=True):
    """An `ARRAY[…]` constructor, or a `ROW(…)` constructor if `type` is a row type."""

    items: tuple[Expr, ...]
    names: tuple[str, ...] = ()
    """The field names, if this is the row of a table."""

    def children(self) -> tuple[Expr, ...]:
        return self.items

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return MakeArray(self.type, children, self.names)


class Subscript(Expr, frozen=True):
    """`base[index]`, or NULL if out of bounds. Indexes start at 1, or at 0 for int2vector and oidvector."""

    base: Expr
    index: Expr
    origin: int = 1

    def children(self) -> tuple[Expr, ...]:
        return (self.base, self.index)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return Subscript(self.type, children[0], children[1], self.origin)


class Aggregate(Expr, frozen=True):
    """An aggregate call; the binder replaces it by a column of an `Aggregation`."""

    name: str
    args: tuple[Expr, ...]
    spec: functions.Aggregate
    distinct: bool = False
    filter: Expr | None = None
    order_by: tuple[tuple[Expr, bool, bool], ...] = ()
    distinct_by_order: bool = False
    """Whether DISTINCT compares the keys of `order_by`, because `args` holds only the JSON text of the arguments."""

    def children(self) -> tuple[Expr, ...]:
        extra = () if self.filter is None else (self.filter,)
        return (*self.args, *extra, *(key for key, _, _ in self.order_by))

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        count = len(self.args)
        rest = children[count:]
        condition = None
        if self.filter is not None:
            condition = rest[0]
            rest = rest[1:]
        keys = tuple((e, d, n) for e, (_, d, n) in zip(rest, self.order_by, strict=True))
        return msgspec.structs.replace(self, args=children[:count], filter=condition, order_by=keys)

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, Aggregate)
            and (self.name, self.distinct, self.filter) == (other.name, other.distinct, other.filter)
            and self.args == other.args
            and self.order_by == other.order_by
            and not is_volatile(self)
        )

    def __hash__(self) -> int:
        return hash((self.name, self.args))


class Grouping(_Variadic, frozen=True):
    """A GROUPING(…) call: a bit mask of the arguments that the current grouping set does not group by.

    The binder replaces it with a column or a constant.
    """


class Frame(msgspec.Struct, frozen=True):
    """A window frame: the rows that a window function sees. By default it ends at the current row's last peer.

    `start` and `end` are each "unbounded preceding", "preceding", "current", "following" or "unbounded following".
    `first` and `last` are their offsets. In RANGE mode with offsets, `value` is the sort key, and `low` and `high`
    compute the key values at which the frame starts and ends.
    """

    mode: str = "RANGE"
    start: str = "unbounded preceding"
    end: str = "current"
    first: Expr | None = None
    last: Expr | None = None
    exclude: str = ""
    value: Expr | None = None
    low: Expr | None = None
    high: Expr | None = None


class SetCall(Expr, frozen=True):
    """A call of a set-returning function in an expression. The binder replaces it with columns of a `FunctionScan`."""

    maker: str
    """The executor's name for the function."""
    args: tuple[Expr, ...]
    results: tuple[tuple[SqlType, str], ...]
    position: int = 0

    def children(self) -> tuple[Expr, ...]:
        return self.args

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        return SetCall(self.type, self.maker, children, self.results, self.position)

    def __eq__(self, other: object) -> bool:
        """Compare two calls, ignoring their positions."""
        if not isinstance(other, SetCall):
            return NotImplemented
        return (self.maker, self.args, self.results) == (other.maker, other.args, other.results)

    def __hash__(self) -> int:
        return hash((self.maker, self.args))


class WindowCall(Expr, frozen=True):
    """A call with OVER; the binder replaces it by a column of a `Window`."""

    name: str
    args: tuple[Expr, ...]
    spec: Any
    """The `functions.Aggregate` that declares the function, or None if it is not an aggregate."""
    filter: Expr | None
    partition: tuple[Expr, ...]
    order: tuple[tuple[Expr, bool, bool], ...]
    """The window's ORDER BY items, each as (key, descending, NULLs first)."""
    frame: Frame

    def children(self) -> tuple[Expr, ...]:
        frame = self.frame
        some = [e for e in (self.filter, frame.value, frame.low, frame.high) if e is not None]
        return (*self.args, *self.partition, *(key for key, _, _ in self.order), *some)

    def with_children(self, children: tuple[Expr, ...]) -> Expr:
        left = iter(children)
        args = tuple(next(left) for _ in self.args)
        partition = tuple(next(left) for _ in self.partition)
        order = tuple((next(left), descending, first) for _, descending, first in self.order)
        frame = self.frame
        condition, value, low, high = (
            next(left) if e is not None else None for e in (self.filter, frame.value, frame.low, frame.high)
        )
        frame = msgspec.structs.replace(frame, value=value, low=low, high=high)
        return msgspec.structs.replace(
            self, args=args, partition=partition, order=order, filter=condition, frame=frame
        )


_LEAVES: Final = (Col, Const, Param)


def walk(expr: Expr) -> Iterator[Expr]:
    """Yield the expression and all its subexpressions."""
    stack = [expr]
    while stack:
        node = stack.pop()
        yield node
        if children := node.children():
            yield_point(len(children))
            stack += children


def transform(expr: Expr, fn: Callable[[Expr], Expr | None]) -> Expr:
    """Rewrite an expression top-down, replacing each node for which `fn` returns an expression.

    A replacement is not visited further. Where `fn` returns None, the node's children are rewritten.
    """
    yield_point()
    replaced = fn(expr)
    if replaced is not None:
        return replaced
    children = expr.children()
    if not children:
        return expr
    rebuilt = tuple(transform(child, fn) for child in children)
    if all(new is old for new, old in zip(rebuilt, children, strict=True)):
        return expr
    return expr.with_children(rebuilt)


def columns_of(expr: Expr) -> dict[int, Col]:
    """The columns an expression refers to, by id, in order of appearance."""
    if type(expr) is Col:
        return {expr.id: expr}
    if type(expr) in _LEAVES:
        return {}
    return {node.id: node for node in walk(expr) if isinstance(node, Col)}


def is_volatile(expr: Expr) -> bool:
    """Return whether the expression calls a volatile function, so that two evaluations may give different values."""
    return type(expr) not in _LEAVES and any(
        isinstance(node, Call) and node.volatility == "v" for node in walk(expr)
    )


def needs_grouping(expr: Expr) -> bool:
    """Whether the expression contains an aggregate or GROUPING call."""
    return any(isinstance(node, Aggregate | Grouping) for node in walk(expr))


class ExprIndex:
    """A hash index over a list of expressions, for finding an expression's position without a linear search."""

    def __init__(self, exprs: Iterable[Expr] = ()) -> None:
        self._count = 0
        self._by_identity: dict[int, int] = {}
        self._by_outline: dict[tuple[object, ...], list[tuple[Expr, int]]] = {}
        for expr in exprs:
            self.append(expr)

    @staticmethod
    def _outline(expr: Expr) -> tuple[object, ...]:
        """Return a hashable value that equal expressions share. Not all expressions are hashable themselves."""
        return tuple(
            hash(node) if isinstance(node, Col | Const | Param) else type(node) for node in walk(expr)
        )

    def append(self, expr: Expr) -> None:
        self._by_identity.setdefault(id(expr), self._count)
        self._by_outline.setdefault(self._outline(expr), []).append((expr, self._count))
        self._count += 1

    def get(self, expr: Expr) -> int | None:
        """Return the position of the expression itself, or else of the first that is equal to it."""
        at = self._by_identity.get(id(expr))
        if at is not None:
            return at
        return next(
            (at for other, at in self._by_outline.get(self._outline(expr), ()) if other == expr), None
        )

    def __getitem__(self, expr: Expr) -> int:
        at = self.get(expr)
        assert at is not None
        return at

    def add(self, expr: Expr) -> bool:
        """Append the expression unless it is already present, and return whether it was appended.

        A volatile expression counts as present only if the very same object is, since two `random()` calls are not
        duplicates.
        """
        is_new = id(expr) not in self._by_identity and (self.get(expr) is None or is_volatile(expr))
        if is_new:
            self.append(expr)
        return is_new


def conjuncts(*exprs: Expr | None) -> list[Expr]:
    """Flatten nested ANDs into one list of conditions, skipping any argument that is None."""
    parts: list[Expr] = []
    for expr in exprs:
        if expr is not None:
            parts += conjuncts(*expr.args) if isinstance(expr, And) else [expr]
    return parts


class SubqueryFailure(msgspec.Struct, frozen=True):
    """The error of a subquery in a conditional branch, held as its result and raised only if that result is read.

    Unlike an exception, it can be spilled to disk with its row.
    """

    code: str
    message: str
    texts: dict[str, str]
    """The error's other fields, by name."""

    @classmethod
    def of(cls, error: SqlError) -> SubqueryFailure:
        names = ("detail", "hint", "schema", "table", "column", "datatype", "constraint")
        return cls(error.code, error.message, {name: getattr(error, name) for name in names})

    def error(self) -> SqlError:
        return SqlError(self.code, self.message, position=0, **self.texts)


class MemberSet:
    """The result of a subquery in IN or = ANY: hashed non-NULL members, and whether NULL was among them."""

    __slots__ = ("_with_nulls", "has_null", "members")

    def __init__(self, values: list[Datum], new_set: Callable[[], Any] = set) -> None:
        """`new_set` may return a set that can spill."""
        self.members = new_set()
        self.has_null = False
        self._with_nulls = new_set()
        self.extend(values)

    def extend(self, values: list[Datum]) -> None:
        members = [value if value == value else "NaN" for value in values if value is not None]
        self.members.update(members)
        self.has_null |= len(members) < len(values)
        if members and isinstance(members[0], tuple):
            self._with_nulls.update([member for member in members if None in member])

    def test(self, value: Datum) -> bool | None:
        """`value IN (members)` in three-valued logic."""
        if value is None:
            return None if self.members or self.has_null else False
        if (value if value == value else "NaN") in self.members:
            return True
        return None if self.has_null else False

    def test_row(self, row: tuple[Datum, ...]) -> bool | None:
        """Like `test`, for members that are rows. The result is NULL if a member differs from `row` only by NULLs."""
        whole = None not in row
        if whole and row in self.members:
            return True
        for member in self._with_nulls if whole else self.members:
            if all(a is None or b is None or a == b for a, b in zip(row, member, strict=True)):
                return None
        return False
