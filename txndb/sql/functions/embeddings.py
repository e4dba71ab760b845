"""The operators, functions and aggregates of pgvector."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Aggregate, Builtin, Function, Operator, skip_null
from txndb.sql.types import embeddings
from txndb.sql.types.core import BIT, FLOAT8, HALFVEC, INT4, VARBIT, VECTOR, SqlType
from txndb.sql.types.embeddings import DISTANCES, dimensions, distance, elementwise, load, make


def _norm(value: bytes) -> float:
    return math.hypot(*embeddings.to_array(value))


def _normalize(name: str, value: bytes) -> bytes:
    return make(load(value).astype(float) / (_norm(value) or 1), name)


def _subvector(name: str, value: bytes, start: int, count: int) -> bytes:
    return make(load(value)[max(start - 1, 0) : max(start - 1 + count, 0)], name)


def _signs(value: bytes) -> str:
    return "".join("01"[one > 0] for one in embeddings.to_array(value))


def _add_to_mean(state: list[Datum] | None, value: bytes) -> list[Datum]:
    """Add a vector to the state of avg, which is the number of vectors and their sum in double precision."""
    total = load(value).astype(float)
    if state is None:
        return [1, total.tobytes()]
    embeddings.check_dimensions(len(state[1]) // 8, len(total))
    return [state[0] + 1, (total + embeddings.numpy().frombuffer(state[1])).tobytes()]


def _mean(name: str, state: list[Datum] | None) -> bytes | None:
    return None if state is None else make(embeddings.numpy().frombuffer(state[1]) / state[0], name)


def _as_integers(a: str, b: str) -> tuple[int, int]:
    if len(a) != len(b):
        raise sql_error(SqlState.DATA_EXCEPTION, f"different bit lengths {len(a)} and {len(b)}")
    return int(a or "0", 2), int(b or "0", 2)


def _hamming(a: str, b: str) -> float:
    left, right = _as_integers(a, b)
    return float((left ^ right).bit_count())


def _jaccard(a: str, b: str) -> float:
    left, right = _as_integers(a, b)
    return 1 - (left & right).bit_count() / ((left | right).bit_count() or 1)


def _members_for(type_: SqlType) -> Iterator[Builtin]:
    """Yield the operators, functions and aggregates of `vector` or `halfvec`.

    The aggregates have no `combine` function for merging partial states, because a float sum depends on the order of
    the rows.
    """
    pair = (type_, type_)
    name = type_.name
    for symbol, metric in DISTANCES.items():
        yield Operator(symbol, pair, FLOAT8, partial(distance, symbol))
        if metric != "ip":
            yield Function(f"{metric}_distance", pair, FLOAT8, partial(distance, symbol))
    yield Function("inner_product", pair, FLOAT8, lambda a, b: -distance("<#>", a, b))
    yield Function(f"{name}_negative_inner_product", pair, FLOAT8, partial(distance, "<#>"))
    for symbol, operation in (("+", "add"), ("-", "subtract"), ("*", "multiply")):
        yield Operator(symbol, pair, type_, partial(elementwise, name, operation))
    yield Operator("||", pair, type_, lambda a, b: make(load(a + b), name))
    yield Function("vector_dims", (type_,), INT4, dimensions)
    yield Function("l2_normalize", (type_,), type_, partial(_normalize, name))
    yield Function("subvector", (type_, INT4, INT4), type_, partial(_subvector, name))
    yield Function("binary_quantize", (type_,), VARBIT, _signs)
    yield Aggregate("sum", (type_,), type_, skip_null(partial(elementwise, name, "add")))
    yield Aggregate("avg", (type_,), type_, _add_to_mean, final=partial(_mean, name))


def members() -> Iterator[Builtin]:
    """Yield all operators, functions and aggregates of the `vector` extension."""
    for type_, norm in ((VECTOR, "vector_norm"), (HALFVEC, "l2_norm")):
        yield from _members_for(type_)
        yield Function(norm, (type_,), FLOAT8, _norm)
    for symbol, metric, fn in (("<~>", "hamming", _hamming), ("<%>", "jaccard", _jaccard)):
        yield Operator(symbol, (BIT, BIT), FLOAT8, fn)
        yield Function(f"{metric}_distance", (BIT, BIT), FLOAT8, fn)
