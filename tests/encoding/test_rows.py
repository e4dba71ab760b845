"""Tests of row encoding: round trips, and rows that were written before a column was added or dropped."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from txndb.encoding.rows import row_codec
from txndb.exceptions import CorruptionError

VALUES: dict[str, st.SearchStrategy[Any]] = {
    "bool": st.booleans(),
    "int": st.integers(-(2**63), 2**63 - 1),
    "float": st.floats(allow_nan=False),
    "decimal": st.decimals(allow_nan=False),
    "str": st.text(),
    "bytes": st.binary(),
    "uuid": st.binary(min_size=16, max_size=16),
}


@st.composite
def _typed_row(draw: st.DrawFn) -> tuple[list[str], tuple[Any, ...]]:
    kinds = draw(st.lists(st.sampled_from(sorted(VALUES)), max_size=6))
    return kinds, tuple(draw(st.none() | VALUES[kind]) for kind in kinds)


@pytest.mark.slow
@given(_typed_row())
def test_row_round_trips_with_its_value_types(case: tuple[list[str], tuple[Any, ...]]) -> None:
    kinds, row = case
    encode, decode = row_codec(kinds)
    back = decode(encode(row))
    assert back == row
    assert [type(value) for value in back] == [type(value) for value in row]


def test_decimal_scale_and_nan_round_trip() -> None:
    encode, decode = row_codec(["decimal", "decimal"])
    one, nan = decode(encode((Decimal("1.500"), Decimal("NaN"))))
    assert str(one) == "1.500" and nan.is_nan()


@pytest.mark.slow
@given(_typed_row(), st.integers(0, 6))
def test_columns_added_after_a_row_was_written_decode_as_their_defaults(
    case: tuple[list[str], tuple[Any, ...]], length: int
) -> None:
    kinds, row = case
    length = min(length, len(kinds))
    encode_old, _ = row_codec(kinds[:length])
    _, decode = row_codec(kinds, row)
    assert decode(encode_old(row[:length])) == row


def test_dropped_columns_read_as_null_and_are_not_written() -> None:
    encode_old, _ = row_codec(["int", "str", "decimal"])
    encode, decode = row_codec(["int", "dropped", "decimal", "int"], [None, None, None, 7])
    assert decode(encode_old((1, "secret", Decimal("2.0")))) == (1, None, Decimal("2.0"), 7)
    data = encode((1, "secret", None, 2))
    assert b"secret" not in data and decode(data) == (1, None, None, 2)


def test_wrong_number_of_columns_is_rejected() -> None:
    encode, decode = row_codec(["int"])
    with pytest.raises(ValueError, match="columns"):
        encode((1, 2))
    longer, _ = row_codec(["int", "int"])
    with pytest.raises(CorruptionError):
        decode(longer((1, 2)))
    with pytest.raises(ValueError, match="2 default values"):
        row_codec(["int"], [1, 2])
