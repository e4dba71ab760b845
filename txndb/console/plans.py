"""Keeps the text of each statement's latest plan for a week, without its constants."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final, NamedTuple

from txndb.console.rings import Layout, Ring
from txndb.exceptions import best_effort
from txndb.sql.catalog.activity import StatementKey
from txndb.sql.explain.describe import PlanDescriber
from txndb.sql.explain.formats import Style, plan_lines
from txndb.sql.plan.physical import Plan
from txndb.sql.session.shared.redaction import for_log
from txndb.sql.session.shared.statement_stats import Statements
from txndb.sql.types import DEFAULT_CONTEXT

PLAN_LAYOUT: Final = Layout(24 * 3600 * 10**6, 9)
_PLANS_PER_PAGE_MAX: Final = 1000
_PLAN_CHARS_MAX: Final = 32_000


class _KeptPlan(NamedTuple):
    """A plan's text. The total time of its statement decides which plans a full page keeps."""

    total_us: int
    text: str


_Page = dict[int, _KeptPlan]
"""The plans of a day, by statement id."""


def _plan_text(plan: Plan) -> str:
    lines = plan_lines(PlanDescriber(plan, DEFAULT_CONTEXT).tree(), Style(costs=False))
    text = "\n".join(line.removesuffix(line.lstrip()) + for_log(line) for line in lines).replace(
        "  -> ", "  ->  "
    )
    return text if len(text) <= _PLAN_CHARS_MAX else text[:_PLAN_CHARS_MAX] + "…"


def _drop_cheapest(page: _Page) -> None:
    for statement_id in sorted(page, key=page.__getitem__)[: 1 + len(page) // 4]:
        del page[statement_id]


class PlanHistory:
    """The plans of one node's statements: those that have just run, and the texts of earlier ones in a ring."""

    def __init__(self, statements: Statements) -> None:
        self._statements = statements
        self.ring = Ring(f"plans-{PLAN_LAYOUT.page_us // 10**6}s", PLAN_LAYOUT, _Page, _drop_cheapest)

    async def collect(self, now_us: int) -> None:
        """Move the plans of the statements that have run since the last call into the ring."""
        for stats in list(self._statements.by_key.values()):
            if (plan := stats.plan) is None:
                continue
            stats.plan = None
            with best_effort():
                kept = _KeptPlan(stats.total_us, _plan_text(plan))
                page = self.ring.page_to_change(now_us)
                page[stats.statement_id] = kept
                if len(page) > _PLANS_PER_PAGE_MAX:
                    _drop_cheapest(page)
            await asyncio.sleep(0)

    async def _kept(self, now_us: int) -> _Page:
        latest: _Page = {}
        for page in self.ring.pages(now_us - PLAN_LAYOUT.slots * PLAN_LAYOUT.page_us, now_us + 1):
            latest |= page
            await asyncio.sleep(0)
        return latest

    async def planned_among(self, statement_ids: Collection[int], now_us: int) -> list[int]:
        """Return the ids of those statements that have a plan."""
        fresh = {stats.statement_id for stats in self._statements.by_key.values() if stats.plan is not None}
        kept = await self._kept(now_us)
        return [
            statement_id for statement_id in statement_ids if statement_id in fresh or statement_id in kept
        ]

    async def texts(self, keys: list[StatementKey], now_us: int) -> list[str]:
        """Return the latest plan of each statement, or "" if there is none."""
        kept = await self._kept(now_us)
        texts = []
        for key in keys:
            stats = self._statements.by_key.get(key)
            if stats is not None and stats.plan is not None:
                texts.append(_plan_text(stats.plan))
            else:
                texts.append(kept.get(key.statement_id, _KeptPlan(0, "")).text)
            await asyncio.sleep(0)
        return texts
