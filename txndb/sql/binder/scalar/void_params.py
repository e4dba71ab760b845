"""Handles parameters of the type void, which JDBC's CallableStatement sends in place of a routine's outputs.

For `{? = call lower(?)}`, the driver sends `SELECT * FROM lower($1, $2)` and declares $1 as void. As in PostgreSQL, a
function call ignores such arguments. CALL needs an argument for each output, so there they count as untyped.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.binder.scope import BindContext, BindsExprs
from txndb.sql.parse import ast
from txndb.sql.types.core import VOID


def without_void_params(binder: BindsExprs, call: ast.FunctionCall) -> ast.FunctionCall:
    """Return a function call without the arguments that are the client's void parameters."""
    if call.within or call.order_by or call.distinct or call.filter is not None or call.over is not None:
        return call
    args = tuple(arg for arg in call.args if not _is_void_param(binder, arg))
    return (
        call
        if len(args) == len(call.args)
        else replace(call, args=args, variadic=call.variadic and bool(args))
    )


def untype_void_params(st: BindContext) -> None:
    """Let the client's void parameters of a CALL take their types from the procedure."""
    if st.variables is None:
        st.param_types[:] = [None if type_ == VOID else type_ for type_ in st.param_types]


def _is_void_param(binder: BindsExprs, arg: ast.Expr) -> bool:
    st = binder.st
    param = arg.arg if isinstance(arg, ast.Cast) and arg.type.parts == (VOID.name,) else arg
    if not isinstance(param, ast.Param) or st.variables is not None:
        return False
    if param is not arg:
        binder.bind(arg)  # the cast gives an untyped parameter its type
    return st.param(param.index, param.pos).type == VOID
