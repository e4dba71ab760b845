"""Subqueries that run inside an expression, at the moment their value is needed.

They serve the places that have no operator to put an `Apply` below: RETURNING, ON CONFLICT, the actions of MERGE, and
the conditions of updatable views. They also serve branches that call user-defined functions, which must not run unless
they are taken.

    RETURNING (SELECT name FROM u WHERE u.id = t.u_id)
    => a Call of an InlineQuery with the argument t.u_id
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.binder.scope import BindContext, Subquery
from txndb.sql.plan.expr import Call, Col, Expr, MakeArray, transform
from txndb.sql.plan.logical import ApplyKind, Logical
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import RECORD


class InlineQuery:
    """A subquery that a compiled expression calls with the statement's parameters and the outer columns."""

    def __init__(self, plan: Logical, kind: ApplyKind, outer: Sequence[int], st: BindContext) -> None:
        self.plan = plan
        self.kind = kind
        self.outer = outer
        """The parameters through which the plan reads the outer columns."""
        self.param_types = st.param_types

    def __call__(self, ctx: EvalContext, params: Sequence[Datum], *values: Datum) -> Datum:
        assert ctx.routines is not None
        return ctx.routines.subquery(self, params, values)


_PARAMETERS: Final = Call(RECORD, "parameters", (), tuple, "p", False, "v", "session")
"""An expression for the tuple of the statement's parameters, which generated code calls `p`.

It is marked volatile so that no optimizer rule moves or copies it.
"""


def inlined(st: BindContext, applies: list[Subquery], expr: Expr, first: int = 0) -> Expr:
    """Replace each column of `expr` that stands for a subquery's result with a call that runs the subquery.

    Only the subqueries `applies[first:]` are replaced, and they are removed from the list.
    """
    made: dict[int, Expr] = {}

    def put_in(node: Expr) -> Expr | None:
        return made.get(node.id) if isinstance(node, Col) else None

    for col, plan, kind, outer in applies[first:]:
        query = InlineQuery(plan, kind, [index for _, index in outer], st)
        args = (_PARAMETERS, *(transform(column, put_in) for column, _ in outer))
        made[col.id] = Call(col.type, f"subquery {col.id}", args, query, None, False, "v", "session")
        st.calls = True
    del applies[first:]
    return transform(expr, put_in) if made else expr


def all_inlined(st: BindContext, applies: list[Subquery], exprs: Sequence[Expr]) -> tuple[Expr, ...]:
    """Apply `inlined` to several expressions that share their subqueries."""
    return inlined(st, applies, MakeArray(RECORD, tuple(exprs))).children() if applies else tuple(exprs)
