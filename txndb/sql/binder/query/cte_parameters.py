"""Lets the queries of a WITH clause determine the types of parameters before the rest of the statement does.

    WITH stored AS (INSERT INTO readings VALUES ($1::int)) UPDATE alarms SET raised = true WHERE $1 > '10'

PostgreSQL binds the text in its order, so this compares integers. txndb binds a CTE where it is referenced, or last. A
CTE with an untyped parameter is therefore first bound on trial, in a context that shares nothing with the statement's.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.sql.binder.query.from_clause import bind_cte, plan_modifying_cte
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.scope import BindContext, BoundStatement, Cte, Scope
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.types.core import SqlType


class CteParameters:
    """The value of `BindContext.type_parameters` for one statement."""

    def __init__(self, bind_modification: Callable[[BindContext, ast.Statement], BoundStatement]) -> None:
        self._bind_modification = bind_modification
        self._seen_ids: set[int] = set()
        """Each CTE is tried at most once, or nested WITH clauses would take exponential time."""

    def __call__(self, st: BindContext, ctes: Sequence[Cte]) -> None:
        for cte in ctes:
            if id(cte.table) in self._seen_ids or not cte.table.pos:  # A stored query has no parameters.
                continue
            self._seen_ids.add(id(cte.table))
            indexes = {node.index - 1 for node in nodes_in(cte.table) if isinstance(node, ast.Param)}
            if untyped := [at for at in sorted(indexes) if _is_untyped(st, at)]:
                types = self._types_after_trial(st, cte)
                st.param_types += [None] * (len(types) - len(st.param_types))
                for at in untyped:
                    if at < len(types):
                        st.param_types[at] = types[at]

    def _types_after_trial(self, st: BindContext, cte: Cte) -> list[SqlType | None]:
        trial = BindContext(st.catalog, st.info, st.virtual, list(st.param_types), st.context)
        trial.row_lists = st.row_lists
        trial.is_top = False
        trial.type_parameters = self
        trial.plan_modifying_cte = partial(self._bind_modification, trial)
        trial.ctes = [
            {name: Cte(other.table, other.level, Scope(), other.references) for name, other in frame.items()}
            for frame in st.ctes[: cte.level]
        ]
        # A column of an enclosing query ends the trial. The real binding reports all real errors.
        with suppress(SqlError, FeatureNotSupportedError):
            if isinstance(cte.table.query, ast.Query):
                bind_cte(QueryBinder(trial), cte.table, Scope())
            else:
                plan_modifying_cte(trial, Cte(cte.table, cte.level, Scope()))
        trial.plan_modifying_cte = None  # This breaks a reference cycle.
        return trial.param_types


def _is_untyped(st: BindContext, index: int) -> bool:
    is_typed = index < len(st.param_types) and st.param_types[index] is not None
    return index >= 0 and not is_typed
