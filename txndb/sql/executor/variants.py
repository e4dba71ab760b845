"""The custom plans of a statement, or of a partition's scan, whose best plan depends on the parameter values."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Generic, TypeVar

from txndb.primitives.datum import Datum
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.plan_cache import Footprint
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.context import ExecContext
from txndb.sql.plan.physical import Replanner, Signature
from txndb.sql.types import EvalContext

Planned = TypeVar("Planned")
Compiled = TypeVar("Compiled")

VARIANTS_MAX: Final = 16
"""The most custom plans that are kept for one statement.

Beyond it, an execution uses the existing plan that was made for the most similar parameter estimates.
"""


class PlanVariants(Generic[Planned, Compiled]):
    """Keeps compiled plans by signature: a summary of the estimates that values lead to (`optimizer.custom_plans`).

    The owner passes its `first` plan to each call. A reference to it would be a cycle, which outlives an eviction.
    """

    def __init__(
        self,
        choices: Replanner[Planned],
        compile_plan: Callable[[Catalog, Planned, Footprint], Compiled],
        footprint: Footprint,
    ) -> None:
        """`footprint` is that of the first plan. It grows with the custom plans that are kept."""
        self._choices = choices
        self._compile = compile_plan
        self._footprint = footprint
        self._custom_footprint = Footprint(whole=footprint)
        self._plans: dict[Signature, Compiled] = {}
        self._first_signature = choices.generic_signature

    def find(
        self, first: Compiled, params: Sequence[Datum], env: EvalContext, locking: bool
    ) -> Compiled | None:
        """Return the plan for an execution, or None if it would have to be made."""
        choices = self._choices
        if choices.plans_each_time or not choices.is_current(session_of(env).info):
            return None
        signature = choices.signature(params, env, locking)
        return first if signature == self._first_signature else self._plans.get(signature)

    async def choose(self, first: Compiled, x: ExecContext) -> Compiled:
        """Return the plan for an execution, and make it if there is none yet."""
        info = session_of(x.env).info
        locking = x.locks_reads
        if not self._choices.is_current(info):
            self._choices = await interruptible(partial(self._choices.refreshed, info, x.env))
            self._plans = {}
            self._first_signature = None
            self._custom_footprint.leave()
            self._custom_footprint = Footprint(whole=self._footprint)
        choices = self._choices
        plans = self._plans
        signature = choices.signature(x.params, x.env, locking)
        found = first if signature == self._first_signature else plans.get(signature)
        if found is not None and not choices.plans_each_time:
            return found
        known = plans if self._first_signature is None else {self._first_signature: first, **plans}
        if len(known) >= VARIANTS_MAX and (nearest := choices.nearest(signature, known)) is not None:
            return known[nearest]
        is_kept = len(known) < VARIANTS_MAX and not choices.plans_each_time
        footprint = self._custom_footprint if is_kept else Footprint()

        def make() -> Compiled:
            plan = choices.custom(info, x.env, x.params, locking)
            return self._compile(x.catalog.tracking(None), plan, footprint)

        made = await interruptible(partial(make))
        if is_kept:
            plans[signature] = made
        return made
