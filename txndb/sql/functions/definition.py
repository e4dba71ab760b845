"""The records that declare built-in functions, operators and aggregates.

    Function("lpad", (TEXT, INT4, TEXT), TEXT, strings.lpad, optional=1)

A resolved call is described by the same record, with concrete types in place of the polymorphic ones.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any, Literal

from txndb.datum import Datum
from txndb.sql.types.casts import find_cast
from txndb.sql.types.core import TEXT, SqlType

Types = tuple[SqlType, ...]
Implementation = Callable[..., Datum]


def identity(value: Datum) -> Datum:
    return value


def swapped(fn: Callable[[Datum, Datum], Datum]) -> Callable[[Datum, Datum], Datum]:
    """Return the commutator of a binary operator."""
    return lambda a, b: fn(b, a)


@dataclass(frozen=True, slots=True)
class Generic:
    """An implementation that depends on the argument types. Resolution calls it once to get the real one."""

    specialize: Callable[[Types], Implementation]
    needs: Callable[[Types], str | None] | None = None
    """Computes `Function.needs`, if that depends on the types too."""

    def __call__(self, types: Types) -> Implementation:
        return self.specialize(types)


def with_types(fn: Implementation) -> Generic:
    """Adapt `fn`, which takes the argument types before its other arguments."""
    return Generic(lambda types: partial(fn, types))


def with_text_cast(position: int, fn: Implementation) -> Generic:
    """Adapt `fn` so that the argument at `position` may have any type, which is cast to text."""

    def needs(types: Types) -> str | None:
        cast = find_cast(types[position], TEXT)
        return cast.needs if cast else None

    def specialize(types: Types) -> Implementation:
        cast = find_cast(types[position], TEXT)
        if cast is None or cast.fn is None:
            return fn
        convert = cast.fn
        start = 1 if cast.needs else 0

        def call(*given: Any) -> Any:
            values = list(given[start:])
            if values[position] is not None:
                values[position] = convert(*given[:start], values[position])
            return fn(*values)

        return call

    return Generic(specialize, needs)


@dataclass(frozen=True, slots=True)
class Builtin:
    """The fields that all kinds of built-in have."""

    name: str
    arg_types: Types
    result: SqlType
    _: KW_ONLY
    strict: bool = True
    """A strict function returns NULL for a NULL argument without being called. A strict aggregate skips the row."""
    aliases: tuple[str, ...] = ()
    optional: int = 0
    """How many of the last arguments may be left out. The implementation has defaults for them."""
    parameters: str = ""
    """The names for named notation, as in "path vars={} silent". A default is needed only to skip a parameter."""
    variadic: SqlType | None = None
    """The type of further arguments, of which there must be at least `min_variadic`."""
    min_variadic: int = 1
    extension: str = ""
    """The extension that it is a member of. The registry sets it for overloads that take an extension's type."""

    @property
    def args(self) -> tuple[int, ...]:
        """The oids of the argument types."""
        return tuple([type_.oid for type_ in self.arg_types])


@dataclass(frozen=True, slots=True)
class Function(Builtin):
    """A scalar function."""

    fn: Implementation
    _: KW_ONLY
    source: str | None = None
    """Python that compiled expressions use in place of a call of `fn`: a template over {0}, {1} and `types.RUNTIME`."""
    needs: str | None = None
    """The context that the function reads: session, txn_time, clock or rand. If set, `fn` takes an `EvalContext`
    first.
    """
    volatility: Literal["i", "s", "v"] = "i"
    """The volatility, as in pg_proc.provolatile. The registry increases it if `needs` implies more."""
    never_null: bool = False
    """The result is not NULL unless an argument is, so compiled code need not test it."""
    is_slow: bool = False
    """Whether a call may take many milliseconds. It then has yield points, so its statement must run under
    `sql.bridge`.
    """


@dataclass(frozen=True, slots=True)
class Operator(Function):
    """An operator, named by its symbol. It is a prefix operator if it has one argument."""


@dataclass(frozen=True, slots=True)
class SetFunction(Function):
    """A set-returning function. `fn` returns an iterable of tuples."""

    _: KW_ONLY
    columns: tuple[tuple[SqlType, str], ...] = ()
    """The result columns. The default is one column of the result type, named after the function."""


@dataclass(frozen=True, slots=True)
class Aggregate(Builtin):
    """An aggregate. Its state starts as `init()`, becomes `step(state, *args)` for each row, and goes to `final`.

    States are None, numbers, strings, bytes and lists of these, so that partial ones can be sent between nodes.
    """

    step: Implementation
    _: KW_ONLY
    init: Callable[[], Any] = lambda: None
    final: Callable[[Any], Datum] = identity
    combine: Implementation | None = None
    """Merges the states of two disjoint sets of rows. An aggregate that depends on the order of rows has none."""
    prepare: str = ""
    """The name of a function that turns the call's arguments into the single argument of `step`."""
    ordered_set: bool = False
    """Whether it is called with WITHIN GROUP. The aggregated argument then comes first, before the direct ones."""


@dataclass(frozen=True, slots=True)
class WindowFunction(Builtin):
    """A function that needs OVER. `executor.operators.window` computes it over the rows of a partition."""


@dataclass(frozen=True, slots=True)
class CatalogFunction(Function):
    """A function that takes a `CatalogContext` first, such as pg_get_userbyid. The layer that implements it registers
    it with `VirtualSchemas`. Its overloads differ in their numbers of arguments, which are coerced as on assignment."""

    _: KW_ONLY
    volatility: Literal["i", "s", "v"] = "s"
    """A volatile function is evaluated at every call, and may have to wait."""
    columns: tuple[tuple[SqlType, str], ...] = ()
    """The result columns of a set-returning function, which returns a list of tuples."""
    with_env: bool = False
    """Whether the first argument is the whole `EvalContext` instead of a `CatalogContext`."""
    reads_catalog: bool = True
    """Whether a stable function may look up anything, and so needs the newest catalog (rule D10)."""
    uses_transaction: bool = False
    """Whether a stable function needs its statement to have a transaction of its own (rule B4)."""


def skip_null(merge: Callable[[Datum, Datum], Datum]) -> Callable[[Datum, Datum], Datum]:
    """Make a `step` or `combine` function for an aggregate whose state is None until it has seen a row."""
    return lambda a, b: b if a is None else a if b is None else merge(a, b)


def reduction(name: str, type_: SqlType, merge: Callable[[Datum, Datum], Datum]) -> Aggregate:
    """Declare an aggregate that reduces its input with an associative function."""
    step = skip_null(merge)
    return Aggregate(name, (type_,), type_, step, combine=step)


def collect(state: list[Datum] | None, value: Datum) -> list[Datum]:
    """The `step` function of aggregates that keep all their input."""
    if state is None:
        return [value]
    state.append(value)
    return state
