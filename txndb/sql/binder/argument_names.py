"""Rewrite calls of built-in functions in named notation as positional calls."""

from __future__ import annotations

import msgspec

from txndb.errors import sql_error
from txndb.sql.functions.registry import PARAMETERS
from txndb.sql.parse import ast


def by_position(call: ast.FunctionCall) -> ast.FunctionCall:
    """Turn `make_date(2024, day => 2, month => 1)` into `make_date(2024, 1, 2)`. An unknown name is 42883."""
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
    for parameter in PARAMETERS.get(call.name[-1], "").split()[len(args) :]:
        name, _, default = parameter.partition("=")
        if not named or not (default or name in named):
            break
        args.append(named.pop(name, ast.Literal("string", default)))
    if named:
        message = f"function {call.name[-1]} with these names of arguments does not exist"
        raise sql_error("42883", message, position=call.pos)
    return msgspec.structs.replace(call, args=tuple(args))
