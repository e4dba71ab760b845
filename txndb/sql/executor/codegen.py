"""Compiles bound SQL expressions to Python functions, once per plan, so that nothing is interpreted per row.

A generated function typically handles a batch of rows: `[(…) for r in rows if …]`, with parameters read into locals
first. NULL is None, and a call to a strict function tests its nullable arguments inline. Besides its three-valued
result, a condition can be compiled in two other ways: as Python that is truthy exactly when it is TRUE (for filters),
or exactly when it is FALSE (for NOT inside filters).

Invariants:
1. Each subexpression is evaluated at most once per row, arguments left to right. A strict call may skip its
   arguments after a NULL, unless one of them is volatile.
2. The source contains only generated names. Values and functions come in through the namespace, so user input is never
   compiled.
3. No function is long or deeply nested, because Python compiles a function without pausing, in more than linear time,
   and refuses deep nesting. Long lists are regrouped into trees, and a subexpression that would make a function too
   large becomes a function of its own.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from operator import itemgetter, length_hint
from typing import Any, Final, TypeVar

import msgspec

from txndb.encoding.generated import define
from txndb.encoding.values import BoundedArray
from txndb.exceptions import InternalError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.functions import source_namespace
from txndb.sql.bridge import require_yield_points, yield_point
from txndb.sql.executor.spill.sizes import BATCH_BYTES, value_bytes
from txndb.sql.functions.arguments import admit_argument, is_long
from txndb.sql.functions.arrays import array_of_arrays
from txndb.sql.large_values import LONG_INPUT_LENGTH, counted, paced, pause
from txndb.sql.parse.keywords import words
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    And,
    Call,
    Case,
    CheckElements,
    Coalesce,
    Col,
    Const,
    Expr,
    InList,
    InSet,
    IsDistinct,
    IsTest,
    Let,
    MakeArray,
    MinMax,
    Not,
    Operand,
    Or,
    Param,
    Quantified,
    Subscript,
    is_volatile,
    walk,
)
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import EvalContext
from txndb.sql.types.core import (
    BOOL,
    DATE,
    DEFINITIONS,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    INTEGER_OIDS,
    MULTIRANGE_TYPES,
    NAME,
    NUMERIC,
    OID,
    RECORD,
    REG_OIDS,
    TEXT,
    UUID,
    SqlType,
)
from txndb.sql.types.nested.records import record_class
from txndb.sql.types.ordering import elements, group_key
from txndb.sql.types.representations import ValueKind

T = TypeVar("T")
Row = tuple[Datum, ...]
Rows = list[Row]
Batch = Callable[[Sequence[Row], Sequence[Datum], EvalContext], list[Datum]]
BoundedBatch = Callable[[Sequence[Row], Sequence[Datum], EvalContext], tuple[list[Row], int]]
warnings.filterwarnings("ignore", category=SyntaxWarning, module="<(expression|filter)>")
"""`5 IS NULL` becomes `5 is None`, which Python would warn about."""
_PLACEHOLDER = re.compile(r"\{(\d+)\}")
FUNCTION_NODES: Final = 500
"""Once a function has this many nodes, further subexpressions become functions of their own, unless they are small."""
FUNCTION_DEPTH: Final = 24
"""The deepest nesting of expressions in one generated function.

Python's parser accepts only 200 nested parentheses, and one expression node may open several.
"""
SMALL_NODES: Final = 12
SHARED_CALLS_MIN: Final = 4
"""Fewer calls of a function do not share their query."""
LIST_ITEMS_MAX: Final = 64
"""Longer lists of operands, values or CASE arms are regrouped."""
_COMPARISONS_PER_STEP: Final = 32
_IDENTIFIER_OIDS: Final = frozenset((OID.oid, *REG_OIDS))
_PLAIN_FAMILIES: Final = (INTEGER_OIDS, _IDENTIFIER_OIDS, {TEXT.oid, NAME.oid}, {UUID.oid}, {DATE.oid})
"""Some sets of types whose values Python compares with each other as SQL does."""
_STRUCTURED_OIDS: Final = frozenset(oid for oid, one in DEFINITIONS.items() if one.has_many_parts)
_MATCHES: Final = words("~~ !~~ ~~* !~~* ~ !~ ~* !~*")
"""The only operators with a template of source that have yield points."""
_SIZED_KINDS: Final = (ValueKind.STR, ValueKind.BYTES, ValueKind.ARRAY)
_READ_ONLY_SETTINGS: Final = words(
    """date_trunc to_char to_json to_jsonb json_build_array json_build_object jsonb_build_array jsonb_build_object
    to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery"""
)
"""Functions that need the session only for settings such as the time zone."""
_GLOBALS: Final = dict(source_namespace())
_SIMPLE = re.compile(r"\w+(\[\d+\])?\Z")


class Codegen:
    """Generates the Python source of expressions over one row layout (column id -> slot)."""

    def __init__(
        self, layout: Mapping[int, int], param_count: int, nonnull: frozenset[int] = frozenset()
    ) -> None:
        self.layout = layout
        self.by_column = False
        """Whether each slot of a row is a local variable `c0`, `c1` …, instead of an element of `r`."""
        self.row_names: dict[str, int] = {}
        """The variables through which the generated code reads the row (`r`, or `c0`, `c1` …), each mapped to a
        position.
        """
        self.param_count = param_count
        self.nonnull = nonnull
        self.namespace: dict[str, Any] = _GLOBALS.copy()
        self.preamble: list[str] = []
        self._params: dict[int, str] = {}
        self._hoisted: dict[tuple[str | int, ...], list[tuple[Expr, str]]] = {}
        """The casts of parameters that are computed once per batch, each with the local variable that holds its result.

        They are indexed by cast name and parameter numbers, because an IN list may have thousands of them to look up.
        """
        self._hoists = 0
        self._operands: list[str] = []
        """The local variables of the enclosing `Let` expressions."""
        self._temps = 0
        self._guards = 0
        self.may_yield = True
        """Whether the code may pause at yield points. Code that runs at a leaseholder may not."""
        self.is_steady = False
        """Whether nothing with side effects runs between two rows, so that a stable function keeps its result."""
        self.repeats = bool(layout)
        """Whether the source runs for many rows, so that it pays to compute invariant calls only once."""
        self._has_lookups = False
        """Whether the source calls a function for each row whose calls may share their query."""
        self._lookup_count = 0
        """How many calls of such functions it has, including those that are the same for all rows."""
        self._is_repeatable = True
        """Whether the source has no effect and no other routine for each row, so that it may be evaluated twice."""
        self._volatile_count = 0
        """How many volatile calls the source has."""
        self._nodes = 0
        self._depth = 0
        self._free: set[str] = set()
        """The variables of enclosing `Let` expressions that the source reads. A split-off function takes them as
        arguments.
        """

    # --- names

    def bind(self, value: Any, stem: str = "k") -> str:
        """Put a value into the namespace, and return its name."""
        name = f"{stem}_{len(self.namespace)}"
        self.namespace[name] = value
        return name

    def temp(self) -> str:
        """Return the name of a new local variable."""
        self._temps += 1
        return f"t{self._temps}"

    def param(self, index: int) -> str:
        """Return the local variable that holds a parameter."""
        name = self._params.get(index)
        if name is None:
            slot = index if index < OUTER_PARAM else self.param_count + index - OUTER_PARAM
            name = self._params[index] = f"p{slot}"
            self.preamble.append(f"{name} = p[{slot}]")
        return name

    # --- values

    def nullable(self, expr: Expr) -> bool:
        """Whether the value can be NULL, as far as is known."""
        match expr:
            case Const():
                return expr.value is None
            case Col():
                return expr.id not in self.nonnull
            case IsTest() | IsDistinct() | MakeArray():
                return False
            case Call(never_null=True) | And() | Or() | Not():
                return any(self.nullable(a) for a in expr.children())
        return True

    def value(self, expr: Expr) -> str:
        """Return source that computes the value of `expr`."""
        yield_point()
        self._nodes += 1
        match expr:
            case Const():
                return self._const(expr.value)
            case Param():
                return self.param(expr.index)
            case Col():
                slot = self.layout.get(expr.id)
                if slot is None:
                    raise InternalError(
                        f"column {expr.name} ({expr.id}) is missing from the operator's input row"
                    )
                self.row_names[f"c{slot}" if self.by_column else "r"] = slot
                return f"c{slot}" if self.by_column else f"r[{slot}]"
        if self._is_full(expr):
            return self._separately(Codegen.value, expr)
        self._depth += 1
        source = self._call(expr) if isinstance(expr, Call) else _VALUES[type(expr)](self, expr)
        self._depth -= 1
        return source

    def _is_full(self, expr: Expr) -> bool:
        """Whether adding the expression would make the generated Python function too large."""
        if self._depth < FUNCTION_DEPTH and self._nodes < FUNCTION_NODES:
            return False
        return next(islice(walk(expr), SMALL_NODES, None), None) is not None

    def _separately(self, make: Callable[[Codegen, Expr], str], expr: Expr) -> str:
        """Compile the expression as a function of its own, and return the source of a call to it."""
        part = Codegen(self.layout, self.param_count, self.nonnull)
        part.by_column = self.by_column
        part.may_yield = self.may_yield
        part._guards = self._guards
        part._operands = self._operands[-1:]
        part._temps = self._temps
        source = make(part, expr)
        if self.may_yield:
            source = f"{part.bind(yield_point, 'f')}({1 + part._nodes // 32}) or {source}"
        free = [name for name in self._operands[-1:] if name in part._free]
        self._free.update(free)
        self.row_names |= part.row_names
        self._has_lookups |= part._has_lookups
        self._lookup_count += part._lookup_count
        self._is_repeatable &= part._is_repeatable
        self._volatile_count += part._volatile_count
        name = self.temp()
        arguments = ", ".join([*part.row_names, *free])
        self.preamble.append(
            f"{name} = {self.bind(part.function('p, ctx', f'lambda {arguments}: {source}'))}(p, ctx)"
        )
        return f"{name}({arguments})"

    def items(self, exprs: Sequence[Expr]) -> str:
        """Return source that lists the values, for use inside a tuple, list or set display."""
        if len(exprs) <= LIST_ITEMS_MAX:
            return "".join([f"{self.value(e)}, " for e in exprs])
        if all(isinstance(e, Const) for e in exprs):
            return f"*{self.bind([e.value for e in exprs if isinstance(e, Const)])}, "
        if all(isinstance(e, Param) and e.index < OUTER_PARAM for e in exprs):
            return f"*{self.bind(itemgetter(*[e.index for e in exprs if isinstance(e, Param)]))}(p), "
        return "".join([f"*{self.value(_Tuple(RECORD, group))}, " for group in _groups(exprs)])

    def _tuple(self, expr: _Tuple) -> str:
        return f"({self.items(expr.items)})"

    def _const(self, value: Datum) -> str:
        if value is None or value is True or value is False:
            return repr(value)
        if type(value) is int:
            return repr(value) if value >= 0 else f"({value!r})"
        return self.bind(value)

    def _hoistable(self, expr: Expr) -> bool:
        """Return whether `expr` is a cast of a parameter that can be computed once for a batch."""
        return (
            isinstance(expr, Call)
            and expr.cast
            and expr.volatility != "v"
            and (cannot_fail(expr) or not (self._guards or _of_outer(expr)))
            and all(isinstance(a, Param | Const) or self._hoistable(a) for a in expr.args)
        )

    def _later(self, make: Callable[[Expr], str], exprs: Sequence[Expr]) -> list[str]:
        """Return Python source for short-circuited expressions, of which only the first is always evaluated."""
        made = [make(exprs[0])]
        with self.guarded():
            return made + [make(e) for e in exprs[1:]]

    @contextmanager
    def guarded(self, applies: bool = True) -> Iterator[None]:
        """Mark the source generated inside as conditional, so that no part of it that can fail is computed in
        advance.
        """
        self._guards += applies
        yield
        self._guards -= applies

    def _once(self, source: str, *, calls_routine: bool = False) -> str:
        """Return source that computes a value for the first row that needs it, and reuses it for the others."""
        name = self.temp()
        self._nodes += 2
        self.preamble.append(f"{name} = []")
        if calls_routine:
            keep = self.bind(_keep_unless_volatile, "f")
            return f"({name}[0] if {name} else {keep}({name}, ctx, ctx.volatile_count, {source}))"
        return f"({name}[0] if {name} else {name}.append({source}) or {name}[0])"

    def _call(self, expr: Call) -> str:
        if self._hoistable(expr):
            indexes = (a.index if isinstance(a, Param) else -1 for a in expr.args)
            alike = self._hoisted.setdefault((expr.name, *indexes), [])
            for known, name in alike:
                if known == expr:
                    return name
            source = self._plain_call(expr)
            name = f"h{self._hoists}"
            self._hoists += 1
            alike.append((expr, name))
            self.preamble.append(f"{name} = {source}")
            return name
        if self.repeats and is_invariant(expr, is_steady=self.is_steady):
            self.repeats = False
            source = self._plain_call(expr)
            self.repeats = True
            calls_routine = any(
                isinstance(node, Call) and isinstance(node.fn, RoutineCall) for node in walk(expr)
            )
            return self._once(source, calls_routine=calls_routine)
        return self._plain_call(expr)

    def _plain_call(self, expr: Call) -> str:
        checks, body = self._parts(expr)
        if not checks:
            return body
        return f"(None if {' or '.join(f'({c}) is None' for c in checks)} else {body})"

    def _parts(self, expr: Call) -> tuple[list[str], str]:
        """Return the source of a call in two parts: the arguments to test for None first, and the call itself."""
        checks: list[str] = []
        names: list[str] = []
        template = expr.source
        self._lookup_count += isinstance(expr.fn, RoutineCall) and expr.fn.is_lookup
        if expr.volatility == "v":
            self._is_repeatable = False
            self._volatile_count += 1
        elif isinstance(expr.fn, RoutineCall) and self.repeats:
            self._has_lookups |= expr.fn.is_lookup
            self._is_repeatable &= expr.fn.is_lookup
        if may_take_long(expr):
            require_yield_points()
        if template is None and not expr.strict:
            if len(expr.args) > LIST_ITEMS_MAX:
                items = self.items(expr.args)
            else:
                items = ", ".join(
                    [self._admitted(expr, at, self.value(arg)) for at, arg in enumerate(expr.args)]
                )
            return [], self._function_call(expr, f"{'ctx, ' if expr.needs else ''}{items}")
        uses = [int(m) for m in _PLACEHOLDER.findall(template)] if template is not None else []
        volatile_count = self._volatile_count
        sources = [self.value(arg) for arg in expr.args]
        if len(sources) > 1 and self._volatile_count > volatile_count and "None" not in sources:
            # As in PostgreSQL, only a constant NULL keeps another argument from having its effects.
            temps = [self.temp() for _ in sources]
            assignments = (f"({temp} := {source})" for temp, source in zip(temps, sources, strict=True))
            checks.append(f"({', '.join(assignments)})")
            sources = temps
        for i, (arg, source) in enumerate(zip(expr.args, sources, strict=True)):
            name = source
            if expr.strict and self.nullable(arg):
                if _SIMPLE.match(source) and not source.startswith("r["):
                    checks.append(source)
                else:
                    name = self.temp()
                    checks.append(f"{name} := {source}")
            elif uses.count(i) > 1 and not _SIMPLE.match(source):
                name = self.temp()
                checks.append(f"({name} := ({source}),)")
            names.append(name if template is not None else self._admitted(expr, i, name))
        if template is not None:
            return checks, _PLACEHOLDER.sub(lambda m: names[int(m.group(1))], template)
        if expr.needs is not None:
            names.insert(0, "ctx")
        return checks, self._function_call(expr, ", ".join(names))

    def _admitted(self, call: Call, position: int, source: str) -> str:
        """Return the source of an argument, with a test that passes it through `admit_argument` if it is long."""
        arg = call.args[position]
        if not is_unbounded(arg.type) or (isinstance(arg, Const) and not is_long(arg.value)):
            return source
        if isinstance(call.fn, RoutineCall):  # The calls in its body admit their own arguments.
            return source
        name = source if source.isidentifier() else self.temp()
        value = name if name == source else f"({name} := {source})"
        # The value may have no length: it may be NULL, or the set or the error that a subquery has left in its column.
        length = f"{self.bind(length_hint, 'f')}({value})"
        admit = self.bind(partial(admit_argument, call.name, position), "f")
        return f"({name} if {length} < {LONG_INPUT_LENGTH} else {admit}({name}))"

    def _function_call(self, expr: Call, arguments: str) -> str:
        source = f"{self.bind(expr.fn, 'f')}({arguments})"
        return f"{self.bind(counted, 'f')}({source})" if _may_be_large(expr) else source

    def _and(self, expr: And) -> str:
        return self._chain(expr, "False", "True")

    def _or(self, expr: Or) -> str:
        return self._chain(expr, "True", "False")

    def _chain(self, expr: And | Or, stop: str, end: str) -> str:
        args = _regrouped(expr)
        if not self.nullable(expr):
            word = " and " if stop == "False" else " or "
            return "(" + word.join(self._later(self.value, args)) + ")"
        names = []
        tests = []
        for value in self._later(self.value, args):
            name = self.temp()
            names.append(name)
            tests.append(f"({name} := {value}) is {stop}")
        nulls = " or ".join(f"{n} is None" for n in names)
        return f"({stop} if {' or '.join(tests)} else None if {nulls} else {end})"

    def _not(self, expr: Not) -> str:
        if not self.nullable(expr.arg):
            return f"(not {self.value(expr.arg)})"
        name = self.temp()
        return f"(None if ({name} := {self.value(expr.arg)}) is None else not {name})"

    def _is_test(self, expr: IsTest) -> str:
        # Constants are bound to names, because Python warns about `is` with a literal or a constant-folded
        # expression.
        word = "is not" if expr.negated else "is"
        constant = {"NULL": "None", "UNKNOWN": "None", "TRUE": "True", "FALSE": "False"}[expr.test]
        return f"(({self.temp()} := {self.value(expr.arg)}) {word} {constant})"

    def _is_distinct(self, expr: IsDistinct) -> str:
        left = self.temp()
        right = self.temp()
        raw = (_Raw(BOOL, left), _Raw(BOOL, right))
        equal = msgspec.structs.replace(expr.equal, args=raw, strict=False)
        a, b = expr.equal.args
        word = "not " if expr.negated else ""
        return (
            f"({word}((({left} := {self.value(a)}) is None) is not (({right} := {self.value(b)}) is None) "
            f"or ({left} is not None and {right} is not None and not {self._plain_call(equal)})))"
        )

    def _keyed(self, expr: Expr) -> str:
        """Return the source of the value in the form that sets compare, in which NaN equals itself."""
        key = group_key(expr.type)
        return self.value(expr) if key is None else f"{self.bind(key, 'key')}({self.value(expr)})"

    def _keyed_items(self, expr: InList) -> str:
        key = group_key(expr.arg.type)
        items = f"({self.items(expr.items)})"
        return items if key is None else f"tuple(map({self.bind(key, 'key')}, {items}))"

    def _set_of(self, expr: InList) -> tuple[str, str]:
        """Build a set of the non-NULL items of an IN list. Return its name, and source that tells whether an item is
        NULL.
        """
        if all(isinstance(i, Const) for i in expr.items):
            values = [i.value for i in expr.items if isinstance(i, Const)]
            key = group_key(expr.arg.type)
            members = frozenset(v if key is None else key(v) for v in values if v is not None)
            return self.bind(members, "s"), repr(any(v is None for v in values))
        name = self.temp()
        self.preamble.append(f"{name} = set({self._keyed_items(expr)})")
        self.preamble.append(f"{name}_null = None in {name}")
        self.preamble.append(f"{name}.discard(None)")
        return name, f"{name}_null"

    def _row_free(self, expr: InList) -> bool:
        return all(isinstance(i, Const | Param) or self._hoistable(i) for i in expr.items)

    def _in_list(self, expr: InList) -> str:
        name = self.temp()
        if not self._row_free(expr):
            return f"{self.bind(_in_values, 'f')}({self._keyed(expr.arg)}, {self._keyed_items(expr)})"
        members, has_null = self._set_of(expr)
        return (
            f"(None if ({name} := {self._keyed(expr.arg)}) is None else True if {name} in {members} "
            f"else None if {has_null} else False)"
        )

    def _in_set(self, expr: InSet) -> str:
        return f"{self.value(expr.members)}.test({self.value(expr.arg)})"

    def _case(self, expr: Case) -> str:
        if len(expr.whens) > LIST_ITEMS_MAX:
            return self.value(_case_in_groups(expr))
        # Generate a flat chain, because Python's parser allows only about 200 nested parentheses.
        self._guards += 1
        source = f"({self.value(expr.otherwise)})"
        for condition, result in reversed(expr.whens):
            source = f"({self.value(result)}) if {self.truth(condition)} else {source}"
        self._guards -= 1
        return f"({source})"

    def _let(self, expr: Let) -> str:
        name = self.temp()
        value = self.value(expr.value)
        self._operands.append(name)
        body = self.value(expr.body)
        self._operands.pop()
        return f"({body} if ({name} := {value},) else None)"

    def _each(self, expr: CheckElements) -> str:
        value = self.value(expr.value)
        self._operands.append(self.temp())
        body = self.value(expr.body)
        return f"{self.bind(_tested, 'f')}({value}, lambda {self._operands.pop()}: {body})"

    def _operand(self, expr: Operand) -> str:
        self._free.add(self._operands[-1])
        return self._operands[-1]

    def _coalesce(self, expr: Coalesce) -> str:
        *values, source = self._later(self.value, _regrouped(expr))
        for value in reversed(values):
            name = self.temp()
            source = f"{name} if ({name} := {value}) is not None else {source}"
        return f"({source})"

    def _extreme(self, expr: MinMax) -> str:
        items = self.items(expr.args)
        return f"{self.bind(_extreme, 'f')}(({items}), {expr.greatest!r}, {self.bind(expr.less, 'f')})"

    def _quantified(self, expr: Quantified) -> str:
        left = expr.left.type
        is_short = isinstance(expr.array, MakeArray) and len(expr.array.items) <= LIST_ITEMS_MAX
        if is_unbounded(left) or not is_short:
            require_yield_points()
        oids = {left.oid, expr.array.type.element}
        if (
            expr.name == ("<>" if expr.all else "=")
            and not (left.is_nondeterministic or expr.array.type.is_nondeterministic)
            and any(oids <= family for family in _PLAIN_FAMILIES)
        ):
            if self.repeats and all(
                isinstance(node, MakeArray) or _is_fixed(node) for node in walk(expr.array)
            ):
                value = self.value(expr.left)
                test = self._once(f"{self.bind(_member_test)}({self.value(expr.array)}, {expr.all!r})")
                return f"{test}({value})"
        return (
            f"{self.bind(_quantified, 'f')}({self.value(expr.left)}, {self.value(expr.array)}, "
            f"{self.bind(expr.compare, 'f')}, {expr.all!r})"
        )

    def _make_array(self, expr: MakeArray) -> str:
        items = self.items(expr.items)
        if expr.type.kind != ValueKind.RECORD:
            nested = any(i.type.category == "A" for i in expr.items)
            return f"{self.bind(array_of_arrays, 'f')}([{items}])" if nested else f"[{items}]"
        return f"{self.bind(record_class(tuple(i.type for i in expr.items), expr.names), 'f')}([{items}])"

    def _subscript(self, expr: Subscript) -> str:
        return (
            f"{self.bind(_subscript, 'f')}({self.value(expr.base)}, {self.value(expr.index)}, {expr.origin})"
        )

    # --- conditions

    def truth(self, expr: Expr) -> str:
        """Return Python source that is truthy exactly when `expr` is TRUE."""
        if self._is_full(expr):
            return self._separately(Codegen.truth, expr)
        self._depth += 1
        match expr:
            case And() | Or():
                word = " and " if isinstance(expr, And) else " or "
                source = f"({word.join(self._later(self.truth, _regrouped(expr)))})"
            case Not():
                source = self.falsity(expr.arg)
            case Call(strict=True) if not self._hoistable(expr):
                checks, body = self._parts(expr)
                source = "(" + " and ".join([*(f"({c}) is not None" for c in checks), body]) + ")"
            case InList() if self._row_free(expr):
                source = f"({self._keyed(expr.arg)} in {self._set_of(expr)[0]})"
            case _:
                source = self.value(expr)
        self._depth -= 1
        return source

    def falsity(self, expr: Expr) -> str:
        """Return Python source that is truthy exactly when `expr` is FALSE."""
        if self._is_full(expr):
            return self._separately(Codegen.falsity, expr)
        self._depth += 1
        match expr:
            case And() | Or():
                word = " or " if isinstance(expr, And) else " and "
                source = f"({word.join(self._later(self.falsity, _regrouped(expr)))})"
            case Not():
                source = self.truth(expr.arg)
            case Call(strict=True, type=type_) if type_.oid == BOOL.oid and not self._hoistable(expr):
                checks, body = self._parts(expr)
                tests = [f"({c}) is not None" for c in checks]
                source = "(" + " and ".join([*tests, f"({body}) is False"]) + ")"
            case _:
                source = f"({self.value(expr)} is False)"
        self._depth -= 1
        return source

    def condition(self, conditions: Sequence[Expr]) -> str:
        """Return source that is truthy exactly when all conditions are TRUE."""
        return " and ".join(self.truth(c) for c in _regrouped(And(BOOL, tuple(conditions)))) or "True"

    # --- functions

    def function(self, arguments: str, body: str, statements: Sequence[str] = ()) -> Any:
        """Compile `def f(arguments): preamble; statements; return body`."""
        lines = [
            f"def f({arguments}):",
            *(f"    {line}" for line in (*self.preamble, *statements)),
            f"    return {body}",
        ]
        yield_point(len(body) // 8)
        try:
            made = define("\n".join(lines), self.namespace, "f")
        except (SyntaxError, MemoryError, RecursionError) as error:
            if isinstance(error, SyntaxError) and not error.msg.startswith("too many"):
                raise  # The generated code is wrong. Only Python's limits on nesting are the statement's fault.
            raise sql_error(
                SqlState.STATEMENT_TOO_COMPLEX, "expression is too complex", detail="It is nested too deeply."
            ) from None
        may_share = self._has_lookups and self._is_repeatable and self.is_steady
        if may_share and arguments == "rows, p, ctx":
            return partial(_sharing_calls, made, has_several=self._lookup_count > 1)
        return made


def has_lookups(expr: Expr) -> bool:
    """Whether the expression calls a function whose calls may share their query."""
    return any(isinstance(e, Call) and isinstance(e.fn, RoutineCall) and e.fn.is_lookup for e in walk(expr))


def _sharing_calls(
    function: Batch, rows: Sequence[Row], params: Sequence[Datum], env: EvalContext, *, has_several: bool
) -> Any:
    if len(rows) < SHARED_CALLS_MIN or env.routines is None:
        return function(rows, params, env)
    return env.routines.sharing_calls(lambda some: function(some, params, env), rows, has_several=has_several)


def has_structure(type_: SqlType) -> bool:
    """Whether a value may have millions of parts, so that functions on it call `yield_point`."""
    return (
        type_.kind in (ValueKind.ARRAY, ValueKind.RECORD)
        or type_.oid in _STRUCTURED_OIDS
        or type_.oid >= MULTIRANGE_TYPES
    )


def is_unbounded(type_: SqlType) -> bool:
    """Whether the values of a type are strings or arrays of any length."""
    return type_.length < 0 and type_.kind in _SIZED_KINDS


def _may_be_large(call: Call) -> bool:
    """Whether a call may return a large value. A cast of a number or a date does not."""
    return may_widen(call) and not (call.cast and call.args[0].type.length > 0)


def may_take_long(call: Call) -> bool:
    """Whether a call has yield points, so that its statement must run on a greenlet."""
    if call.source == "{0}":
        return False
    if has_structure(call.type) or any(has_structure(arg.type) for arg in call.args):
        return True
    if call.source is not None:
        return call.name in _MATCHES
    if call.cast:
        return call.type.category in ("R", "U", "V") and _may_be_large(call)
    if call.needs == "session" and any(arg.type.oid in _IDENTIFIER_OIDS for arg in call.args):
        return True  # It describes an object of the catalog.
    return any(is_unbounded(arg.type) for arg in call.args)


def cannot_fail(cast: Call) -> bool:
    """Return whether a cast succeeds for every argument, so that it may be computed before it is known to be needed."""
    source = cast.args[0].type
    target = cast.type
    if cast.name.startswith("relabel"):
        return True
    if (
        source.oid not in INTEGER_OIDS
        or target.oid not in (INT8.oid, INT2.oid, INT4.oid, FLOAT4.oid, FLOAT8.oid, NUMERIC.oid)
        or target.typmod >= 0
    ):
        return False
    return target.kind in (ValueKind.DECIMAL, ValueKind.FLOAT) or target.length >= source.length


def is_invariant(expr: Expr, *, is_steady: bool = False) -> bool:
    """Whether a small expression has the same value for all rows, and computing it has no effect but an error."""
    nodes = list(islice(walk(expr), SMALL_NODES + 1)) if not isinstance(expr, Col) else [expr]
    return len(nodes) <= SMALL_NODES and all(
        _is_fixed(node) or (is_steady and _is_stable(node)) for node in nodes
    )


def _keep_unless_volatile(kept: list[Datum], ctx: EvalContext, count_before: int, value: Datum) -> Datum:
    """Keep a stable routine's result for the next rows, unless it has called something like gen_random_uuid().

    Such a routine is declared wrongly, but PostgreSQL calls it for each row, and applications rely on that.
    """
    if ctx.volatile_count == count_before:
        kept.append(value)
    return value


def _is_stable(node: Expr) -> bool:
    is_call = isinstance(node, Call) and (isinstance(node.fn, RoutineCall) or node.name == "current_setting")
    return is_call and not is_volatile(node)


def _is_fixed(node: Expr) -> bool:
    """Whether a node has the same value for all rows if its arguments do."""
    return isinstance(node, Const | Param) or (isinstance(node, Call) and _is_pure(node))


def _is_pure(call: Call) -> bool:
    if call.needs == "session":  # only the time zone or the styles are read
        return (
            (call.operator or call.cast or call.name in _READ_ONLY_SETTINGS)
            and call.volatility != "v"
            and not isinstance(call.fn, RoutineCall)
        )
    return call.volatility != "v"


def _of_outer(expr: Expr) -> bool:
    return any(isinstance(node, Param) and node.index >= OUTER_PARAM for node in walk(expr))


def _groups(items: Sequence[T]) -> list[tuple[T, ...]]:
    """Split a long list into at most LIST_ITEMS_MAX sublists, which may need to be split again."""
    size = LIST_ITEMS_MAX
    while size * LIST_ITEMS_MAX < len(items):
        size *= LIST_ITEMS_MAX
    return [tuple(items[at : at + size]) for at in range(0, len(items), size)]


def _regrouped(expr: And | Or | Coalesce) -> Sequence[Expr]:
    """Shorten the argument list of an associative operation by nesting its arguments in groups."""
    if len(expr.args) <= LIST_ITEMS_MAX:
        return expr.args
    return [expr.with_children(group) if len(group) > 1 else group[0] for group in _groups(expr.args)]


def _case_in_groups(expr: Case) -> Expr:
    """Rewrite a long CASE as a COALESCE of short ones.

    Each result is wrapped in a tuple, so that COALESCE can tell a NULL result from a CASE in which no arm matched.
    """
    no_arm = Const(RECORD, None)
    arms = [(condition, _Tuple(RECORD, (result,))) for condition, result in expr.whens]
    cases = [
        Case(RECORD, tuple(arms[at : at + LIST_ITEMS_MAX]), no_arm)
        for at in range(0, len(arms), LIST_ITEMS_MAX)
    ]
    chosen = Coalesce(RECORD, (*cases, _Tuple(RECORD, (expr.otherwise,))))
    return Call(expr.type, "case", (chosen,), itemgetter(0), "{0}[0]", strict=False)


class _Tuple(Expr, frozen=True):
    """A Python tuple of values."""

    items: tuple[Expr, ...]

    def children(self) -> tuple[Expr, ...]:
        return self.items


class _Raw(Expr, frozen=True):
    """A local of the generated function."""

    name: str


def _raw(_: Codegen, expr: Any) -> str:
    name: str = expr.name
    return name


_VALUES: dict[type, Callable[[Codegen, Any], str]] = {
    And: Codegen._and,
    Or: Codegen._or,
    Not: Codegen._not,
    IsTest: Codegen._is_test,
    IsDistinct: Codegen._is_distinct,
    InList: Codegen._in_list,
    InSet: Codegen._in_set,
    Case: Codegen._case,
    Let: Codegen._let,
    CheckElements: Codegen._each,
    Operand: Codegen._operand,
    Coalesce: Codegen._coalesce,
    MinMax: Codegen._extreme,
    Quantified: Codegen._quantified,
    MakeArray: Codegen._make_array,
    Subscript: Codegen._subscript,
    _Raw: _raw,
    _Tuple: Codegen._tuple,
}


# --- run-time helpers of the generated code


def _tested(array: list[Datum] | None, test: Callable[[Datum], Datum]) -> list[Datum] | None:
    for item in paced(elements(array or [])):
        test(item)
    return array


def _in_values(value: Datum, items: tuple[Datum, ...]) -> bool | None:
    if value is None:
        return None
    if any(item is not None and item == value for item in items):
        return True
    return None if any(item is None for item in items) else False


def _extreme(values: tuple[Datum, ...], greatest: bool, less: Callable[[Datum, Datum], Datum]) -> Datum:
    best = None
    for value in values:
        if value is None:
            continue
        if best is None or (less(best, value) if greatest else less(value, best)):
            best = value
    return best


def _quantified(
    left: Datum, array: Datum, compare: Callable[[Datum, Datum], Datum], every: bool
) -> bool | None:
    if array is None:
        return None
    if not array:
        return every
    if left is None:
        return None
    unknown = False
    for number, item in enumerate(elements(array) if isinstance(array[0], list) else array, 1):
        if not number & 1023:
            pause(64)
        if item is None:
            unknown = True
            continue
        result = compare(left, item)
        if result is None:
            unknown = True
        elif bool(result) is not every:
            return not every
    return None if unknown else every


def _member_test(array: list[Datum] | None, is_negated: bool) -> Callable[[Datum], bool | None]:
    """Return a function that evaluates `value = ANY (array)` or its negation, `value <> ALL (array)`.

    It may serve a single row, so it builds a set only when its searches of the array have cost about as much.
    """
    if not array:
        return lambda _: None if array is None else is_negated
    items = elements(array) if isinstance(array[0], list) else array
    members: set[Datum] = set()
    comparisons_left = 2 * len(items)

    def search(value: Datum) -> bool:
        nonlocal comparisons_left
        try:
            compared = items.index(value) + 1
        except ValueError:
            compared = len(items) + 1
        pause(compared // _COMPARISONS_PER_STEP)
        comparisons_left -= compared
        if comparisons_left < 0:
            members.update(items)
        return compared <= len(items)

    def test(value: Datum) -> bool | None:
        if value is None:
            return None
        if value in members if members else search(value):
            return not is_negated
        return None if None in (members or items) else is_negated

    return test


def _subscript(base: Datum, index: int | None, origin: int) -> Datum:
    if base is None or index is None:
        return None
    if type(base) is BoundedArray:
        origin = base.lower[0]
    if not origin <= index < origin + len(base):
        return None
    found = base[index - origin]
    # A single subscript of a multidimensional array gives NULL.
    return None if type(found) is list else found


# --- ready-made kinds of functions


def batch_filter(gen: Codegen, conditions: Sequence[Expr]) -> Batch:
    """Compile `(rows, p, ctx) -> rows`, which returns the rows that satisfy all conditions."""
    body = f"[r for r in rows if {gen.condition(conditions)}]"
    made: Batch = gen.function("rows, p, ctx", body)
    return made


def batch_project(gen: Codegen, exprs: Sequence[Expr], conditions: Sequence[Expr] = ()) -> Batch:
    """Compile `(rows, p, ctx) -> tuples`, which evaluates the expressions for each row that meets the conditions."""
    if not conditions and len(exprs) > 1 and all(type(e) is Col and e.id in gen.layout for e in exprs):
        pick = itemgetter(*[gen.layout[e.id] for e in exprs if isinstance(e, Col)])
        return lambda rows, p, ctx: list(map(pick, rows))
    items = gen.items(exprs)
    tail = f" if {gen.condition(conditions)}" if conditions else ""
    made: Batch = gen.function("rows, p, ctx", f"[({items}) for r in rows{tail}]")
    return made


def batch_assign(gen: Codegen, values: Sequence[tuple[int, Expr]], width: int) -> Batch:
    """Compile `(rows, p, ctx) -> rows`, which keeps the first `width` columns and assigns to the given positions."""
    made: Batch = gen.function("rows, p, ctx", f"[({_assigned_cells(gen, values, width)}) for r in rows]")
    return made


def _assigned_cells(gen: Codegen, values: Sequence[tuple[int, Expr]], width: int) -> str:
    given = dict(values)
    return ", ".join(gen.value(given[p]) if p in given else f"r[{p}]" for p in range(width)) + ","


def may_widen(expr: Expr) -> bool:
    """Whether the expression computes a new value of unbounded size, as `repeat(s, n)` does, unlike a plain column."""
    if isinstance(expr, Call) and expr.source == "{0}":
        return may_widen(expr.args[0])
    return (
        not isinstance(expr, Col | Const | Param)
        and expr.type.length < 0
        and expr.type.kind != ValueKind.DECIMAL
    )


def bounded_project(gen: Codegen, exprs: Sequence[Expr], conditions: Sequence[Expr] = ()) -> BoundedBatch:
    """Like `batch_project`, but it stops at BATCH_BYTES of new values, and also returns how many rows it has read."""
    return _bounded_batch(gen, gen.condition(conditions), gen.items(exprs), list(enumerate(exprs)))


def bounded_assign(gen: Codegen, values: Sequence[tuple[int, Expr]], width: int) -> BoundedBatch:
    """Like `batch_assign`, but it stops at BATCH_BYTES of new values, and also returns how many rows it has read."""
    cells = _assigned_cells(gen, values, width)
    if any(may_widen(expr) for _, expr in values):
        return _bounded_batch(gen, "True", cells, values)
    assign: BoundedBatch = gen.function("rows, p, ctx", f"[({cells}) for r in rows], len(rows)")
    return assign


def _bounded_batch(
    gen: Codegen, condition: str, cells: str, computed: Sequence[tuple[int, Expr]]
) -> BoundedBatch:
    sizes = [
        f"len(row[{at}] or '')"
        if e.type.kind in (ValueKind.STR, ValueKind.BYTES)
        else f"{gen.bind(value_bytes)}(row[{at}])"
        for at, e in computed
        if may_widen(e)
    ]
    statements = [
        "made, size = [], 0",
        "for count, r in enumerate(rows, 1):",
        f"    if {condition}:",
        f"        made.append(row := ({cells}))",
        *(f"        size += {size}" for size in sizes),
        f"        if size >= {BATCH_BYTES}: return made, count",
    ]
    made: BoundedBatch = gen.function("rows, p, ctx", "made, len(rows)", statements)
    return made


def batch_value(gen: Codegen, expr: Expr) -> Batch:
    """Compile `(rows, p, ctx) -> values`, which evaluates one expression for each row."""
    made: Batch = gen.function("rows, p, ctx", f"[{gen.value(expr)} for r in rows]")
    return made


def row_tuple(gen: Codegen, exprs: Sequence[Expr]) -> Callable[[Row, Sequence[Datum], EvalContext], Row]:
    """Compile `(r, p, ctx) -> tuple`, which evaluates the expressions for one row."""
    made: Callable[[Row, Sequence[Datum], EvalContext], Row] = gen.function(
        "r, p, ctx", f"({gen.items(exprs)})"
    )
    return made


def row_list(gen: Codegen, rows: Sequence[Sequence[Expr]]) -> Batch:
    """Compile `(_, p, ctx) -> rows`, which evaluates rows of expressions that read no column."""
    made: Batch = gen.function("r, p, ctx", f"[{gen.items([_Tuple(RECORD, tuple(row)) for row in rows])}]")
    return made


def row_condition(
    gen: Codegen, conditions: Sequence[Expr]
) -> Callable[[Row, Sequence[Datum], EvalContext], bool]:
    """Compile a function of `(r, p, ctx)` whose result is truthy when all conditions are TRUE for the row."""
    made: Callable[[Row, Sequence[Datum], EvalContext], bool] = gen.function(
        "r, p, ctx", gen.condition(conditions)
    )
    return made
