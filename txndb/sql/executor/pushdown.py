"""Pushdown: a leaseholder returns whole pages of rows, or groups with partial aggregates, instead of single rows.

The values of many rows are joined into one array and decoded by one call, which builds only the columns that are used.
One generated function for each page does the rest. So a row costs little more than the engine's step to it.

Invariants:
1. Combining the groups of pages in key order gives the same result as aggregating the rows. So only aggregates that do
   not depend on how the rows are divided are pushed down, and none over FLOAT values, whose sums do.
2. Only None, numbers, strings, bytes and arrays of these are sent. A number beyond 64 bits is sent as a string.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from txndb.encoding.generated import define
from txndb.encoding.rows import count_rows, join_pages, join_rows, part_decoder, rows_apart
from txndb.sql import types
from txndb.sql.executor.codegen import Codegen
from txndb.sql.functions import resolve_aggregate
from txndb.sql.plan.expr import Aggregate, Call, Expr, columns_of, walk
from txndb.sql.types import group_key
from txndb.sql.types.core import SqlType
from txndb.storage.mvcc import PAGE_ROWS_MAX, ScanReducer

_encode = msgspec.msgpack.Encoder(decimal_format="string").encode
_decode = msgspec.msgpack.Decoder().decode
Write = Callable[[Expr], Any]
"""Serializes an expression for a program, or raises `NotExpressible`."""
SLOW_ROWS_MAX: Final = 16
_SLOW: Final = ("~", "~*", "!~", "!~*")
"""Operators that may take a millisecond a row."""
ROW_BYTES_MIN: Final = 256
"""The least size that a row or group counts for in a response, so that the gateway gets a few thousand at once. A group
with strings is counted by the size of the rows that they may come from."""


class Rows(msgspec.Struct, frozen=True):
    """Asks the leaseholder for pages of rows."""

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        return ["rows"]


class Groups(msgspec.Struct, frozen=True):
    """Asks the leaseholder for groups with the partial states of their aggregates."""

    keys: tuple[Expr, ...]
    aggregates: tuple[Aggregate, ...]

    def write(self, write: Write) -> list[Any]:
        """Serialize this request for a program."""
        aggregates = [[a.name, *(write(arg) for arg in a.args)] for a in self.aggregates]
        return ["groups", [write(key) for key in self.keys], aggregates]


def can_aggregate_partially(keys: Sequence[Expr], aggregates: Sequence[Aggregate]) -> bool:
    """Return whether these groups can be computed as partial aggregates."""
    return all(_is_key(key.type) for key in keys) and all(
        a.spec.combine is not None
        and not (a.distinct or a.order_by or a.filter is not None)
        and all(arg.type.kind in ("int", "decimal", "bool", "str", "bytes", "uuid") for arg in a.args)
        for a in aggregates
    )


def _is_key(type_: SqlType) -> bool:
    return group_key(type_) is None and type_.kind in ("int", "bool", "str", "bytes", "uuid")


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
    if kinds == {"decimal"} or aggregate.name.startswith(("var", "stddev")):
        return _received
    return _received_int if kinds == {"int"} and aggregate.name in ("sum", "avg") else None


# --- at the leaseholder


def compile_reducer(
    kinds: Sequence[str],
    missing: Sequence[Any],
    conditions: list[Expr],
    answer: list[Any],
    read: Callable[[Any], Expr],
) -> Callable[[Sequence[Any]], ScanReducer]:
    """Compile a program's shape to `(parameters) -> ScanReducer`."""
    form, *rest = answer
    if form == "rows" and not conditions:
        return lambda p: ScanReducer(_all_rows)
    keys = [read(key) for key in rest[0]] if form == "groups" else []
    calls = [(name, [read(arg) for arg in args]) for name, *args in rest[1]] if form == "groups" else []
    exprs = [*conditions, *keys, *(arg for _, args in calls for arg in args)]
    wanted = {slot for e in exprs for slot in columns_of(e)}
    gen = Codegen({slot: slot for slot in range(len(kinds))}, 1 << 16)
    gen.cell, gen.may_yield = "r.c{}", False
    if form == "rows":
        lines = _rows_lines(gen, conditions)
    elif keys:
        lines = _groups_lines(gen, conditions, keys, calls)
    else:
        lines = _total_lines(gen, conditions, calls, bool(wanted or conditions or any(a for _, a in calls)))
    gen.namespace |= {
        "join_rows": join_rows,
        "join_pages": join_pages,
        "rows_apart": rows_apart,
        "count_rows": count_rows,
        "parts": part_decoder(kinds, missing, wanted),
        "encode": _encode,
        "sendable": _sendable,
        "ctx": types.DEFAULT_CONTEXT,
    }
    source = ["def make(p):", *gen.preamble, "def start():", *lines, "return take, answer", "return start"]
    depths = [0, *(1 for _ in gen.preamble), 1, *(2 for _ in lines), 2, 1]
    text = "\n".join("    " * depth + line for depth, line in zip(depths, source, strict=True))
    made = define(text, gen.namespace, "make")
    slow = any(isinstance(part, Call) and part.name in _SLOW for e in exprs for part in walk(e))
    rows_max = SLOW_ROWS_MAX if slow else PAGE_ROWS_MAX
    return lambda p: ScanReducer(made(p), rows_max)


def _all_rows() -> tuple[Callable[[bytes], int], Callable[[], bytes]]:
    pages: list[bytes] = []
    size = 0

    def take(page: bytes) -> int:
        nonlocal size
        pages.append(page)
        size += max(len(page), ROW_BYTES_MIN * count_rows(page))
        return size

    return take, lambda: join_pages(pages)


def _rows_lines(gen: Codegen, conditions: list[Expr]) -> list[str]:
    return [
        "pages = []",
        "size = 0",
        "def take(page):",
        "    nonlocal size",
        f"    found = join_rows([v for v, r in zip(rows_apart(page), parts(page)) if {gen.condition(conditions)}])",
        "    pages.append(found)",
        f"    size += max(len(found), {ROW_BYTES_MIN} * count_rows(found))",
        "    return size",
        "def answer(): return join_pages(pages)",
    ]


Calls = list[tuple[str, list[Expr]]]


def _initial(gen: Codegen, calls: Calls) -> str:
    """Return the source of the initial states of a group."""
    parts = []
    for name, args in calls:
        state = resolve_aggregate(name, [a.type for a in args]).init()
        parts.append(repr(state) if state is None or type(state) is int else f"{gen.bind(_copied(state))}()")
    return f"[{', '.join(parts)}]"


def _copied(state: Any) -> Callable[[], Any]:
    return lambda: list(state)


def _total_lines(gen: Codegen, conditions: list[Expr], calls: Calls, reads: bool) -> list[str]:
    """Generate an aggregation without keys, which computes one aggregate at a time over all rows of a page."""
    condition = f" if {gen.condition(conditions)}" if conditions else ""
    lines = [f"s = {_initial(gen, calls)}", "def take(page):"]
    if reads:
        lines.append(f"    rows = [r for r in parts(page){condition}]")
    count = "len(rows)" if reads else "count_rows(page)"
    for at, (name, args) in enumerate(calls):
        if not args:
            lines.append(f"    s[{at}] += {count}")
            continue
        spec = resolve_aggregate(name, [a.type for a in args])
        given = f"v{at}"
        lines.append(f"    {given} = [x for r in rows if (x := {gen.value(args[0])}) is not None]")
        whole = args[0].type.kind == "int"
        if name == "count":
            lines.append(f"    s[{at}] += len({given})")
        elif name == "sum" and whole:
            lines.append(f"    if {given}: s[{at}] = sum({given}, s[{at}] or 0)")
        elif name == "avg" and whole:
            lines.append(f"    s[{at}] = [s[{at}][0] + len({given}), sum({given}, s[{at}][1])]")
        else:
            lines.append(f"    for x in {given}: s[{at}] = {gen.bind(spec.step, 'step')}(s[{at}], x)")
    lines += ["    return 0", "def answer(): return encode([sendable(s)])"]
    return lines


def _groups_lines(gen: Codegen, conditions: list[Expr], keys: list[Expr], calls: Calls) -> list[str]:
    names = [gen.value(key) for key in keys]
    key = names[0] if len(names) == 1 else f"({', '.join(names)})"
    lines = ["groups = {}", "find = groups.get", "size = 0", "def take(page):", "    nonlocal size"]
    lines.append("    for r in parts(page):")
    if conditions:
        lines.append(f"        if not ({gen.condition(conditions)}): continue")
    lines += [
        f"        s = find(k := {key})",
        "        if s is None:",
        f"            s = groups[k] = {_initial(gen, calls)}",
    ]
    for at, (name, args) in enumerate(calls):
        if not args:
            lines.append(f"        s[{at}] += 1")
            continue
        spec = resolve_aggregate(name, [a.type for a in args])
        step = f"{gen.bind(spec.step, 'step')}(s[{at}], x)"
        if name == "count":
            step = f"s[{at}] + 1"
        elif name == "sum" and args[0].type.kind == "int":
            step = f"x + (s[{at}] or 0)"
        lines.append(f"        if (x := {gen.value(args[0])}) is not None: s[{at}] = {step}")
    long = any(e.type.kind in ("str", "bytes") for e in (*keys, *(arg for _, args in calls for arg in args)))
    lines += [
        f"    size += max(len(page), {ROW_BYTES_MIN} * count_rows(page))"
        if long
        else f"    size = len(groups) * {ROW_BYTES_MIN}",
        "    return size",
        "def answer():",
        f"    return encode([[{'k' if len(names) == 1 else '*k'}, *sendable(s)] for k, s in groups.items()])",
    ]
    return lines


def read_groups(answer: bytes) -> list[list[Any]]:
    """Return the keys and states of each group of a page."""
    groups: list[list[Any]] = _decode(answer)
    return groups
