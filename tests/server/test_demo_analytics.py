"""Tests of `txndb demo --analytics`."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from txndb.cluster.columnar import dispatch
from txndb.tools import analytics
from txndb.tools.analytics import Branch, is_exact
from txndb.tools.cli import demo


@pytest.mark.slow
@pytest.mark.process
def test_analytics_demo_reports_consistent_totals_during_concurrent_bank_transfers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(analytics, "HISTORY", 2000)
    done = CliRunner().invoke(demo, ["--analytics", "--json", "--nodes=1", "--seconds=1"])
    assert done.exit_code == 0, done.output
    result = json.loads(done.stdout)
    report = result["report"]
    assert result["ok"] and result["ledger"] == result["transfers"] > 0
    assert 2000 < report["ledger_rows"] <= 2000 + result["transfers"]
    assert report["wrong"] == 0 and report["columns_ms"] > 0 and report["rows_ms"] > 0


def test_analytics_demo_detects_a_partially_applied_bank_transfer() -> None:
    others = [Branch(number, 0, 0, 0, 0, 20_000) for number in (2, 3, 4)]
    assert is_exact([Branch(0, 1, 0, 7, 0, 19_993), Branch(1, 0, 0, 0, 7, 20_007), *others])
    assert not is_exact([Branch(0, 1, 0, 7, 0, 19_993), Branch(1, 0, 0, 0, 0, 20_000), *others])
    assert not is_exact([Branch(0, 1, 0, 7, 0, 20_000), Branch(1, 0, 0, 0, 7, 20_000), *others])


def test_analytics_demo_prints_the_pip_command_if_its_optional_dependencies_are_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dispatch, "is_installed", lambda: False)
    done = CliRunner().invoke(demo, ["--analytics"])
    assert done.exit_code == 1 and "pip install 'txndb[columns]'" in done.output
