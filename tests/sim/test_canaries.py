"""Tests of the canary runner. A canary is a deliberate bug that breaks one safety rule, and the runner searches for a
simulator seed that detects it.
"""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import txndb
from tests.support.ranges.canaries import canaries_of
from txndb.sim.broken import BROKEN
from txndb.sim.canaries import (
    CANARIES,
    CHECK_MESSAGES,
    Canary,
    SeedResult,
    check_of,
    hunt,
    judge,
    line_of,
    main,
)
from txndb.sim.cli import command
from txndb.sim.run import Request


def test_canary_list_and_bug_injection_patches_cover_the_same_safety_rules() -> None:
    assert set(BROKEN) == {canary.rule for canary in CANARIES}
    assert len(CANARIES) == len(BROKEN)


@pytest.mark.slow
def test_phrases_used_to_classify_violations_still_occur_in_the_source_code() -> None:
    paths = [path for path in Path(txndb.__file__).parent.rglob("*.py") if path.parent.name != "canaries"]
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    assert [phrase for phrase, _ in CHECK_MESSAGES if phrase not in source] == []


def test_every_bug_injection_patch_replaces_an_existing_attribute() -> None:
    variants = [variant for found in BROKEN.values() for variant in found]
    assert [variant for variant in variants if variant.get() is variant.value] == []


@pytest.mark.slow
def test_production_code_does_not_mention_canaries() -> None:
    root = Path(txndb.__file__).parent
    product = [
        path for path in root.rglob("*.py") if path.relative_to(root).parts[0] not in ("sim", "testing")
    ]
    assert [path for path in product if re.search("canar|sabotage", path.read_text(), re.IGNORECASE)] == []


@pytest.mark.parametrize(
    ("program", "option"), [(command, "--canary"), (main, "--rule")], ids=["txndb sim", "canary runner"]
)
def test_unknown_rule_is_rejected_with_a_list_of_valid_rules(program: click.Command, option: str) -> None:
    done = CliRunner().invoke(program, [option, "nope"])
    assert done.exit_code == 2
    assert "unknown rule nope; the known rules are T1, T2, " in done.stderr


def test_canary_report_gives_the_number_of_seeds_needed_for_each_detection() -> None:
    by = ["", "", "checker of bank", "", "a node stopped: CorruptionError"]
    finding = judge(Canary("K1", "broken"), [SeedResult(seed, text) for seed, text in enumerate(by)])
    assert finding.distances == [3, 2] and finding.seeds == 5 and finding.median == 2.5
    assert finding.caught_by == {"checker of bank": 1, "a node stopped: CorruptionError": 1}
    assert line_of(finding) == "| K1 | broken | checker of bank, a node stopped: CorruptionError | 2.5 |"


def test_uncaught_canary_is_reported_as_not_caught() -> None:
    finding = judge(Canary("K1", "broken"), [SeedResult(1)])
    assert finding.median is None and "not caught" in line_of(finding)


@pytest.mark.parametrize(
    ("violation", "by"),
    [
        ("[rest, 9.0 s] timeout (60 s): replicas of range 3 differ", "replica comparison"),
        ("[rest, 9.0 s] timeout (60 s): n1 still holds [...]", "progress"),
        ("[safety, 2.0 s] election safety: n1 and n3 led range 4 in term 8", "Raft's election safety"),
        ("[safety, 2.0 s] n1 stopped itself: CorruptionError: ahead", "a node stopped: CorruptionError"),
        (
            "[safety, 2.0 s] InternalError: catalog leases, invariant 3: …",
            "invariant of the catalog leases",
        ),
        ("[verdict, 9.0 s] race: column t.raced_1_early was …, but is missing", "columns of racing DDL"),
        ("[safety, 2.0 s] n1 raised ValueError: no leases: …", "exception"),
        ("[verdict, 9.0 s] total is 99", "checker of bank"),
    ],
)
def test_failed_check_is_identified_from_the_violation_message(violation: str, by: str) -> None:
    assert check_of(violation, "bank") == by


@pytest.mark.slow
def test_seeds_without_a_relevant_workload_are_counted_as_not_detecting_the_canary() -> None:
    canary = Canary("D3", "broken", workloads=("no such workload",))
    assert [look.by for look in hunt(canary, Request(), range(1, 500), 1)] == [""] * 499


def test_canary_can_be_limited_to_seeds_that_run_racing_schema_changes() -> None:
    canary = Canary("D3", "broken", workloads=("schema_race",))
    options = [Request().options(seed) for seed in range(1, 100)]
    racing = [canary.may_show(each) for each in options]
    assert racing == ["schema_race" in each.database_kinds for each in options]
    assert True in racing and False in racing


@pytest.mark.slow
def test_checker_of_the_selected_workload_catches_the_canary() -> None:
    asked = ["--rule", "sequence-unlocked", "--workload", "unique-ids", "--catches", "1", "--seeds-max", "20"]
    done = CliRunner().invoke(main, [*asked, "--seconds", "1"])
    assert done.exit_code == 0
    assert "| checker of unique-ids |" in done.stdout


@pytest.mark.long(reason="Canaries test the simulator, whose checks also run in other tests.")
@pytest.mark.parametrize("rule", [canary.rule for canary in CANARIES if canary.scene])
def test_canary_is_caught_in_its_scene_by_the_check_that_it_names(rule):
    canary = next(one for one in CANARIES if one.rule == rule)
    results = list(hunt(canary, Request(), range(1, 21), catches=1))
    assert results[-1].by == canary.caught_by, [result.violation[:300] for result in results]


def test_every_canary_names_either_a_check_or_a_script_that_must_fail():
    for canary in CANARIES:
        if canary.scene:
            assert canary.caught_by not in ("", "exception", "assertion", "invariant"), canary.rule
        else:
            assert canary.rule in canaries_of(Path(__file__).parents[1] / "golden" / f"{canary.script}.txt")


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--workload", "bank"]], ids=["scene", "ordinary seed"])
def test_patch_that_no_longer_fits_the_code_is_not_caught(monkeypatch, options):
    monkeypatch.setitem(BROKEN, "T3", [BROKEN["T3"][0]._replace(value=lambda: None)])
    done = CliRunner().invoke(main, ["--rule", "T3", "--seeds-max", "1", *options])
    assert done.exit_code == 1 and "not caught" in done.stdout


def test_failure_of_another_check_does_not_count():
    canary = next(one for one in CANARIES if one.rule == "T3")
    (result,) = hunt(replace(canary, caught_by="checker of bank"), Request(), [1], catches=1)
    assert "promises: " in result.violation and not result.by
