"""Text that `txndb sql` writes to a pipe or a file keeps all its characters."""

from __future__ import annotations

import csv
import io
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from txndb.shell.cli import main

VALUES = ["a\x1b[31mb\x1b[0m", "one\rtwo", "\\.", "tab\tand ü\x85", "spaces \u00a0 "]
QUERY = "SELECT v FROM (VALUES " + ", ".join(f"('{value}')" for value in VALUES) + ") t (v)"


def export(*arguments: str) -> bytes:
    result = CliRunner().invoke(main, ["sql", ":memory:", *arguments])
    assert result.exit_code == 0, result.output
    return result.stdout_bytes


@pytest.mark.parametrize("style", ["table", "vertical", "unaligned"])
def test_line_formats_keep_every_character(style: str) -> None:
    text = export("--format", style, "-e", QUERY).decode()
    assert [value for value in VALUES if f"{value}\n" not in text] == []


def test_csv_reads_back_as_the_same_values() -> None:
    text = export("--format", "csv", "-e", QUERY).decode()
    assert list(csv.reader(io.StringIO(text, newline=""))) == [["v"], *([value] for value in VALUES)]
    assert '\n"\\."\n' in text


def test_json_keeps_strings_and_the_numbers_of_documents() -> None:
    assert json.loads(export("--format", "json", "-e", QUERY)) == [{"v": value} for value in VALUES]
    query = """SELECT '{"n": 12345678901234567.10}'::jsonb AS d, NULL::json AS e"""
    assert export("--format", "json", "-e", query) == b'[\n  {"d":{"n":12345678901234567.10},"e":null}\n]\n'


def test_copy_keeps_its_bytes(tmp_path: Path) -> None:
    copy = "COPY (SELECT -2, E'\\x1b[0m') TO STDOUT (FORMAT binary)"
    piped = export("-e", copy)
    assert piped.startswith(b"PGCOPY\n\xff\r\n\0") and piped.endswith(b"\xff\xfe\0\0\0\4\x1b[0m\xff\xff")
    export("-e", f"\\o {tmp_path / 'out'}", "-e", copy)
    assert (tmp_path / "out").read_bytes() == piped


def test_json_keeps_a_document_with_half_of_a_surrogate_pair() -> None:
    query = r"""SELECT '[ "\ud800 \" x" ]'::json AS d"""
    assert export("--format", "json", "-e", query) == b'[\n  {"d":["\\ud800 \\" x"]}\n]\n'
