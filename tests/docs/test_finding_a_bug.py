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
REPEAT = 'repeat with: pytest "test_it.py::test_transfers" --txndb-seed=1'
TUTORIAL_STEPS = {
    "lost update": (BUGGY, ["the invariant failed", "and 0 faults.\n", REPEAT]),
    "README": (python_blocks("../README.md")[1], ["the invariant failed", "and 0 faults.\n"]),
    "fixed": (FIXED, ["1 passed in"]),
    "unsorted": (FIXED.replace("sorted", ""), ["deadlock detected"]),
    "two commits": (FIXED.replace("conn.commit()", "    conn.commit()"), ["the invariant failed"]),
}

DJANGO = python_blocks("guides/testing-your-application.md")[0]
WITH_BUG = DJANGO.replace("get_or_create", "create").replace("seeds=2", "seeds=2, shrink_seconds=0")
ON_SQLITE = DJANGO.replace("txndb_cluster.django_database", '{"ENGINE": "django.db.backends.sqlite3"}')
REDIRECTED = ON_SQLITE.replace("seeds=2", "seeds=1, faults=[]").replace(
    "    txndb_cluster.explore(",
    '    with mock.patch.dict(settings.DATABASES["default"], txndb_cluster.django_database):\n'
    "        txndb_cluster.explore(",
)
DJANGO_VARIANTS = {
    "as written": (DJANGO, ["1 passed in"]),
    "planted bug": (WITH_BUG, ["ERROR 23505", "[test_it.py:"]),
    "configured already": (f"from unittest import mock\n{REDIRECTED}", ["1 passed in"]),
}


def assert_prints(directory, tests, expected):
    output = run_pytest(directory, "--txndb-seed=1", tests=tests)
    assert all(text in output for text in expected), output
    assert "connection 1" not in output, "a connection was not attributed to its client"


@pytest.mark.parametrize("step", TUTORIAL_STEPS)
def test_tutorial_step_has_the_described_result(tmp_path, step):
    assert_prints(tmp_path, *TUTORIAL_STEPS[step])


@pytest.mark.breadth(reason="The gate runs the tutorial, which uses the same functions.")
@pytest.mark.process
@pytest.mark.parametrize("variant", DJANGO_VARIANTS)
def test_django_example_has_the_described_result(tmp_path, variant):
    pytest.importorskip("rocksdict")
    assert_prints(tmp_path, *DJANGO_VARIANTS[variant])
