"""The tiers stay within their budgets and leave out no test, and `make test` touches every part of txndb.

The tests with the fixtures `items` and `cases` check the whole suite, as this run has collected it.
"""

import os
import re
import shlex
import subprocess
from collections import defaultdict

import pytest

from tests.support import tiers
from tests.support.breadth import only_in_gate
from tests.support.durations import FIXTURES, Key
from tests.support.skips import ROOT

REQUIRED = (
    "tests/sim/test_seeds.py::test_database_has_no_violations_under_all_faults[",
    "tests/security/test_between_nodes.py::test_tls_cluster_survives_the_crash_of_its_leader",
)
"""A simulated seed under faults, and three real nodes that lose their leader."""
REQUIRED_IN_GATE = (
    "test_workload_completes_every_kind_of_operation_without_faults",
    "test_every_fault_changes_the_network_traffic",
    "test_each_injected_fault_takes_effect_without_causing_a_consistency_violation",
    "test_readme_and_tutorial_examples_run_and_print_the_documented_output",
    "test_tutorial_step_has_the_described_result",
)
"""Each workload, each fault in the simulator and on real processes, the README's examples and the tutorial."""
COMPARED = "tests/sql/test_against_postgres.py"
UNRECORDED_MAX = 100
BUDGET_TOLERANCE = 1.02
"""New tests shift the shares of their modules' fixtures a little, until `make durations` runs again."""


@pytest.fixture(scope="module")
def items(pytestconfig):
    if pytestconfig.args_source is pytest.Config.ArgsSource.ARGS:
        pytest.skip("it needs the whole suite to be collected: use `pytest -k test_tiers`")
    return pytestconfig.stash[tiers.COLLECTED][0]


@pytest.fixture(scope="module")
def cases(items):
    return [tiers.case_of(item) for item in items]


def test_quick_set_covers_every_package_the_compared_statements_a_seed_and_a_lost_leader(items):
    tests = [item.nodeid for item in items if not item.get_closest_marker("slow")]
    assert [name for name in REQUIRED if not any(test.startswith(name) for test in tests)] == []

    scripts = "".join(f"\n{path.read_text('utf-8')}" for path in ROOT.glob("tests/sql/postgres/*.txt"))
    assert sum(test.startswith(COMPARED) for test in tests) == scripts.count("\n== ")

    sources = "".join(
        (ROOT / path).read_text("utf-8") for path in {test.partition("::")[0] for test in tests}
    )
    imported = set(re.findall(r"(?:txndb\.|from txndb import )(\w+)", sources))
    assert {path.parent.name for path in ROOT.glob("txndb/*/__init__.py")} - imported == set()


def run_by_make(arguments, cases):
    """Return the cases that a call of make selects by their markers, other than only to check their records."""
    command = ["make", "--dry-run", "--old-file=.venv/.installed", *shlex.split(arguments)]
    printed = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)
    selected = set()
    for line in printed.replace("\\\n", "").splitlines():
        words = shlex.split(line.partition(" -m pytest ")[2])
        if "-m" not in words:
            continue
        expression = compile(words[words.index("-m") + 1], "markers", "eval")
        files = {word for word in words if word.endswith(".py")}
        for case in cases:
            markers = defaultdict(bool, dict.fromkeys(case.markers - {"recorded"}, True))
            if eval(expression, {}, markers) and (not files or case.key.module in files):
                selected.add(case)
    return selected


@pytest.mark.representative
def test_gate_runs_all_but_the_breadth_tests_and_the_release_check_runs_those(cases):
    stages = re.findall(r"^stage make (test.*)", (ROOT / ".ci/run").read_text("utf-8"), re.MULTILINE)
    gate = {case for stage in stages for case in run_by_make(stage, cases)}
    assert [case.key for case in cases if (case in gate) == ("breadth" in case.markers)] == []

    release = run_by_make("release-check", cases)
    assert [case.key for case in set(cases) - gate - release] == []
    assert [case.key for case in gate & release if "fuzz" not in case.markers] == []


@pytest.mark.representative
@pytest.mark.parametrize("function", REQUIRED_IN_GATE)
def test_gate_has_each_workload_each_fault_and_the_examples(cases, function):
    required = [case for case in cases if case.key.function == function]
    assert required
    assert [case.key for case in required if "breadth" in case.markers] == []


@pytest.mark.representative
def test_few_tests_lack_a_recorded_cost(cases):
    count = sum("unrecorded" in case.markers for case in cases)
    assert count <= UNRECORDED_MAX, "run `make durations`"


@pytest.mark.representative
def test_recorded_costs_fit_the_budgets(cases, pytestconfig):
    _, costs = pytestconfig.stash[tiers.COLLECTED]
    suite = tiers.Suite(cases, costs)
    quick_ms = suite.total_ms(case for case in cases if "slow" not in case.markers)
    assert quick_ms <= tiers.QUICK_BUDGET_MS * BUDGET_TOLERANCE, "run `make durations`"
    if report := suite.over_budget(tiers.GATE_BUDGET_MS):
        pytest.fail(report, pytrace=False)


@pytest.mark.representative
def test_gate_has_every_function_that_is_cheap_or_that_a_rule_names(cases, pytestconfig):
    _, costs = pytestconfig.stash[tiers.COLLECTED]
    assert tiers.Suite(cases, costs).refused_marks(tiers.named_by_rules(ROOT)) == []


def refused_marks(*, outside_ms, inside_ms=(), named=()):
    """Check a function whose parameters have these costs outside and inside the gate. None stands for no record."""
    rows = [(cost_ms, {"breadth"}) for cost_ms in outside_ms] + [(cost_ms, ()) for cost_ms in inside_ms]
    cases, costs = [], {}
    for number, (cost_ms, markers) in enumerate(rows):
        key = Key("tests/test_a.py", "test_b_holds", str(number))
        cases.append(tiers.Case(key, frozenset(markers), frozenset()))
        if cost_ms is not None:
            costs[key] = cost_ms
    return tiers.Suite(cases, costs).refused_marks(list(named))


def test_breadth_is_refused_on_a_whole_function_whose_parameters_together_cost_under_a_second():
    assert refused_marks(outside_ms=[500, 499]) == [
        "tests/test_a.py::test_b_holds must be in the gate, because it costs only 999 ms."
    ]
    assert refused_marks(outside_ms=[500, 500]) == []
    assert refused_marks(outside_ms=[1], inside_ms=[1]) == []
    assert refused_marks(outside_ms=[1, None]) == []


@pytest.mark.parametrize(
    ("row", "is_named"),
    [
        ("| J12 | It holds. | `test_other`, `test_b_holds` |", True),
        ("| J12 | It holds. | `test_b_*` |", True),
        ("| J12 | It holds. | `test_a.py::test_b_*` |", True),
        ("| J12 | It holds. | `test_other.py::test_b_*` |", False),
        ("| J12 | It holds. | `test_b` |", False),
        ("| Locks | This is no rule. | `test_b_holds` |", False),
    ],
)
def test_breadth_is_refused_on_a_whole_function_that_a_rule_names(tmp_path, row, is_named):
    (tmp_path / "docs/architecture").mkdir(parents=True)
    (tmp_path / "docs/architecture/jobs.md").write_text(f"# Jobs\n\n{row}\n")
    named = tiers.named_by_rules(tmp_path)
    refusal = "tests/test_a.py::test_b_holds must be in the gate, because rule J12 names it."
    assert refused_marks(outside_ms=[5000], named=named) == [refusal] * is_named
    assert refused_marks(outside_ms=[5000], inside_ms=[5000], named=named) == []


def test_names_of_tests_are_found_in_the_manuals_rules():
    assert {"J12", "Q4", "T6"} <= {tests.rule for tests in tiers.named_by_rules(ROOT)}


def sample_suite():
    server = Key("a", FIXTURES, "server")
    rows = [
        (Key("a", "plain", "cheap"), 10, (), ()),
        (Key("a", "plain", "medium"), 20, (), ()),
        (Key("a", "plain", "costly"), 900, (), ()),
        (Key("a", "served", "first"), 1, (), (server,)),
        (Key("a", "served", "second"), 2, (), (server,)),
        (Key("a", "shown", "representative"), 300, ("representative",), ()),
        (Key("b", "only", "sample"), 200, (), ()),
        (Key("c", "upgrade", "middle"), 5000, ("old_releases", "breadth"), ()),
        (Key("c", "upgrade", "last"), 1000, ("old_releases",), ()),
    ]
    cases = [tiers.Case(key, frozenset(markers), frozenset(fixtures)) for key, _, markers, fixtures in rows]
    return tiers.Suite(cases, {server: 100} | {key: cost_ms for key, cost_ms, _, _ in rows})


@pytest.mark.parametrize(("budget_ms", "added"), [(529, ""), (630, "medium"), (633, "medium first second")])
def test_quick_tier_adds_the_cheapest_tests_and_pays_for_a_fixture_once(budget_ms, added):
    suite = sample_suite()
    tier = suite.quick_tier()
    quick = suite.select(tier, suite.highest_cutoff_ms(tier, budget_ms))
    assert {case.key.parameters for case in quick} == {"cheap", "sample", "representative", *added.split()}


def test_gate_over_its_budget_lists_its_costliest_functions():
    assert sample_suite().over_budget(2533) == ""
    summary, *functions = sample_suite().over_budget(2532).splitlines()
    assert "cost 2,533 ms, but its budget is 2,532 ms" in summary
    assert [line.split() for line in functions[:2]] == [
        ["1,000", "ms", "c::upgrade"],
        ["930", "ms", "a::plain"],
    ]


@pytest.mark.parametrize("arguments", [{}, {"reason": ""}], ids=["missing", "empty"])
def test_breadth_marker_needs_a_reason(request, monkeypatch, arguments):
    monkeypatch.setattr(request.node, "own_markers", [pytest.mark.breadth(**arguments).mark])
    with pytest.raises(pytest.UsageError, match="marked as breadth without a reason"):
        tiers.case_of(request.node)


@pytest.mark.each_value_in_gate
@pytest.mark.parametrize("level", only_in_gate("ab", "abc", reason="It shows that this mark is kept."))
@pytest.mark.parametrize(("number", "rows"), [(1, []), pytest.param(2, [2], id="two"), (3, [])])
def test_gate_has_each_value_of_crossed_parameters_in_few_combinations(request, level, number, rows):
    is_in_gate = request.node.get_closest_marker("breadth") is None
    assert is_in_gate == ((level, number) in {("a", 1), ("b", 2), ("a", 3)})


def test_budget_below_the_cost_of_the_required_tests_is_an_error():
    suite = sample_suite()
    with pytest.raises(pytest.UsageError, match="cost 510 ms"):
        suite.highest_cutoff_ms(suite.quick_tier(), 509)
