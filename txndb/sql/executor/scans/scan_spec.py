"""Encodes the part of a scan that is pushed down, called a program, and compiles it at the leaseholder.

| kind of program | what the leaseholder returns |
|---|---|
| filter | the rows that pass the conditions |
| rows | a page of such rows at once, as one array without keys (`txndb.encoding.rows.join_rows`) |
| columns | the number of such rows, and a list of values for each column that the gateway reads |
| nearest | the rows that are nearest to a vector (`nearest`) |
| groups | the groups found in a page, with the states of their aggregates (`pushdown`) |

A program is encoded with msgspec, and has two parts. Its *shape* holds the kind of each column, the defaults of columns
that older rows lack, the conditions as nested arrays, and what to return (omitted for a filter). The other part holds
the parameter values. Only immutable operators, casts and a few functions that need no session can be encoded. The
gateway evaluates subexpressions that do not depend on the row, and sends them as parameters.

Invariants:
1. A program is deterministic: equal bytes give equal answers on every node.
2. An error raised by a condition is the SQL error of the statement, as if it had been evaluated at the gateway. Any
   other exception becomes XX000: a program changes nothing, so its failure is no reason to stop the node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from math import inf
from typing import Any, Final, ParamSpec, Protocol, TypeVar

import msgspec

from txndb.encoding.generated import define
from txndb.encoding.rows import part_type, reader, written
from txndb.exceptions import InternalError, TxndbError
from txndb.primitives.datum import Datum
from txndb.sql import functions as builtin
from txndb.sql import types
from txndb.sql.binder.scalar.coerce import relabel
from txndb.sql.bridge import require_yield_points, uninterruptible
from txndb.sql.executor.codegen import Codegen, cannot_fail, is_invariant, may_take_long, row_tuple
from txndb.sql.executor.indexes.vector_index import ENTRY_KINDS
from txndb.sql.executor.scans.pushdown import Columns, Groups, Nearest, Rows, compile_reducer
from txndb.sql.executor.table import IndexCodec, TableCodec
from txndb.sql.large_values import PAUSING, UNPAUSED, UNPAUSED_STEPS_MAX, Pausing
from txndb.sql.plan.expr import (
    And,
    Call,
    Case,
    Coalesce,
    Col,
    Const,
    Expr,
    InList,
    IsTest,
    Not,
    Or,
    Param,
    walk,
)
from txndb.sql.types.core import BOOL, TEXT, is_user_range, type_by_oid
from txndb.storage.mvcc import ScanReducer, Take
from txndb.txn.api import Predicate
from txndb.txn.reads.refilter import AT_GATEWAY

A = ParamSpec("A")
T = TypeVar("T")
SHAPES_CACHED: Final = 512
PROGRAMS_CACHED: Final = 512
PROGRAM_NODES_MAX: Final = 1000
"""The most expression nodes in a pushdown program. Larger filters are evaluated at the gateway.

A leaseholder cannot pause while it compiles a program or runs it on a page, so both must be quick.
"""
IN_ITEMS_PER_NODE: Final = 10
PROGRAM_DEPTH_MAX: Final = 40
"""The deepest nesting in a pushdown program."""

_PLAIN_KINDS: Final = ("int", "bool", "str", "bytes", "uuid", "decimal", "float")
_FUNCTIONS: Final = ("abs", "date_part", "date_trunc", "extract", "length", "lower", "substring", "upper")
"""The functions that leaseholders evaluate. They are quick, and their results are not much larger than their input."""
_encode = msgspec.msgpack.Encoder(decimal_format="string").encode
_decode = msgspec.msgpack.Decoder().decode


class NotExpressible(Exception):
    """The filter cannot be pushed down to a leaseholder."""


class Program(Protocol):
    """A pushdown program. Calling it with the statement's parameters returns the bytes to send to leaseholders."""

    def __call__(self, p: Sequence[Datum], ctx: Any, /, *last: Datum) -> bytes: ...


_UNFILTERED: Final = _encode([[], [], [], ["rows"]])


def all_pages(p: Sequence[Datum], ctx: Any, *last: Datum) -> bytes:
    """The program that asks for the unfiltered pages of any index."""
    return _encode([_UNFILTERED, [], []])


def can_express(expr: Expr, layout: dict[int, int]) -> bool:
    """Whether a filter can be part of a program that asks for columns."""
    if not _is_small([expr]):
        return False
    try:
        _Writer(layout, extended=True).write(expr)
    except NotExpressible:
        return False
    return True


def make_program(
    table: TableCodec,
    index: IndexCodec,
    layout: dict[int, int],
    filters: Sequence[Expr],
    gen: Codegen,
    answer: Rows | Columns | Groups | Nearest | None = None,
) -> Program | None:
    """Return the pushdown program that applies `filters` to an index's entries, or None if they cannot be pushed down.

    `answer` says what the leaseholder returns, if not single rows. For columns and groups, calling the program
    evaluates constant subexpressions in advance, which may raise an error that no row would have triggered. The caller
    must then fall back to another kind of scan.
    """
    grouped = (*answer.keys, *answer.aggregates) if isinstance(answer, Groups) else ()
    if not _is_small([*filters, *grouped]):
        return None
    writer = _Writer(layout, extended=isinstance(answer, Columns | Groups | Nearest))
    values = writer.values
    try:
        conditions = list(map(writer.write, filters))
        answered = [] if answer is None else [answer.write(writer.write)]
    except NotExpressible:
        return None
    kinds: Sequence[str]
    if isinstance(answer, Nearest) and answer.of_codes:
        kinds = ENTRY_KINDS
        missing = []
    elif index.primary:
        kinds = table.kinds
        missing = [_plain(v) for v in table.missing]
    else:
        kinds = tuple(table.kinds[p] for p in index.stored)
        missing = []
    shape = _encode([kinds, missing, conditions, *answered])
    parameters = row_tuple(gen, values)
    value_kinds = [v.type.kind for v in values] + ["bytes", "int"] * isinstance(answer, Nearest)
    forms = any(v.type.has_forms for v in values)
    cache: dict[Any, bytes] = {}

    def program(p: Sequence[Datum], ctx: Any, *last: Datum) -> bytes:
        given = parameters((), p, ctx) + last
        key = repr(given) if forms else given
        found = cache.get(key)
        if found is None:
            found = _encode([shape, value_kinds, [_plain(v) for v in given]])
            if len(cache) >= PROGRAMS_CACHED:
                cache.clear()
            cache[key] = found
        return found

    return program


def first_rows_program(count: int) -> bytes:
    """Return the program that asks for unfiltered pages, with about `count` rows in each response."""
    return _encode([_UNFILTERED, ["int"], [count]])


def _is_small(exprs: list[Expr]) -> bool:
    nodes = 0
    for _ in range(PROGRAM_DEPTH_MAX):
        nodes += len(exprs)
        below: list[Expr] = []
        for expr in exprs:
            if isinstance(expr, InList) and all(isinstance(item, Const | Param) for item in expr.items):
                nodes += len(expr.items) // IN_ITEMS_PER_NODE
                below.append(expr.arg)
            else:
                below += expr.children()
        if not below or nodes > PROGRAM_NODES_MAX:
            return nodes <= PROGRAM_NODES_MAX
        exprs = below
    return False


def _plain(value: Datum) -> Any:
    return str(value) if isinstance(value, Decimal) else written(value)


def _unplain(value: Any, kind: str) -> Datum:
    read = reader(kind)
    return value if value is None or read is None else read(value)


def _is_free(expr: Expr) -> bool:
    """Return whether `expr` uses no column, so that the gateway computes its value once."""
    if isinstance(expr, Col):
        return False
    if isinstance(expr, Call) and expr.volatility == "v":
        raise NotExpressible
    return all([_is_free(c) for c in expr.children()])


def _uses_collation(expr: Expr) -> bool:
    """Whether an operation compares by a collation, or is a collation's variant, which a program cannot express."""
    if isinstance(expr, Call) and expr.operator and " " in expr.name and "~" in expr.name:
        return True
    orders = isinstance(expr, Call) and expr.name in ("<", "<=", ">", ">=")
    return any(arg.type.is_nondeterministic or (orders and arg.type.ordering) for arg in expr.children())


class _Writer:
    """Serializes the expressions of a pushdown program, and collects the values to send as its parameters.

    With `extended`, it also accepts CASE, COALESCE and function calls, and constant subexpressions whose
    evaluation at the gateway may fail.
    """

    def __init__(self, layout: dict[int, int], *, extended: bool) -> None:
        self._layout = layout
        self._extended = extended
        self.values: list[Expr] = []

    def write(self, expr: Expr) -> Any:
        """Return the nested arrays of an expression, or raise `NotExpressible`."""
        if _uses_collation(expr):
            raise NotExpressible
        is_cast = isinstance(expr, Call) and expr.cast and _is_free(expr)
        if isinstance(expr, Const | Param) or is_cast or (self._extended and is_invariant(expr)):
            if expr.type.kind not in _PLAIN_KINDS:
                raise NotExpressible
            self.values.append(expr)
            return ["p", len(self.values) - 1, expr.type.oid, expr.type.typmod]
        if isinstance(expr, And | Or) and not self._extended:
            if any(isinstance(e, Call) and e.cast and _is_free(e) and not cannot_fail(e) for e in walk(expr)):
                raise NotExpressible  # a value is computed first, and must not fail unless it is reached
        match expr:
            case Col() if expr.type.kind in _PLAIN_KINDS:
                return ["c", self._layout[expr.id], expr.type.oid, expr.type.typmod]
            case And() | Or():
                return ["and" if isinstance(expr, And) else "or", *map(self.write, expr.args)]
            case Not():
                return ["not", self.write(expr.arg)]
            case IsTest(arg=Col(id=id_)) if expr.arg.type.kind not in _PLAIN_KINDS:
                return ["is", expr.test, expr.negated, ["c", self._layout[id_], TEXT.oid, -1]]
            case IsTest():
                return ["is", expr.test, expr.negated, self.write(expr.arg)]
            case InList() if all(_is_free(i) for i in expr.items):
                return ["in", *map(self.write, (expr.arg, *expr.items))]
            case Call(needs=None, volatility="i", strict=True):
                return self._call(expr)
            case Case():
                arms = [self.write(part) for arm in expr.whens for part in arm]
                return self._if_extended("case", self.write(expr.otherwise), *arms)
            case Coalesce():
                return self._if_extended("coalesce", *map(self.write, expr.args))
        raise NotExpressible

    def _if_extended(self, *node: Any) -> list[Any]:
        if not self._extended:
            raise NotExpressible
        return list(node)

    def _call(self, expr: Call) -> Any:
        if may_take_long(expr):  # The gateway evaluates the program if a leaseholder gives up.
            require_yield_points()
        args = list(map(self.write, expr.args))
        arg_types = [a.type for a in expr.args]
        if any(is_user_range(type_.oid) for type_ in (expr.type, *arg_types)):
            raise NotExpressible  # Resolving the call needs the catalog, which a leaseholder does not have.
        if expr.cast:
            if expr.type.typmod >= 0 and expr.type.oid == expr.args[0].type.oid:
                raise NotExpressible
            return ["cast", expr.type.oid, expr.type.typmod, *args]
        if expr.operator:
            left, right = (None, arg_types[0]) if len(arg_types) == 1 else (arg_types[0], arg_types[1])
            operator = builtin.resolve_operator(expr.name, left, right)
            if operator.fn is expr.fn:
                return ["op", expr.name, *args]
            if operator.revision and operator.revision.fn is expr.fn:
                return ["revised op", expr.name, *args]
        elif expr.name in _FUNCTIONS:
            function = builtin.resolve_function(expr.name, arg_types)
            if function.fn is expr.fn:
                return self._if_extended("fn", expr.name, *args)
            if function.revision and function.revision.fn is expr.fn:
                return self._if_extended("revised fn", expr.name, *args)
        raise NotExpressible


def _read(node: list[Any]) -> Expr:
    match node:
        case ["p", int(index), int(oid), int(typmod)]:
            return Param(type_by_oid(oid).with_typmod(typmod), index)
        case ["c", int(slot), int(oid), int(typmod)]:
            return Col(type_by_oid(oid).with_typmod(typmod), slot)
        case ["and", *args]:
            return And(BOOL, tuple(_read(a) for a in args))
        case ["or", *args]:
            return Or(BOOL, tuple(_read(a) for a in args))
        case ["not", arg]:
            return Not(BOOL, _read(arg))
        case ["is", str(test), bool(negated), arg]:
            return IsTest(BOOL, _read(arg), test, negated)
        case ["in", arg, *items]:
            return InList(BOOL, _read(arg), tuple(_read(i) for i in items))
        case ["op" | "revised op" as kind, str(name), *args]:
            return _read_operator(name, [_read(a) for a in args], is_revised=kind != "op")
        case ["cast", int(oid), int(typmod), arg]:
            return _read_cast(_read(arg), oid, typmod)
        case ["fn" | "revised fn" as kind, str(name), *args]:
            return _read_function(name, [_read(a) for a in args], is_revised=kind != "fn")
        case ["case", otherwise, *arms]:
            parts = [_read(a) for a in arms]
            return Case(parts[1].type, tuple(zip(parts[::2], parts[1::2], strict=True)), _read(otherwise))
        case ["coalesce", *args]:
            parts = [_read(a) for a in args]
            return Coalesce(parts[0].type, tuple(parts))
    raise InternalError(f"unknown filter node {node!r}")


def _read_operator(name: str, args: list[Expr], *, is_revised: bool) -> Expr:
    left, right = (None, args[0].type) if len(args) == 1 else (args[0].type, args[1].type)
    found = builtin.resolve_operator(name, left, right)
    found = found.revised_form() if is_revised else found
    return Call(
        found.result, name, tuple(args), found.fn, found.source, found.strict, "i", found.needs, operator=True
    )


def _read_function(name: str, args: list[Expr], *, is_revised: bool) -> Expr:
    found = builtin.resolve_function(name, [arg.type for arg in args])
    found = found.revised_form() if is_revised else found
    return Call(found.result, name, tuple(args), found.fn, found.source, found.strict, "i", found.needs)


def _read_cast(arg: Expr, oid: int, typmod: int) -> Expr:
    target = type_by_oid(oid).with_typmod(typmod)
    found = types.find_cast(arg.type, target, "explicit")
    if found is None:
        raise InternalError(f"no cast from {arg.type} to {target}")
    if found.fn is None:
        return relabel(arg, target)
    return Call(target, "cast", (arg,), found.fn, found.source, True, "i", found.needs, cast=True)


class ProgramCompiler:
    """Compiles the pushdown programs that a node's ranges receive.

    It caches the generated code by the program without its parameter values, and the finished predicate or reducer by
    the whole program.
    """

    def __init__(self) -> None:
        self._shapes: dict[bytes, Callable[[Sequence[Datum]], Predicate | ScanReducer]] = {}
        self._programs: dict[bytes, Predicate | ScanReducer] = {}

    def __call__(self, program: bytes) -> Predicate | ScanReducer:
        found = self._programs.get(program)
        if found is None:
            shape, kinds, values = _decode(program)
            make = self._shapes.get(shape)
            if make is None:
                make = uninterruptible(partial(_contained(_compile_shape), shape))
                if len(self._shapes) >= SHAPES_CACHED:
                    self._shapes.clear()
                self._shapes[shape] = make
            found = _contained(make)([_unplain(v, k) for v, k in zip(values, kinds, strict=True)])
            if isinstance(found, ScanReducer):
                found = _contained_reducer(found)
            else:
                found = _contained(found, UNPAUSED_STEPS_MAX)
            if len(self._programs) >= PROGRAMS_CACHED:
                self._programs.clear()
            self._programs[program] = found
        return found


def _contained(function: Callable[A, T], steps_max: float = inf) -> Callable[A, T]:
    """Wrap a function of a program so that any exception becomes an SQL error of the statement.

    At a leaseholder, the function never pauses, even if it runs on the greenlet of a local statement. It raises
    54001 after `steps_max` steps of work instead, and the gateway then evaluates the program.
    """
    skipped = Pausing.SKIPPED

    def call(*arguments: A.args, **named: A.kwargs) -> T:
        token = PAUSING.set(PAUSING.get() if AT_GATEWAY.get() else skipped)
        UNPAUSED.steps = steps_max
        try:
            return function(*arguments, **named)
        except TxndbError:
            raise
        except Exception as error:
            raise InternalError("internal error in a pushed-down expression", detail=repr(error)) from error
        finally:
            UNPAUSED.steps = inf
            PAUSING.reset(token)

    return call


def _contained_reducer(reducer: ScanReducer) -> ScanReducer:
    def start() -> tuple[Take, Callable[[], bytes]]:
        take, answer = reducer.start()
        return _contained(take, UNPAUSED_STEPS_MAX), _contained(answer)

    return msgspec.structs.replace(reducer, start=start)


def _compile_shape(shape: bytes) -> Callable[[Sequence[Datum]], Predicate | ScanReducer]:
    kinds, missing, nodes, *answer = _decode(shape)
    missing = [_unplain(v, k) for v, k in zip(missing, kinds, strict=False)]
    conditions = [_read(n) for n in nodes]
    if answer:
        return compile_reducer(kinds, missing, conditions, answer[0], _read)
    gen = Codegen({slot: slot for slot in range(len(kinds))}, 1 << 16)
    gen.by_column = True
    gen.may_yield = False
    source = gen.condition(conditions)
    lines = ["def make(p):", *(f"    {line}" for line in gen.preamble)]
    lines += [
        "    def test(data):",
        "        r = decode(data)",
        *(f"        {name} = r.{name}" for name in gen.row_names),
        f"        return {source}",
        "    return test",
    ]
    gen.namespace["decode"] = msgspec.msgpack.Decoder(
        part_type(kinds, missing, set(gen.row_names.values()))
    ).decode
    gen.namespace["ctx"] = types.DEFAULT_CONTEXT
    made: Callable[[Sequence[Datum]], Predicate] = define("\n".join(lines), gen.namespace, "make")
    return made
