"""The session settings that steer the planner."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

import msgspec


class PlannerSettings(msgspec.Struct, frozen=True, cache_hash=True):
    """The settings that affect planning, such as `enable_hashjoin`. They are part of the key of a cached plan."""

    disabled_methods: frozenset[str] = frozenset()
    disabled_rules: frozenset[str] = frozenset()
    plan_cache_mode: str = "auto"
    reorders_joins: bool = True
    false_statistics: int = 0
    """For tests, a seed from which the planner makes up table statistics, or 0 to use the real ones."""
    columnar: str = "auto"
    distribution: str = "auto"


_shared = lru_cache(maxsize=64)(PlannerSettings)
"""A caching constructor, so that sessions with equal settings share one object and their plan cache keys compare
quickly.
"""


def planner_settings(get: Callable[[str], str]) -> PlannerSettings:
    """Build the planner's settings from a session's, where `get(name)` returns the value of a setting as text."""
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
        get("txndb.distribution"),
    )
