"""The session settings that steer the planner."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

import msgspec


class PlannerSettings(msgspec.Struct, frozen=True, cache_hash=True):
    """These settings are part of the key of a cached plan."""

    disabled_methods: frozenset[str] = frozenset()
    disabled_rules: frozenset[str] = frozenset()
    plan_cache_mode: str = "auto"
    reorders_joins: bool = True
    false_statistics: int = 0
    """The seed of false statistics for tests, or 0 for the real ones."""
    columnar: str = "auto"


_shared = lru_cache(maxsize=64)(PlannerSettings)
"""Sessions with equal settings share one object, which makes comparing their cache keys cheap."""


def planner_settings(get: Callable[[str], str]) -> PlannerSettings:
    """Read the settings through a function that returns the text of one."""
    methods = {
        "seqscan": get("enable_seqscan"),
        "indexscan": get("enable_indexscan"),
        "indexonlyscan": get("enable_indexonlyscan"),
        "bitmapscan": get("enable_bitmapscan"),
        "hashjoin": get("enable_hashjoin"),
        "mergejoin": get("enable_mergejoin"),
        "nestloop": get("enable_nestloop"),
        "hashagg": get("enable_hashagg"),
        "sort": get("enable_sort"),
        "incremental_sort": get("enable_incremental_sort"),
        "partition_pruning": get("enable_partition_pruning"),
    }
    return _shared(
        frozenset(method for method, value in methods.items() if value == "off"),
        frozenset(get("txndb.disabled_rules").replace(",", " ").split()),
        get("plan_cache_mode"),
        get("join_collapse_limit") != "1",
        int(get("txndb.false_statistics")),
        get("txndb.columnar"),
    )
