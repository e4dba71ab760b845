"""The tutorial's test finds its bug and passes after the fix, and so do the guide's tests of web applications."""

import re
import shutil
from pathlib import Path

import pytest

from tests.support.client.pytest_run import run_pytest

pytestmark = pytest.mark.slow


def python_blocks(page):
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    return re.findall(r"```python\n(.*?)```", text, re.DOTALL)


BUGGY, FIX = python_blocks("tutorial/finding-a-bug.md")
FIXED = re.sub(r"\(balance,\) = .*\n", FIX, BUGGY)
REPEAT = 'repeat with: pytest "test_it.py::test_transfers" --txndb-seed=1'


def with_option(test, option):
    """Add an argument to the call of `explore`, with which the test ends."""
    return f"{test.rstrip().removesuffix(')')}, {option})\n"


UNSHRUNK = with_option(FIXED, "shrink_runs=0")
"""The tutorial shows a shrunk report only for its first bug."""
TUTORIAL_STEPS = {
    "lost update": (BUGGY, ["the invariant failed", "and 0 faults.\n", REPEAT]),
    "README": (with_option(python_blocks("../README.md")[1], "shrink_runs=0"), ["the invariant failed"]),
    "fixed": (with_option(FIXED, "seeds=2"), ["1 passed in"]),
    "unsorted": (UNSHRUNK.replace("sorted", ""), ["deadlock detected"]),
    "two commits": (UNSHRUNK.replace("conn.commit()", "    conn.commit()"), ["the invariant failed"]),
}

FASTAPI, DJANGO, _ = python_blocks("guides/testing-your-application.md")[:3]
WEB_TESTS = {"fastapi_shop": FASTAPI, "django_shop": DJANGO}


def assert_prints(directory, tests, expected):
    output = run_pytest(directory, "--txndb-seed=1", tests=tests)
    assert all(text in output for text in expected), output
    assert "connection 1" not in output, "a connection was not attributed to its client"


@pytest.mark.parametrize("step", TUTORIAL_STEPS)
def test_tutorial_step_has_the_described_result(tmp_path, step):
    assert_prints(tmp_path, *TUTORIAL_STEPS[step])


@pytest.mark.long(reason="Another test runs the first two of these seeds.")
def test_fixed_test_of_the_tutorial_passes_with_all_its_seeds(tmp_path):
    assert_prints(tmp_path, FIXED, ["1 passed in"])


def copy_shop(project, directory, monkeypatch):
    """Copy a project, which becomes the package `shop`."""
    shutil.copytree(Path(__file__).with_name("projects") / project, directory / "shop")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings" if project == "django_shop" else "")


@pytest.mark.parametrize("project", WEB_TESTS)
def test_guide_finds_the_race_in_a_web_application(tmp_path, monkeypatch, project):
    copy_shop(project, tmp_path, monkeypatch)
    tests = with_option(WEB_TESTS[project], "operations=1, shrink_runs=0")
    assert_prints(tmp_path, tests, ["the invariant failed", "SELECT id, stock FROM"])


@pytest.mark.long(reason="Other tests explore the same application.")
@pytest.mark.parametrize("fixture", ["txndb_world", "txndb_cluster"])
def test_corrected_django_application_passes_twice_in_one_process(tmp_path, monkeypatch, fixture):
    copy_shop("django_shop", tmp_path, monkeypatch)
    views = tmp_path / "shop/urls.py"
    views.write_text(views.read_text().replace("objects.get(", "objects.select_for_update().get("))
    test = with_option(DJANGO.replace("txndb_world", fixture), "seeds=3")
    assert_prints(tmp_path, test + test.replace("sold_once", "sold_once_again"), ["2 passed in"])
