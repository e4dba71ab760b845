"""The tutorial's test finds its bug and passes after the fix, and the guide's example for Django runs."""

import re
from pathlib import Path

import pytest

from tests.support.client.pytest_run import run_pytest


def python_blocks(page):
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    return re.findall(r"```python\n(.*?)```", text, re.DOTALL)


BUGGY, FIX = python_blocks("tutorial/finding-a-bug.md")
FIXED = re.sub(r"\(balance,\) = .*\n", FIX, BUGGY)


@pytest.mark.gate
def test_tutorial_finds_the_lost_update_and_passes_after_the_fix(tmp_path):
    output = run_pytest(tmp_path, "--txndb-seed=1", tests=BUGGY)
    assert "the invariant failed" in output and "and 0 faults.\n" in output, output
    assert 'repeat with: pytest "test_it.py::test_transfers" --txndb-seed=1' in output
    assert "1 passed" in run_pytest(tmp_path, "--txndb-seed=1", tests=FIXED)


@pytest.mark.parametrize(
    ("old", "new", "evidence"),
    [("sorted", "", "deadlock detected"), ("conn.commit()", "    conn.commit()", "the invariant failed")],
)
def test_tutorial_suggests_changes_that_fail(tmp_path, old, new, evidence):
    assert evidence in run_pytest(tmp_path, "--txndb-seed=1", tests=FIXED.replace(old, new))


@pytest.mark.process
@pytest.mark.parametrize("method", ["get_or_create", "create"])
def test_django_example_passes_and_reports_a_planted_bug(tmp_path, method):
    pytest.importorskip("rocksdict")
    example = python_blocks("guides/testing-your-application.md")[0]
    example = example.replace("get_or_create", method).replace("seeds=2", "seeds=2, shrink_seconds=0")
    output = run_pytest(tmp_path, "--txndb-seed=1", tests=example)
    if method == "create":
        assert "ERROR 23505" in output and "[test_it.py:" in output and "connection 1" not in output, output
    else:
        assert "1 passed in" in output, output


@pytest.mark.process
def test_django_example_passes_if_django_is_configured_already(tmp_path):
    pytest.importorskip("rocksdict")
    example = python_blocks("guides/testing-your-application.md")[0]
    example = example.replace("txndb_cluster.django_database", '{"ENGINE": "django.db.backends.sqlite3"}')
    example = example.replace("seeds=2", "seeds=1, faults=[]").replace(
        "    txndb_cluster.explore(",
        '    with mock.patch.dict(settings.DATABASES["default"], txndb_cluster.django_database):\n'
        "        txndb_cluster.explore(",
    )
    output = run_pytest(tmp_path, tests=f"from unittest import mock\n{example}")
    assert "1 passed in" in output, output
