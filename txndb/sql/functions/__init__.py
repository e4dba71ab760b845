"""The built-in functions, operators and aggregates.

Each overload is declared by one record, whose classes are in `definition`. Every topic module, such as `arrays`, lists
its records in `BUILTINS`. `registry` collects them by name, and `lookup` resolves a call to an overload.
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
