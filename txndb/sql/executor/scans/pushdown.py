"""Pushdown: a leaseholder returns pages of rows or columns, or groups with partial aggregates, instead of single rows.

The values of many rows are joined into one array, of which only the columns that are used are decoded
(`txndb.encoding.columns`). One generated function for each page does the rest.

Invariants:
1. Combining the groups of pages in key order gives the same result as aggregating the rows. So only aggregates that do
   not depend on how the rows are divided are pushed down, and none over FLOAT values, whose sums do.
2. Only None, numbers, strings, bytes and arrays of these are sent. A number beyond 64 bits is sent as a string.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import partial
from itertools import compress
from typing import Any, Final

import msgspec

from txndb.encoding.columns import ColumnSpec, DecodedColumns, column_reader
from txndb.encoding.generated import define
from txndb.encoding.rows import count_rows, join_pages, join_rows, rows_apart
from txndb.primitives.datum import Datum
from txndb.sql import types
from txndb.sql.executor.codegen import Codegen
from txndb.sql.executor.indexes.nearest import NearestRows
from txndb.sql.executor.scans.accumulate import initial_source, step_lines
from txndb.sql.functions import resolve_aggregate
from txndb.sql.plan.expr import Aggregate, Call, Expr, walk
from txndb.sql.types import group_key
from txndb.sql.types.core import SqlType
from txndb.sql.types.representations import ValueKind
from txndb.storage.mvcc import PAGE_ROWS_MAX, ScanReducer, Take

_encode = msgspec.msgpack.Encoder(decimal_format="string").encode
_decode = msgspec.msgpack.Decoder().decode
Write = Callable[[Expr], Any]
"""Serializes an expression for a program, or raises `NotExpressible`."""
SLOW_ROWS_MAX: Final = 16
_SLOW: Final = ("~", "~*", "!~", "!~*")
"""Operators that may take a millisecond a row."""
QUICK_LIKES_MAX: Final = 16
ROW_BYTES_MIN: Final = 256
"""The minimum number of bytes that a row or group counts for toward a response's size limit.

This keeps a response to a few thousand rows. A group that holds strings is counted by the size of the rows that they
may come from.
"""


class Rows(msgspec.Struct, frozen=True):
    """Asks the leaseholder for pages of rows."""

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        return ["rows"]


class Columns(msgspec.Struct, frozen=True):
    """Asks the leaseholder for some columns of the rows."""

    slots: tuple[int, ...]

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        return ["columns", self.slots]


class Groups(msgspec.Struct, frozen=True):
    """Asks the leaseholder for groups with the partial states of their aggregates."""

    keys: tuple[Expr, ...]
    aggregates: tuple[Aggregate, ...]

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        aggregates = [[a.name, *(write(arg) for arg in a.args)] for a in self.aggregates]
        return ["groups", [write(key) for key in self.keys], aggregates]


class Nearest(msgspec.Struct, frozen=True):
    """Asks the leaseholder for the rows whose vector at `slot` is nearest to a given one. That vector and the number
    of rows are the program's last two parameters."""

    slot: int
    operator: str
    of_codes: bool = False
    """Whether the rows are the entries of a vector index."""

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        return ["nearest", self.slot, self.operator, self.of_codes]


def can_aggregate_partially(keys: Sequence[Expr], aggregates: Sequence[Aggregate]) -> bool:
    """Return whether these groups can be computed as partial aggregates."""
    return all(_is_key(key.type) for key in keys) and all(
        a.spec.combine is not None
        and not (a.distinct or a.order_by or a.filter is not None or a.type.ordering)
        and all(
            arg.type.kind
            in (
                ValueKind.INT,
                ValueKind.DECIMAL,
                ValueKind.BOOL,
                ValueKind.STR,
                ValueKind.BYTES,
                ValueKind.UUID,
            )
            for arg in a.args
        )
        for a in aggregates
    )


def _is_key(type_: SqlType) -> bool:
    return group_key(type_) is None and type_.kind in (
        ValueKind.INT,
        ValueKind.BOOL,
        ValueKind.STR,
        ValueKind.BYTES,
        ValueKind.UUID,
    )


# --- serialized states


def _sendable(state: Any) -> Any:
    if type(state) is list:
        return [_sendable(part) for part in state]
    return str(state) if type(state) is int and not -(2**63) <= state < 2**63 else state


def _received(state: Any) -> Any:
    """Deserialize the state of an aggregate over NUMERIC values."""
    if type(state) is list:
        return [_received(part) for part in state]
    return Decimal(state) if type(state) is str else state


def _received_int(state: Any) -> Any:
    if type(state) is list:
        return [_received_int(part) for part in state]
    return int(state) if type(state) is str else state


def state_reader(aggregate: Aggregate) -> Callable[[Any], Any] | None:
    """Return the function that deserializes an aggregate's state, or None if it needs none."""
    kinds = {arg.type.kind for arg in aggregate.args}
    if kinds == {ValueKind.DECIMAL} or aggregate.name.startswith(("var", "stddev")):
        return _received
    return _received_int if kinds == {ValueKind.INT} and aggregate.name in ("sum", "avg") else None


# --- at the leaseholder


def compile_reducer(
    kinds: Sequence[str],
    missing: Sequence[Datum],
    conditions: list[Expr],
    answer: list[Any],
    read: Callable[[Any], Expr],
) -> Callable[[Sequence[Datum]], ScanReducer]:
    """Compile a pushdown program that returns pages, columns, groups or nearest rows, as `answer` specifies.

    Return a function that takes the program's parameter values and gives the `ScanReducer` that the leaseholder runs.
    """
    form, *rest = answer
    if form == "rows" and not conditions:
        return lambda p: ScanReducer(partial(_all_rows, *p))
    keys = [read(key) for key in rest[0]] if form == "groups" else []
    calls = [_aggregate(name, list(map(read, args))) for name, *args in rest[1]] if form == "groups" else []
    source = _Source(kinds, missing)
    if form == "groups":
        lines = _groups_lines(source, conditions, keys, calls)
    elif form == "nearest":
        lines = _nearest_lines(source, conditions, Nearest(*rest))
    else:
        lines = (
            _rows_lines(source, conditions) if form == "rows" else _columns_lines(source, conditions, *rest)
        )
    gen = source.gen
    gen.namespace |= {one.__name__: one for one in (join_rows, join_pages, count_rows, compress, _sendable)}
    gen.namespace |= {"rows_apart": rows_apart, "encode": _encode, "ctx": types.DEFAULT_CONTEXT}
    text = ["def make(p):", *gen.preamble, "def start():", *lines, "return take, answer", "return start"]
    depths = [0, *(1 for _ in gen.preamble), 1, *(2 for _ in lines), 2, 1]
    indented = "\n".join("    " * depth + line for depth, line in zip(depths, text, strict=True))
    made = define(indented, gen.namespace, "make")
    names = [part.name for e in (*conditions, *keys, *calls) for part in walk(e) if isinstance(part, Call)]
    rows_max = _rows_max(names)
    reads_vector_index = form == "nearest" and Nearest(*rest).of_codes
    return lambda p: ScanReducer(made(p), rows_max, has_fixed_spans=reads_vector_index)


def _rows_max(called: list[str]) -> int:
    """Return how many rows a program with these calls may evaluate without looking at the clock."""
    if regex_count := sum(name in _SLOW for name in called):
        return max(1, SLOW_ROWS_MAX // regex_count)
    like_count = sum("~~" in name for name in called)
    return PAGE_ROWS_MAX if like_count <= QUICK_LIKES_MAX else max(1, PAGE_ROWS_MAX // like_count)


def _aggregate(name: str, args: list[Expr]) -> Aggregate:
    spec = resolve_aggregate(name, [arg.type for arg in args])
    return Aggregate(spec.result, name, tuple(args), spec)


class _Source:
    """Generates the Python source with which a leaseholder decodes columns from a page of rows and loops over them."""

    def __init__(self, kinds: Sequence[str], missing: Sequence[Datum]) -> None:
        self.kinds = kinds
        self._missing = [*missing, *[None] * len(kinds)]
        self.gen = Codegen({slot: slot for slot in range(len(kinds))}, 1 << 16)
        self.gen.by_column = True
        self.gen.may_yield = False

    def columns(self, slots: Iterable[int], *, as_stored: bool = False) -> str:
        """Return the source of a list of columns."""
        kinds = ["str" if as_stored and kind == "decimal" else kind for kind in self.kinds]
        specs = [ColumnSpec(slot, kinds[slot], self._missing[slot]) for slot in slots]
        return f"{self.gen.bind(column_reader(specs, self.kinds))}(page, decoded)"

    def loop(self) -> str:
        """Return a `for` clause over a page's rows, which binds a variable for each column that the generated code
        reads.

        Call it after generating the loop's body, because only then are those columns known.
        """
        names = self.gen.row_names
        if not names:
            return "for _ in range(count_rows(page))"
        columns = self.columns(names.values())
        return f"for {', '.join(names)} in {f'{columns}[0]' if len(names) == 1 else f'zip(*{columns})'}"

    def mask(self, conditions: list[Expr]) -> str:
        """Return the source of a list that is truthy for the rows that pass."""
        return f"[{self.gen.condition(conditions)} {self.loop()}]"


def _all_rows(wanted: int = sys.maxsize) -> tuple[Take, Callable[[], bytes]]:
    """Collect whole pages. The response counts as full once it has `wanted` rows."""
    pages: list[bytes] = []
    size = 0

    def take(page: bytes, _: DecodedColumns) -> int:
        nonlocal size, wanted
        pages.append(page)
        size += max(len(page), ROW_BYTES_MIN * count_rows(page))
        wanted -= count_rows(page)
        return size if wanted > 0 else sys.maxsize

    return take, lambda: join_pages(pages)


def _rows_lines(source: _Source, conditions: list[Expr]) -> list[str]:
    return [
        "pages = []",
        "size = 0",
        "def take(page, decoded):",
        "    nonlocal size",
        f"    if any(mask := {source.mask(conditions)}):",
        "        pages.append(found := join_rows(list(compress(rows_apart(page), mask))))",
        f"        size += max(len(found), {ROW_BYTES_MIN} * count_rows(found))",
        "    return size",
        "def answer(): return join_pages(pages)",
    ]


def _nearest_lines(source: _Source, conditions: list[Expr], asked: Nearest) -> list[str]:
    mask = source.mask(conditions) if conditions else "None"
    bind = source.gen.bind
    return [
        f"nearest = {bind(NearestRows)}({bind(asked.operator)}, p[-2], p[-1], {bind(asked.of_codes)})",
        f"def take(page, decoded): return nearest.take(page, {source.columns([asked.slot])}[0], {mask})",
        "answer = nearest.page",
    ]


def _columns_lines(source: _Source, conditions: list[Expr], slots: list[int]) -> list[str]:
    """Generate the code that collects the requested columns of the rows that pass the conditions.

    A large page counts in full toward the response's size limit, because the rows that pass may be the wide ones.
    """
    lines = [f"made = [0{', []' * len(slots)}]", "size = 0", "def take(page, decoded):", "    nonlocal size"]
    if conditions:
        lines += [f"    mask = {source.mask(conditions)}", "    count = len(list(filter(None, mask)))"]
        lines += ["    if not count: return size"]
    else:
        lines += ["    count = count_rows(page)"]
    lines += ["    made[0] += count", f"    columns = {source.columns(slots, as_stored=True)}"]
    for at in range(len(slots)):
        lines.append(
            f"    made[{at + 1}] += " + (f"compress(columns[{at}], mask)" if conditions else f"columns[{at}]")
        )
    lines += [f"    size += {ROW_BYTES_MIN} * count", f"    if len(page) > {ROW_BYTES_MIN * PAGE_ROWS_MAX}:"]
    lines += ["        size += len(page)", "    return size", "def answer(): return encode(made)"]
    return lines


def _groups_lines(
    source: _Source, conditions: list[Expr], keys: list[Expr], calls: list[Aggregate]
) -> list[str]:
    gen = source.gen
    initial = initial_source(gen, calls)
    body = [f"if not ({gen.condition(conditions)}): continue"] if conditions else []
    if keys:
        body += [
            f"s = find(k := ({', '.join(map(gen.value, keys))}))",
            f"if s is None: s = groups[k] = {initial}",
        ]
    body += [line for at, call in enumerate(calls) for line in step_lines(gen, call, at)]
    work = [f"{source.loop()}:", *(f"    {line}" for line in body or ["pass"])]
    if not (keys or conditions or any(call.args for call in calls)):
        work = [f"s[{at}] += count_rows(page)" for at in range(len(calls))]
    if keys and any(
        e.type.kind in (ValueKind.STR, ValueKind.BYTES)
        for e in (*keys, *(a for call in calls for a in call.args))
    ):
        work = ["before = len(groups)", *work]
        keeps_strings = any(
            arg.type.kind in (ValueKind.STR, ValueKind.BYTES) for call in calls for arg in call.args
        )
        work += [f"if {keeps_strings} or len(groups) > before: size += len(page)"]
    return [
        "groups = {}" if keys else f"groups = {{(): (s := {initial})}}",
        "find = groups.get",
        "size = 0",
        "def take(page, decoded):",
        "    nonlocal size",
        *(f"    {line}" for line in work),
        f"    return size + len(groups) * {ROW_BYTES_MIN}",
        "def answer():",
        f"    return encode([[{'k' if len(keys) == 1 else '*k'}, *_sendable(s)] for k, s in groups.items()])",
    ]


def read_groups(answer: bytes) -> list[list[Any]]:
    """Return the keys and states of each group of a page."""
    groups: list[list[Any]] = _decode(answer)
    return groups
