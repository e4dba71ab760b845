"""Evaluation of expressions that use no columns."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from txndb.sql.binder.coerce import coerce
from txndb.sql.binder.dml import no_rows
from txndb.sql.binder.expressions import ExprBinder
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo, VirtualSchemas
from txndb.sql.executor.codegen import Codegen, row_tuple
from txndb.sql.parse import ast
from txndb.sql.types.core import SqlType


def constant_row(
    catalog: Catalog,
    info: SessionInfo,
    virtual: VirtualSchemas,
    env: Any,
    exprs: Sequence[ast.Expr],
    targets: Sequence[SqlType],
) -> Callable[[], Sequence[Any]]:
    """Return a function that computes expressions without columns or parameters."""
    st = BindContext(catalog, info, virtual, [], env)
    binder = ExprBinder(st, Scope(), no_rows, clause="this expression")
    bound = [coerce(st, binder.bind(e), t, "a", position=e.pos) for e, t in zip(exprs, targets, strict=True)]
    return partial(row_tuple(Codegen({}, 0), bound), (), (), env)
