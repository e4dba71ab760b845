"""Plans the scans of the partitions that EXPLAIN shows. A statement's own plan leaves that to its executions."""

from __future__ import annotations

from txndb.sql.bridge import yield_point
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.context import ExecContext
from txndb.sql.optimizer.append import SAMPLE_STEPS
from txndb.sql.plan.physical import AppendRows, Physical


class ChildPlans:
    """The plans for the tables below each Append. Each is made once, so that its measurements can be found again."""

    def __init__(self, x: ExecContext, *, is_generic: bool) -> None:
        self._x = x
        self._is_generic = is_generic
        self._plans: dict[tuple[AppendRows, int], Physical] = {}

    def of(self, node: AppendRows, table_id: int) -> Physical:
        if (node, table_id) not in self._plans:
            yield_point(SAMPLE_STEPS)
            self._plans[node, table_id] = self._plan(node, table_id)
        return self._plans[node, table_id]

    def _plan(self, node: AppendRows, table_id: int) -> Physical:
        x = self._x
        info = session_of(x.env).info
        params = None if self._is_generic else x.params
        plan, choices = node.planner.plan(node.child_scans.of(table_id), info, x.env, params, x.locks_reads)
        if params is None or choices is None or choices.generic_signature is not None:
            return plan
        return choices.custom(info, x.env, params, x.locks_reads)
