"""The built-in functions, operators and aggregates.

Each is declared by one record (`definition`) in the `BUILTINS` of its subject's module. `registry` collects the records
by name, and `lookup` finds the overload that a call means.
"""

from txndb.sql.functions.definition import Aggregate, Function
from txndb.sql.functions.lookup import resolve_aggregate, resolve_function, resolve_operator, resolve_variadic
from txndb.sql.functions.registry import function_exists, is_aggregate
from txndb.sql.functions.resolve import common_type

__all__ = [
    "Aggregate",
    "Function",
    "common_type",
    "function_exists",
    "is_aggregate",
    "resolve_aggregate",
    "resolve_function",
    "resolve_operator",
    "resolve_variadic",
]
