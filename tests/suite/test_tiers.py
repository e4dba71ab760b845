"""Marks decide a test's tier, `make test` touches every part of txndb, and no essential test is long."""

import re
import subprocess
import sys
from fnmatch import fnmatchcase

import pytest

from tests.support import tiers
from tests.support.skips import ROOT
from tests.support.tiers import Tier

ALWAYS_QUICK = (
    "test_database_has_no_violations_under_all_faults",
    "test_tls_cluster_survives_the_crash_of_its_leader",
    "test_statements_match_postgres_in_one_mode",
)
NEVER_LONG = (
    "test_workload_completes_every_kind_of_operation_without_faults",
    "test_every_fault_changes_the_network_traffic",
    "test_each_injected_fault_takes_effect_without_causing_a_consistency_violation",
    "test_readme_and_tutorial_examples_run_and_print_the_documented_output",
    "test_tutorial_step_has_the_described_result",
)
RULE_ROW = re.compile(r"^\| [A-Z][1-9]\d?(?:, [A-Z][1-9]\d?)* \|.*", re.MULTILINE)
TEST_NAME = re.compile(r"`(?:[\w/]+\.py::)?(test_[\w*]+)`")
SAMPLE = """
import pytest
def test_plain(): ...
@pytest.mark.fuzz
def test_fuzzer(): ...
@pytest.mark.long(reason="It repeats another.")
@pytest.mark.parametrize("seed", range(40))
def test_repeat(seed): ...
class TestSlow:
    pytestmark = pytest.mark.slow
    def test_inherited(self): ...
    @pytest.mark.quick
    def test_exception(self): ...
"""


@pytest.fixture(scope="module")
def tests_by_tier(pytestconfig):
    if pytestconfig.args_source is pytest.Config.ArgsSource.ARGS:
        pytest.skip("it needs the whole suite to be collected: use `pytest -k test_tiers`")
    grouped = {tier: [] for tier in Tier}
    for item in pytestconfig.stash[tiers.COLLECTED]:
        grouped[tiers.tier_of(item)].append(item)
    return grouped


def names_of(items):
    return {item.originalname for item in items}


def test_quick_tests_cover_every_package_the_compared_statements_a_seed_and_a_lost_leader(tests_by_tier):
    assert set(ALWAYS_QUICK) <= names_of(tests_by_tier[Tier.QUICK])

    modules = {item.path for item in tests_by_tier[Tier.QUICK]}
    uncovered = {item.path.parent for item in tests_by_tier[Tier.SLOW]} - {path.parent for path in modules}
    assert uncovered == {ROOT / "tests/tidy"}  # `make check` runs those.

    sources = "".join(path.read_text("utf-8") for path in modules)
    imported = set(re.findall(r"(?:txndb\.|from txndb import )(\w+)", sources))
    assert {path.parent.name for path in ROOT.glob("txndb/*/__init__.py")} - imported == set()


def test_workloads_faults_examples_and_tests_of_rules_are_not_long(tests_by_tier):
    assert set(NEVER_LONG) <= names_of(tests_by_tier[Tier.QUICK] + tests_by_tier[Tier.SLOW])

    manual = "\n".join(page.read_text("utf-8") for page in ROOT.glob("docs/architecture/*.md"))
    patterns = TEST_NAME.findall("\n".join(RULE_ROW.findall(manual)))
    assert patterns
    long_names = names_of(tests_by_tier[Tier.LONG])
    assert [name for name in long_names if any(fnmatchcase(name, pattern) for pattern in patterns)] == []


def collect(directory, source, *options):
    (directory / "test_sample.py").write_text(source)
    plugins = ["--disable-plugin-autoload", "-p", "tests.support.tiers"]
    command = [sys.executable, "-m", "pytest", *plugins, "--collect-only", "-q", directory, *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def selected_from_sample(directory, *options):
    return re.findall(r"::test_(\S+)$", collect(directory, SAMPLE, *options).stdout, re.MULTILINE)


@pytest.mark.slow
def test_closest_mark_decides_the_tier(tmp_path):
    assert selected_from_sample(tmp_path, "--tier=quick") == ["plain", "exception"]
    assert selected_from_sample(tmp_path, "--tier=slow") == ["fuzzer", "inherited"]


@pytest.mark.slow
def test_consecutive_shares_have_each_long_test_once(tmp_path):
    numbers = range(1001, 1001 + tiers.SHARE_COUNT)
    shares = [selected_from_sample(tmp_path, "--tier=long", f"--share={number}") for number in numbers]
    assert all(shares)
    assert sorted(name for share in shares for name in share) == sorted(f"repeat[{n}]" for n in range(40))


@pytest.mark.slow
def test_long_mark_needs_a_reason(tmp_path):
    result = collect(tmp_path, SAMPLE.replace('(reason="It repeats another.")', ""))
    assert result.returncode != 0 and "marked as long without a reason" in result.stderr
