"""Tests of the SQL shell's terminal output: the pager, expanded wide rows, and escaped control characters."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from txndb.client import Connection, connect
from txndb.shell.commands import dispatch
from txndb.shell.display import Display
from txndb.shell.runner import Runner
from txndb.shell.script import Script

Show = Callable[..., tuple[str, str]]
SCREEN = os.terminal_size((40, 10))
LONG = "SELECT generate_series(1, 7) AS n;"
WIDE = "SELECT repeat('a', 18) AS a, repeat('b', 18) AS b;"


@pytest.fixture(scope="module")
def database() -> Iterator[Connection]:
    with connect(autocommit=True) as conn:
        yield conn


@pytest.fixture
def show(database: Connection, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Show:
    """Return a function that runs a script in the SQL shell and returns (text printed, text sent to the pager)."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PSQL_PAGER", raising=False)
    monkeypatch.setenv("PAGER", "cat >> paged")

    def run(script: str, *, terminal: bool = True) -> tuple[str, str]:
        Path("paged").write_text("")
        shown = list[str]()
        display = Display("table", shown.append, (lambda: SCREEN) if terminal else None)
        Runner(database, display, len, dispatch).run_script(Script(io.StringIO(script)))
        return "".join(shown), Path("paged").read_text()

    return run


@pytest.mark.parametrize(
    ("script", "is_paged"),
    [
        (LONG, True),
        (LONG.replace("7", "6"), False),
        (f"\\x off\n{WIDE}", True),
        (f"\\pset pager off\n{LONG}", False),
        (f"\\pset pager\n{LONG}", False),
        ("\\pset pager always\nSELECT 1;", True),
        (f"{LONG[:-1]} \\watch 0 c=1", False),
        ("\\d pg_class", True),
        ("\\?", True),
    ],
)
def test_output_larger_than_the_terminal_is_sent_to_the_pager(
    show: Show, script: str, is_paged: bool
) -> None:
    assert tuple(map(bool, show(script))) == (not is_paged, is_paged)


def test_psql_pager_environment_variable_selects_the_pager_and_an_unusable_pager_is_bypassed(
    show: Show, monkeypatch: pytest.MonkeyPatch
) -> None:
    table, _ = show(LONG, terminal=False)
    assert show(LONG) == ("", table)
    for pager, expected in (
        ("head -1 > paged", ("", " n\n")),
        (" ", (table, "")),
        ("./missing", (table, "")),
    ):
        monkeypatch.setenv("PSQL_PAGER", pager)
        assert show(LONG) == expected
    monkeypatch.setenv("PSQL_PAGER", "true")  # The user leaves before the pager has read everything.
    assert show("SELECT repeat('x', 200000);") == ("", "")


def test_text_sent_to_the_pager_on_windows_is_encoded_in_the_console_code_page(
    show: Show, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.shell.pager.WINDOWS", True, raising=False)
    monkeypatch.setattr(os, "device_encoding", lambda descriptor: "cp437")
    monkeypatch.setenv("PAGER", "cat > bytes")
    assert show("\\pset pager always\nSELECT 'Grüße';") == ("", "")
    assert "Grüße".encode("cp437") in Path("bytes").read_bytes()
    assert "Ж" in show("\\pset pager always\nSELECT 'Ж';")[0], "unencodable text must skip the pager"


def test_wide_row_switches_to_vertical_display_only_on_a_terminal(show: Show) -> None:
    assert show(WIDE)[0].startswith("-[ RECORD 1 ]")
    assert "RECORD" not in show(WIDE.replace("18", "17", 1))[0]
    table, _ = show(WIDE, terminal=False)
    assert "-+-" in table
    assert show(f"\\o out\n{WIDE}\n\\o") == ("", "")
    assert Path("out").read_text() == table


def test_control_characters_are_escaped_on_a_terminal(show: Show) -> None:
    sql = "SELECT E'\\x1b[2J\\r' AS v;"
    assert show(sql)[0].splitlines()[2] == " \\x1B[2J\\r"
    assert "\x1b[2J" in show(sql, terminal=False)[0]
