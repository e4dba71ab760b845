"""The options `--tier` and `--share`, which select tests by their marks.

Every test is in exactly one tier, so the three tiers together are the whole suite.
"""

from __future__ import annotations

import os
import zlib
from enum import StrEnum

import pytest


class Tier(StrEnum):
    """Each value is also the name of a marker."""

    QUICK = "quick"
    SLOW = "slow"
    LONG = "long"


SLOW_BY_DEFAULT = {"fuzz", "alone", "live_postgres", "old_releases"}
SHARE_COUNT = 6
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""All collected tests, including those that the options deselect."""


def tier_of(item: pytest.Item) -> Tier:
    """Return the tier that the function's mark names, or else the module's. A test without either is quick."""
    if long := item.get_closest_marker(Tier.LONG):
        if not long.kwargs.get("reason"):
            raise pytest.UsageError(f"{item.nodeid} is marked as long without a reason")
        return Tier.LONG
    names = [marker.name for marker in item.iter_markers()]
    default = Tier.QUICK if SLOW_BY_DEFAULT.isdisjoint(names) else Tier.SLOW
    return next((Tier(name) for name in names if name in (Tier.QUICK, Tier.SLOW)), default)


def is_selected(item: pytest.Item, tier: Tier | None, share: int | None) -> bool:
    is_in_share = share is None or zlib.crc32(item.nodeid.encode()) % SHARE_COUNT == share % SHARE_COUNT
    return tier in (None, tier_of(item)) and is_in_share


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", type=Tier, choices=list(Tier), help="run only the tests of this tier")
    parser.addoption(
        "--share", type=int, help=f"run the one of {SHARE_COUNT} shares of the tests that this number chooses"
    )


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[COLLECTED] = items.copy()
    tier, share = config.getoption("tier"), config.getoption("share")
    selected = {item for item in items if is_selected(item, tier, share)}
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("alone") and int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")) > 1:
        pytest.skip(
            "this test loads the machine, so it cannot run beside other workers: use `make test-alone`"
        )
