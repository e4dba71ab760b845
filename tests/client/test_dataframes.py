"""Tests of fetching results as Arrow tables and pandas data frames."""

from __future__ import annotations

import datetime
import sys
from decimal import Decimal

import pytest

import txndb
from tests.support.client.fixtures import Connect

QUERY = """SELECT v.* FROM generate_series(1, 2) n LEFT JOIN (SELECT 9007199254740993 AS a, 0.10::numeric(5,2) AS a,
    0.001 AS b, timestamptz '2026-01-01 01:00+01', interval '1 mon 2 s', ARRAY[[1, NULL]], jsonb '[1]') v
    ON n = 1 ORDER BY n"""
NEW_YEAR = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
EXACT = [2**53 + 1, Decimal("0.10"), Decimal("0.001"), NEW_YEAR]


def test_fetch_arrow_table_keeps_exact_values_and_rejects_unrepresentable_ones(embedded: Connect) -> None:
    with embedded() as conn:
        cursor = conn.execute(QUERY)
        table = cursor.fetch_arrow_table()
        expected = [*EXACT, (1, 0, 2 * 10**9), [[1, None]], "[1]"]
        assert [column.to_pylist() for column in table.columns] == [[value, None] for value in expected]
        rest = cursor.fetch_arrow_table()
        assert (len(rest), [str(kind) for kind in rest.schema.types[:2]]) == (
            0,
            ["int64", "decimal128(5, 2)"],
        )
        for values in (
            "('NaN'::numeric)",
            "(1e80)",
            "(ARRAY['ab']), (ARRAY[['a']])",
            "(interval '9999999 h')",
        ):
            with pytest.raises(txndb.DataError):
                conn.execute(f"VALUES {values}").fetch_arrow_table()


def test_fetch_df_keeps_exact_values_nulls_and_duplicate_column_names(embedded: Connect) -> None:
    with embedded() as conn:
        frame = conn.execute(QUERY).fetch_df()
    assert list(frame.columns[:3]) == ["a", "a", "b"]
    assert list(frame.iloc[0]) == [*EXACT, datetime.timedelta(30, 2), [[1, None]], [1]]
    assert frame.iloc[1].isna().all()


def test_fetch_arrow_table_without_pyarrow_fails_and_consumes_no_rows(
    embedded: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with embedded() as conn:
        cursor = conn.execute("SELECT 1")
        with pytest.raises(txndb.NotSupportedError, match=r"txndb\[arrow\]"):
            cursor.fetch_arrow_table()
        assert cursor.fetchall() == [(1,)]
