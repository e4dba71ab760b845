"""The public interface keeps everything that the last release offered."""

import json
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import click
import pytest

from tests.support import public_names
from tests.support.public_names import Interface
from tests.support.releases import LAST_RELEASE, extract

ROOT = Path(__file__).parents[1]
GENERATED_PAGES = ("docs/reference/metrics.md", "docs/reference/settings.md")
SYSTEM_TABLES_PAGE = "docs/reference/system-tables.md"
ANNOUNCED_BREAKS = []
"""The breaks since the last release, for which the changelog has the upgrade steps."""


@pytest.fixture(scope="module")
def last_release(tmp_path_factory):
    directory = tmp_path_factory.mktemp("release")
    extract(LAST_RELEASE, directory, "txndb", "pyproject.toml", SYSTEM_TABLES_PAGE, *GENERATED_PAGES)
    return directory


def interface_in(directory):
    environment = os.environ | {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}
    printed = subprocess.check_output([sys.executable, public_names.__file__], env=environment)
    return Interface(**json.loads(printed))


@pytest.mark.old_releases
def test_imports_and_commands_of_the_last_release_are_kept(last_release):
    pytest.importorskip("dask")
    earlier = interface_in(last_release)
    assert {"txndb.Cursor.fetchmany", "txndb backup restore", "txndb start --store"} <= set(earlier.offered)
    assert interface_in(ROOT).breaks_of(earlier) == ANNOUNCED_BREAKS


@pytest.mark.old_releases
@pytest.mark.parametrize("page", GENERATED_PAGES)
def test_metrics_and_settings_of_the_last_release_are_kept(last_release, page):
    earlier, current = (
        set(re.findall(r"^\| `([^`]+)`", (root / page).read_text("utf-8"), re.MULTILINE))
        for root in (last_release, ROOT)
    )
    assert len(earlier) > 20
    assert earlier - current == set()


def internal_columns_in(directory):
    page = (directory / SYSTEM_TABLES_PAGE).read_text("utf-8")
    rows = re.findall(r"^\| `(\w+)` \| (.*) \|$", page, re.MULTILINE)
    return {(table, column) for table, columns in rows for column in re.findall(r"`(\w+)`", columns)}


def entry_points_in(directory):
    project = tomllib.loads((directory / "pyproject.toml").read_text("utf-8"))["project"]
    groups = project["entry-points"] | {"scripts": project["scripts"]}
    return {(group, name) for group, names in groups.items() for name in names}


@pytest.mark.old_releases
@pytest.mark.parametrize(
    ("names_in", "example"),
    [
        (internal_columns_in, ("ranges", "leaseholder")),
        (entry_points_in, ("sqlalchemy.dialects", "txndb.aio")),
    ],
    ids=["columns of txndb_internal", "entry points"],
)
def test_columns_and_entry_points_of_the_last_release_are_kept(last_release, names_in, example):
    earlier = names_in(last_release)
    assert example in earlier
    assert earlier - names_in(ROOT) == set()


def test_manual_lists_the_modules_that_are_compared():
    page = (ROOT / "docs/reference/public-interface.md").read_text("utf-8")
    listed = re.findall(r"`(txndb[\w.]*)`", "".join(re.findall(r"^\| `txndb[^|]*", page, re.MULTILINE)))
    assert sorted(listed) == sorted([*public_names.MODULES, *public_names.SINGLE_NAMES])


def interface_of(source):
    namespace = {"__name__": "txndb.example", "click": click}
    exec(source, namespace)
    interface = Interface()
    if isinstance(namespace["f"], click.Command):
        interface.add_command("f", namespace["f"])
    else:
        interface.add_object("f", namespace["f"])
    return interface


FUNCTION = "def f(a, b=1): ..."
CLASS = "class f(ValueError):\n def read(self): ..."
COMMAND = "@click.command()\n@click.option({})\ndef f(): ..."


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        (FUNCTION, "def f(a=0, b=1, c=2): ...", None),
        (FUNCTION, "def f(a, c=2, b=1): ...", "b at position 1"),
        (FUNCTION, "def f(a, b=2): ...", "default b=1"),
        (FUNCTION, "def f(a, b=1, *, c): ...", "now requires c"),
        (CLASS, CLASS.replace("read", "get"), "f.read"),
        (CLASS, CLASS.replace("ValueError", "OSError"), "caught as ValueError"),
        (COMMAND.format("'--a'"), COMMAND.format("'--a', '--b'"), None),
        (COMMAND.format("'--a'"), COMMAND.format("'--b'"), "f --a"),
        (COMMAND.format("'--a', default=1"), COMMAND.format("'--a', default=2"), "default --a 1"),
    ],
)
def test_comparison_reports_breaks_but_not_additions(earlier, later, expected):
    breaks = interface_of(later).breaks_of(interface_of(earlier))
    assert any(expected in line for line in breaks) if expected else breaks == []
