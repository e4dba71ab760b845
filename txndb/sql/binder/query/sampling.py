"""Binds TABLESAMPLE as a filter, which keeps a row if the hash of a seed and its primary key is small enough.

The same seed therefore selects the same rows on every node and through every index. Tables have no disk pages to
sample, so the SYSTEM method behaves like BERNOULLI.
"""

from __future__ import annotations

import hashlib
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.binder.scalar.subqueries import InitPlans
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call
from txndb.sql.plan.logical import Filter, Logical, Scan
from txndb.sql.types import EvalContext
from txndb.sql.types.casts import Coercion
from txndb.sql.types.core import BOOL, FLOAT4, FLOAT8, RECORD

_HASH_BYTES: Final = 6


def sampled(exprs: ExprBinder, item: ast.SampledTable, scan: Logical) -> Logical:
    """Filter a scan by its TABLESAMPLE clause."""
    method = item.method
    table = item.table
    if not isinstance(scan, Scan) or scan.table.name != table.name.name:
        message = "TABLESAMPLE clause can only be applied to tables and materialized views"
        raise FeatureNotSupportedError(message, position=item.pos)
    if method.name not in ("system", "bernoulli"):
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f"tablesample method {method} does not exist", position=method.pos
        )
    if len(item.args) != 1:
        message = f"tablesample method {method} requires 1 argument, not {len(item.args)}"
        raise sql_error(SqlState.INVALID_TABLESAMPLE_ARGUMENT, message, position=method.pos)
    percent = exprs.bind_as(item.args[0], FLOAT4, Coercion.ASSIGNMENT)
    seed = (
        exprs.function("random", [])
        if item.seed is None
        else exprs.bind_as(item.seed, FLOAT8, Coercion.ASSIGNMENT)
    )
    first = InitPlans()
    rule = first.value(exprs, Call(RECORD, "sample", (percent, seed), _rule, strict=False, volatility="s"))
    by_position = dict(zip((column.position for column in scan.table.columns), scan.columns, strict=True))
    key = [by_position[position] for position in scan.table.primary.columns]
    taken = Call(BOOL, "sampled", (rule, *key), _is_taken, volatility="s", needs="session")
    return first.around(Filter(scan.columns, scan, (taken,)))


def _rule(percent: float | None, seed: float | None) -> tuple[float, float]:
    if percent is None:
        raise sql_error(SqlState.INVALID_TABLESAMPLE_ARGUMENT, "TABLESAMPLE parameter cannot be null")
    if seed is None:
        raise sql_error(
            SqlState.INVALID_TABLESAMPLE_REPEAT, "TABLESAMPLE REPEATABLE parameter cannot be null"
        )
    if not 0 <= percent <= 100:
        raise sql_error(SqlState.INVALID_TABLESAMPLE_ARGUMENT, "sample percentage must be between 0 and 100")
    return percent / 100 * 256**_HASH_BYTES, seed


def _is_taken(_context: EvalContext, rule: tuple[float, float], *key: Datum) -> bool:
    bound, seed = rule
    return (
        int.from_bytes(hashlib.blake2b(repr((seed, key)).encode(), digest_size=_HASH_BYTES).digest()) < bound
    )
