"""Splitting shell input into statements and commands, and formatting errors."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.calls import count_calls
from txndb.client import DatabaseError
from txndb.shell.output import _table, format_error
from txndb.text.statements import copies_in, copies_out, cut, is_blank, split_command


@pytest.mark.parametrize(
    ("text", "statements", "rest"),
    [
        ("select 1; select 2", ["select 1"], " select 2"),
        ("select ';'; x", ["select ';'"], " x"),
        ("select 'it''s;';", ["select 'it''s;'"], ""),
        (r"select e'\';';", [r"select e'\';'"], ""),
        ('select "a;b";', ['select "a;b"'], ""),
        ("select $$;$$, $q$ $$;$$ $q$;", ["select $$;$$, $q$ $$;$$ $q$"], ""),
        ("select 1 -- not; here\n;", ["select 1 -- not; here"], ""),
        ("/* a; /* b; */ c; */ select 1;", ["select 1"], ""),
        ("f begin atomic case end; end; x", ["f begin atomic case end; end"], " x"),
        ("/* open; ", [], "/* open; "),
        ("select 'open; ", [], "select 'open; "),
        ("select $1; ;;", ["select $1"], ""),
    ],
)
def test_statements_end_at_semicolons_outside_quotes(text: str, statements: list[str], rest: str) -> None:
    assert cut(text) == (statements, rest)


@pytest.mark.slow
@given(st.text(alphabet="a;'\"$-/*\n \\E", max_size=40))
def test_splitting_arbitrary_text_into_statements_keeps_the_unterminated_remainder(text: str) -> None:
    statements, rest = cut(text)
    assert text.endswith(rest)
    assert all(statement in text for statement in statements)


def test_blank_input_and_copy_statements_are_recognized() -> None:
    assert is_blank(" \n-- x\n/* y */ ")
    assert not is_blank("-- x\n1")
    assert copies_in("COPY t (a)\nfrom STDIN with (format csv)")
    assert not copies_in("select 'copy t from stdin'")
    assert copies_out("copy (select 1) to stdout")


@pytest.mark.parametrize(
    ("sql", "position", "lines"),
    [
        ("select x", 8, ["LINE 1: select x", "               ^"]),
        ("select\n  ü, x\nfrom t", 13, ["LINE 2:   ü, x", "             ^"]),
        ("select\t日本, x", 12, ["LINE 1: select 日本, x", "                     ^"]),
        ("select", 7, ["LINE 1: select", "              ^"]),
        ("select", 0, []),
        ("select", 99, []),
    ],
)
def test_caret_points_at_the_error_position(sql: str, position: int, lines: list[str]) -> None:
    error = DatabaseError("no", sqlstate="42703", detail="d", hint="h", position=position)
    want = ["ERROR:  no", *lines, "DETAIL:  d", "HINT:  h", "SQLSTATE: 42703", ""]
    assert format_error(error, sql) == "\n".join(want)


def test_backslash_command_is_recognized_after_an_unfinished_statement() -> None:
    """A user who forgot a semicolon must still be able to quit with \\q."""
    assert split_command("select 1\n  \\d t ") == ("select 1\n  \n", "\\d t")
    for text in ("select 'a\n\\q", "/* a\n\\q", "select e'\\'\\q", "select 1;"):
        assert split_command(text) == (text, "")


def test_table_aligns_wide_characters_and_values_of_several_lines() -> None:
    rows = [("1", "漢字", "a "), ("", "", ""), ("22\n3", "é", "b\n\nc")]
    assert _table(["n", "word", "last"], [True, False, False], rows) == [
        " n  | word | last",
        "----+------+------",
        "  1 | 漢字 | a ",
        "    |      |",
        " 22 | é    | b",
        "  3 |      |",
        "    |      | c",
    ]


def test_table_of_plain_values_needs_no_call_for_each_row() -> None:
    rows = [(str(number), f"name {number}") for number in range(1000)]
    assert count_calls(lambda: _table(["id", "name"], [True, False], rows)) < 100
