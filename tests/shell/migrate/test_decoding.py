"""The keys of changed rows are read correctly from the lines of `test_decoding`."""

import pytest

from txndb.migrate.decoding import parse_change
from txndb.migrate.errors import MigrationError


@pytest.mark.parametrize(
    ("change", "rows"),
    [
        ("INSERT: a[text]:'null' b[text]:null c[bit]:B'1'", [{"a": "null", "b": None, "c": "B'1'"}]),
        ("""DELETE: "a ""b"[s."t]:"[]]:'it''s x[int]:1'""", [{'"a ""b"': "it's x[int]:1"}]),
        ("UPDATE: old-key: a[integer]:1 new-tuple: a[integer]:2", [{"a": "1"}, {"a": "2"}]),
        ("UPDATE: old-key: a[text]:'x' new-tuple: a[text]:unchanged-toast-datum", [{"a": "x"}, {"a": "x"}]),
        ("UPDATE: a[text]:unchanged-toast-datum", [{"a": None}]),
        ("UPDATE: old-key: new-tuple: a[integer]:2", [{}, {"a": "2"}]),
        ("DELETE: (no-tuple-data)", []),
    ],
)
def test_change_has_the_values_that_were_logged(change, rows):
    assert parse_change(f"table public.t: {change}") == (["public.t"], rows)


def test_truncation_names_its_tables_as_the_migration_does():
    line = 'table "a.b"."c, d: ", system_user."é": TRUNCATE: restart_seqs cascade'
    assert parse_change(line) == (['"a.b"."c, d: "', '"system_user"."é"'], [])


def test_line_in_an_unknown_format_is_not_skipped():
    with pytest.raises(MigrationError, match="unknown format"):
        parse_change("table t: MERGE: a[integer]:1")
