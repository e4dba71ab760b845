"""The built-in functions whose parameters have names in PostgreSQL, and their calls by name as calls by position."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast

_OF_PATHS: Final = ("exists", "match", "query", "query_array", "query_first")
_PARAMETERS: Final = {
    "make_interval": "years=0 months=0 weeks=0 days=0 hours=0 mins=0 secs=0",
    "make_date": "year month day",
    "make_time": "hour min sec",
    "make_timestamp": "year month mday hour min sec",
    "make_timestamptz": "year month mday hour min sec timezone",
    "jsonb_set": "jsonb_in path replacement create_if_missing",
    "jsonb_set_lax": "jsonb_in path replacement create_if_missing=true null_value_treatment",
    "jsonb_insert": "jsonb_in path replacement insert_after",
    "parse_ident": "str strict",
    **{f"jsonb_path_{what}": "target path vars={} silent" for what in _OF_PATHS},
}
"""With the default of each that may be left out before another one; the last ones are left out by overloads."""


def by_position(call: ast.FunctionCall) -> ast.FunctionCall:
    """The call without names; 42883 where they are not the function's."""
    named: dict[str, ast.Expr] = {}
    args: list[ast.Expr] = []
    for arg in call.args:
        if isinstance(arg, ast.NamedArg):
            if named.setdefault(arg.name, arg.value) is not arg.value:
                raise sql_error("42601", f'argument name "{arg.name}" used more than once', position=arg.pos)
        elif named:
            raise sql_error("42601", "positional argument cannot follow named argument", position=arg.pos)
        else:
            args.append(arg)
    if not named:
        return call
    for parameter in _PARAMETERS.get(call.name[-1], "").split()[len(args) :]:
        name, _, default = parameter.partition("=")
        if not named or not (default or name in named):
            break
        args.append(named.pop(name, ast.Literal("string", default)))
    if named:
        message = f"function {call.name[-1]} with these names of arguments does not exist"
        raise sql_error("42883", message, position=call.pos)
    return msgspec.structs.replace(call, args=tuple(args))
