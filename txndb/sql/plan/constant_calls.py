"""Evaluates an immutable call of constants while a statement is planned."""

from __future__ import annotations

from txndb.exceptions import InternalError, TxndbError
from txndb.memory.budget import SMALL_BYTES
from txndb.sql.functions.arguments import admit_arguments
from txndb.sql.large_values import estimated_bytes
from txndb.sql.plan.expr import Call, Const, Expr


def evaluate_call(call: Call) -> Expr:
    """Return the value of a call, or the call itself if it raises an error or its value is large."""
    values = [a.value for a in call.args if isinstance(a, Const)]
    if call.strict and any(v is None for v in values):
        return Const(call.type, None)
    try:
        admit_arguments(call.name, values)
        value = call.fn(*values)
    except InternalError:
        raise
    except TxndbError:
        return call
    # A cached plan must not hold a value that is much larger than its statement.
    is_large = estimated_bytes(value) > max(SMALL_BYTES, 2 * sum(map(estimated_bytes, values)))
    return call if is_large and not call.cast else Const(call.type, value)
