"""The built-in functions, operators and aggregates, and the resolution of their overloads."""

from txndb.sql.functions.aggregates import Aggregate, is_aggregate, resolve_aggregate
from txndb.sql.functions.operators import Operator, resolve_operator
from txndb.sql.functions.registry import FunctionRow
from txndb.sql.functions.resolve import common_type
from txndb.sql.functions.scalar import Function, function_exists, resolve_function, resolve_variadic

__all__ = [
    "Aggregate",
    "Function",
    "FunctionRow",
    "Operator",
    "common_type",
    "function_exists",
    "is_aggregate",
    "resolve_aggregate",
    "resolve_function",
    "resolve_operator",
    "resolve_variadic",
]
