"""The statement statistics that consoles exchange before cluster version 22, which cover each node's whole uptime."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.sql.catalog.activity import StatementCounts, StatementKey
from txndb.sql.session.shared.statement_stats import Statements
from txndb.sql.session.shared.statement_usage import Workload, usage_of

COUNTS: Final = "console statements"


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """The statistics of a statement of one role on one node."""

    key: StatementKey
    succeeded: StatementCounts
    failed: StatementCounts
    has_plan: bool


def entries_of(statements: Statements) -> list[Entry]:
    return [
        Entry(key, stats.succeeded, stats.failed, stats.plan is not None)
        for key, stats in statements.by_key.items()
        if stats.calls
    ]


def workload_of(entries: list[Entry], search: str) -> tuple[Workload, list[int]]:
    """Convert the entries whose texts contain `search`, and list the ids of the statements that have a plan."""
    workload = Workload()
    for entry in entries:
        if search.casefold() in entry.key.text.casefold():
            workload.add_usage(entry.key.statement_id, usage_of(entry.key, entry.succeeded, entry.failed))
    return workload, [entry.key.statement_id for entry in entries if entry.has_plan]
