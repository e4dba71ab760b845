"""A dry run executes routines without any effect, and notes the statements with which they would write.

It is possible for code that only computes, and writes rows by key without reading anything back. Everything else
raises `NeedsRealRunError` before it has an effect. So between two noted statements nothing happens that could tell
whether the first has run, and they can run later, together (`shared_rounds`).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from operator import is_not
from typing import Final, NamedTuple

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.execution_sets import may_run_as_set
from txndb.sql.executor.routine_runtime import NeedsRealRunError, routines_of
from txndb.sql.executor.spill.sizes import BATCH_BYTES, value_bytes
from txndb.sql.routines.compiled import PlannedStatement
from txndb.sql.types import EvalContext

STATEMENTS_MAX: Final = 128
TURNS_MAX: Final = 20
"""A dry run ends after so many turns of the event loop, because a statement's error might have ended a long loop."""


class DryRunIsFullError(NeedsRealRunError):
    """The dry run cannot note another statement."""


class Circumstances(NamedTuple):
    """What a noted statement can learn about the routines around it."""

    functions: tuple[FunctionDesc, ...]
    """The routines with a role or settings of their own that the dry run has entered, outermost first."""
    role_id: int
    trigger_depth: int


class NotedStatement(NamedTuple):
    planned: PlannedStatement
    values: Sequence[Datum]
    must_change_one_row: bool
    """Whether its routine may have relied on that, through FOUND or ROW_COUNT."""


class DryRun:
    """The statements that one dry run has noted. They all have the same circumstances."""

    def __init__(self, env: EvalContext, *, may_note: bool) -> None:
        self._may_note = may_note
        self.statements: list[NotedStatement] = []
        self.circumstances: Circumstances | None = None
        self.functions: tuple[FunctionDesc, ...] = ()
        self._env = env
        self._semantics = env.semantics
        self._bytes = 0
        self._turns = 0

    def note(self, statement: NotedStatement) -> None:
        env = self._env
        found = statement.planned.found
        if not self._may_note or env.semantics is not self._semantics:
            raise NeedsRealRunError
        if found.output is not None or not may_run_as_set(found):
            raise NeedsRealRunError
        # A set computes all new rows first, and once more if it fails.
        if found.plan.calls_volatile and (env.random.is_seeded or not found.only_inserts):
            raise NeedsRealRunError
        circumstances = Circumstances(
            self.functions, session_of(env).info.role_id, routines_of(env).trigger_depth
        )
        if circumstances != (self.circumstances or circumstances):
            raise NeedsRealRunError
        self._bytes += sum(map(value_bytes, self._new_values(statement.values)))
        if len(self.statements) == STATEMENTS_MAX or self._bytes > BATCH_BYTES:
            raise DryRunIsFullError
        self.circumstances = circumstances
        self.statements.append(statement)

    def _new_values(self, values: Sequence[Datum]) -> Sequence[Datum]:
        """Return the values that the previous statement does not hold already."""
        previous = self.statements[-1].values if self.statements else ()
        if len(previous) != len(values):
            return values
        return list(compress(values, map(is_not, values, previous)))

    def count_turn(self) -> None:
        self._turns += 1
        if self._turns > TURNS_MAX:
            raise DryRunIsFullError
