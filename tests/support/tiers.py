"""Divides the tests among `make test`, the gate and `make release-check`.

The gate runs every test that is not marked `breadth` with a reason, and `make release-check` runs the marked ones.
Recorded costs never move a test out of the gate. If they exceed its budget, a check fails (`over_budget`). Another
check fails if the gate lacks a whole function that costs under a second, or that a rule names (`refused_marks`).

`make test` has the tests that it requires, and all others that cost no more than a cutoff. `make durations` sets the
cutoff as high as the budget allows. It is stored, so a test's tier depends neither on the machine nor on which other
modules are collected. Tests outside `make test` get the marker `slow`. A test without a record gets `unrecorded`, and
counts as free, so that a new test runs at once.

`make test` requires each section of the compared statements in one protocol mode, one simulator seed under faults,
three real nodes that lose their leader, and each module's cheapest test, unless that costs over half a second.
`tests/suite/test_tiers.py` checks that the quick tests cover every package, that the gate runs every unmarked test, and
that `make release-check` runs the rest. The budgets do not include collection, or the fixtures of a whole session.
"""

from __future__ import annotations

import json
import os
import re
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from tests.support import breadth, durations
from tests.support.durations import FIXTURES, Costs, Key

CUTOFFS_FILE = Path("tests/cutoffs.json")
QUICK_BUDGET_MS = 190_000
GATE_BUDGET_MS = 2_000_000
"""This includes the quick tests."""
BREADTH_FUNCTION_MS_MIN = 1_000
"""A function whose parameters together cost less than this must have one of them in the gate."""
RULE_ROW = re.compile(r"^\| ([A-Z][1-9]\d?(?:, [A-Z][1-9]\d?)*) \|(.*)", re.MULTILINE)
TEST_NAME = re.compile(r"`(?:([\w/]+\.py)::)?(test_[\w*]+)`")
MODULE_SAMPLE_MS_MAX = 500
"""A module's cheapest test is quick unless it costs more than this."""
NEVER_QUICK = {"slow", "breadth", "fuzz", "alone", "live_postgres", "old_releases"}
COSTLIEST_LISTED = 25
COLLECTED = pytest.StashKey[tuple[list[pytest.Item], Costs]]()
"""All collected tests, including those that `-m` deselects, and the costs that decided their tiers."""


@dataclass(frozen=True, eq=False)
class Case:
    """A test function with one set of parameters."""

    key: Key
    markers: frozenset[str]
    fixtures: frozenset[Key]


@dataclass(frozen=True)
class Tier:
    """The tests that a tier has at any cost, and those that it has if they are cheap enough."""

    required: set[Case]
    optional: list[Case]


@dataclass(frozen=True)
class NamedTests:
    """The test functions that a rule names. The pattern may have a `*`, and the module may be "" for any."""

    rule: str
    module: str
    pattern: str

    def include(self, module: str, function: str) -> bool:
        is_in_module = not self.module or f"/{module}".endswith(f"/{self.module}")
        return is_in_module and fnmatchcase(function, self.pattern)


def named_by_rules(root: Path) -> list[NamedTests]:
    """Return the names of tests in the tables of rules, which the architecture pages have."""
    return [
        NamedTests(rule, module, pattern)
        for page in sorted(root.glob("docs/architecture/*.md"))
        for rule, cells in RULE_ROW.findall(page.read_text("utf-8"))
        for module, pattern in TEST_NAME.findall(cells)
    ]


class Suite:
    """The collected tests with their costs."""

    def __init__(self, cases: list[Case], costs: Costs) -> None:
        self._cases = cases
        self._costs = Counter(costs)
        users = Counter(fixture for case in cases for fixture in case.fixtures)
        self._price_ms = {
            case: self._costs[case.key] + sum(self._costs[key] // users[key] for key in case.fixtures)
            for case in cases
        }
        """The cost of each test, with its share of the module's fixtures."""

    def total_ms(self, cases: Iterable[Case]) -> int:
        return sum(self._costs[key] for key in _keys_of(cases))

    def _cheapest_of_each_module(self, cases: list[Case]) -> set[Case]:
        cheapest: dict[str, Case] = {}
        for case in sorted(cases, key=lambda case: (self._price_ms[case], case.key)):
            cheapest.setdefault(case.key.module, case)
        return set(cheapest.values())

    def quick_tier(self) -> Tier:
        eligible = [case for case in self._cases if not case.markers & NEVER_QUICK]
        cheapest = self._cheapest_of_each_module(eligible)
        samples = {case for case in cheapest if self.total_ms([case]) <= MODULE_SAMPLE_MS_MAX}
        representatives = {case for case in self._cases if "representative" in case.markers}
        return Tier(samples | representatives, eligible)

    def over_budget(self, budget_ms: int) -> str:
        """Return a report with the gate's costliest test functions if its tests exceed the budget, or else ""."""
        in_gate = [case for case in self._cases if "breadth" not in case.markers]
        total_ms = self.total_ms(in_gate)
        if total_ms <= budget_ms:
            return ""
        functions_ms: Counter[str] = Counter()
        for case in in_gate:
            functions_ms[f"{case.key.module}::{case.key.function}"] += self._price_ms[case]
        lines = [
            f"The gate's tests cost {total_ms:,} ms, but its budget is {budget_ms:,} ms. Make some cheaper, or mark "
            "repeats as `breadth` with a reason. These cost most:",
            *(f"{cost_ms:>9,} ms  {name}" for name, cost_ms in functions_ms.most_common(COSTLIEST_LISTED)),
        ]
        return "\n".join(lines)

    def refused_marks(self, named: list[NamedTests]) -> list[str]:
        """Return a line for each function that is wholly outside the gate, although it is cheap or a rule names it."""
        functions: dict[tuple[str, str], list[Case]] = defaultdict(list)
        for case in self._cases:
            functions[case.key.module, case.key.function].append(case)
        lines = []
        for (module, function), cases in sorted(functions.items()):
            if any("breadth" not in case.markers for case in cases):
                continue
            is_recorded = all(case.key in self._costs for case in cases)
            cost_ms = sum(self._costs[case.key] for case in cases)
            if rule := next((tests.rule for tests in named if tests.include(module, function)), None):
                lines.append(f"{module}::{function} must be in the gate, because rule {rule} names it.")
            elif is_recorded and cost_ms < BREADTH_FUNCTION_MS_MIN:
                lines.append(f"{module}::{function} must be in the gate, because it costs only {cost_ms} ms.")
        return lines

    def select(self, tier: Tier, cutoff_ms: int) -> set[Case]:
        return tier.required | {case for case in tier.optional if self._price_ms[case] <= cutoff_ms}

    def highest_cutoff_ms(self, tier: Tier, budget_ms: int) -> int:
        """Return the highest cutoff with which the tier stays within the budget."""
        required_ms = self.total_ms(self.select(tier, 0))
        if required_ms > budget_ms:
            raise pytest.UsageError(
                f"the tests that a tier requires cost {required_ms:,} ms, but its budget is {budget_ms:,} ms"
            )
        cutoffs = sorted({0, *self._price_ms.values()})
        affordable = bisect_right(
            cutoffs, budget_ms, key=lambda cutoff: self.total_ms(self.select(tier, cutoff))
        )
        return cutoffs[affordable - 1]


def _keys_of(cases: Iterable[Case]) -> set[Key]:
    return {key for case in cases for key in (case.key, *case.fixtures)}


def case_of(item: pytest.Item) -> Case:
    key = durations.key_of(item)
    if any(not marker.kwargs.get("reason") for marker in item.iter_markers("breadth")):
        raise pytest.UsageError(f"{item.nodeid} is marked as breadth without a reason")
    markers = frozenset(marker.name for marker in item.iter_markers())
    return Case(key, markers, frozenset(Key(key.module, FIXTURES, name) for name in item.fixturenames))


def fit_budgets(root: Path, cases: list[Case]) -> None:
    """Store the cutoff that fills the budget of `make test`, and delete the records of tests that no longer exist."""
    used = _keys_of(cases)
    costs = {key: cost_ms for key, cost_ms in durations.load(root).items() if key in used}
    suite = Suite(cases, costs)
    quick_ms = suite.highest_cutoff_ms(suite.quick_tier(), QUICK_BUDGET_MS)
    durations.save(root, costs)
    (root / CUTOFFS_FILE).write_text(json.dumps({"quick_ms": quick_ms}) + "\n", "ascii")
    if report := suite.over_budget(GATE_BUDGET_MS):
        raise pytest.UsageError(report)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--fit-budgets", action="store_true", help=f"rewrite {CUTOFFS_FILE} from the recorded costs"
    )


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(
    session: pytest.Session, config: pytest.Config, items: list[pytest.Item]
) -> None:
    """Add the markers `breadth`, `slow` and `unrecorded`, before `-m` selects by them."""
    for item in items:
        breadth.mark_further_combination(item)
    cases = [case_of(item) for item in items]
    if config.getoption("fit_budgets"):
        if session.testsfailed or config.args_source is pytest.Config.ArgsSource.ARGS:
            raise pytest.UsageError("--fit-budgets must collect the whole suite without errors")
        fit_budgets(config.rootpath, cases)
    costs = durations.load(config.rootpath)
    cutoffs = json.loads((config.rootpath / CUTOFFS_FILE).read_text("ascii"))
    suite = Suite(cases, costs)
    quick = suite.select(suite.quick_tier(), cutoffs["quick_ms"])
    for item, case in zip(items, cases, strict=True):
        if case.key not in costs:
            item.add_marker("unrecorded")
        if case not in quick:
            item.add_marker("slow")
    config.stash[COLLECTED] = (items.copy(), costs)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("alone") and int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")) > 1:
        pytest.skip(
            "this test loads the machine, so it cannot run beside other workers: use `make test-alone`"
        )
