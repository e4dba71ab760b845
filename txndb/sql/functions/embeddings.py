"""The operators, functions and aggregates of pgvector."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial
from typing import Any

from txndb.sql.functions.definition import Aggregate, Builtin, Function, Operator, skip_null
from txndb.sql.types import embeddings
from txndb.sql.types.core import FLOAT8, INT4, VARBIT, VECTOR
from txndb.sql.types.embeddings import DISTANCES, dimensions, distance, elementwise, load, make


def _norm(value: bytes) -> float:
    return math.hypot(*embeddings.to_array(value))


def _normalize(value: bytes) -> bytes:
    return make(load(value).astype(float) / (_norm(value) or 1))


def _subvector(value: bytes, start: int, count: int) -> bytes:
    return make(load(value)[max(start - 1, 0) : max(start - 1 + count, 0)])


def _signs(value: bytes) -> str:
    return "".join("01"[one > 0] for one in embeddings.to_array(value))


def _add_to_mean(state: list[Any] | None, value: bytes) -> list[Any]:
    """The state is the number of vectors, and their sum in double precision."""
    total = load(value).astype(float)
    if state is None:
        return [1, total.tobytes()]
    embeddings.check_dimensions(len(state[1]) // 8, len(total))
    return [state[0] + 1, (total + embeddings.numpy().frombuffer(state[1])).tobytes()]


def _mean(state: list[Any] | None) -> bytes | None:
    return None if state is None else make(embeddings.numpy().frombuffer(state[1]) / state[0])


def members() -> Iterator[Builtin]:
    """Yield the members of the extension. Sums depend on the order of rows, so the aggregates have no `combine`."""
    pair = (VECTOR, VECTOR)
    for symbol, name in DISTANCES.items():
        yield Operator(symbol, pair, FLOAT8, partial(distance, symbol))
        if name != "ip":
            yield Function(f"{name}_distance", pair, FLOAT8, partial(distance, symbol))
    yield Function("inner_product", pair, FLOAT8, lambda a, b: -distance("<#>", a, b))
    yield Function("vector_negative_inner_product", pair, FLOAT8, partial(distance, "<#>"))
    for symbol, operation in (("+", "add"), ("-", "subtract"), ("*", "multiply")):
        yield Operator(symbol, pair, VECTOR, partial(elementwise, operation))
    yield Operator("||", pair, VECTOR, lambda a, b: make(load(a + b)))
    yield Function("vector_dims", (VECTOR,), INT4, dimensions)
    yield Function("vector_norm", (VECTOR,), FLOAT8, _norm)
    yield Function("l2_normalize", (VECTOR,), VECTOR, _normalize)
    yield Function("subvector", (VECTOR, INT4, INT4), VECTOR, _subvector)
    yield Function("binary_quantize", (VECTOR,), VARBIT, _signs)
    yield Aggregate("sum", (VECTOR,), VECTOR, skip_null(partial(elementwise, "add")))
    yield Aggregate("avg", (VECTOR,), VECTOR, _add_to_mean, final=_mean)
