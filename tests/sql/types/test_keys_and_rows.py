"""For every type, key encoding preserves the sort order and row encoding preserves the value."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from txndb.encoding.keys import encode_key
from txndb.encoding.rows import join_rows, page_decoder, row_codec
from txndb.encoding.values import BoundedArray
from txndb.sql.types import format_text, lookup_type, parse_text, sort_key
from txndb.sql.types.ordering import compares, key_form

VALUES = {
    "int4": ("-7", "0", "12"),
    "numeric": ("-1.50", "0", "1.5", "1.500", "NaN"),
    "text": ("", "a", "a\x01", "a b", "é"),
    "bool": ("f", "t"),
    "interval": ("-1 year", "29 days 24:00", "1 mon", "30 days", "30 days 00:00:01", "170000000 years"),
    "time": ("00:00", "10:30:00.5", "24:00"),
    "timetz": ("10:00+02", "08:00+00", "08:00-01", "23:59:59.999999-15:59"),
    "jsonb": (
        "null",
        '"a"',
        "1",
        "1.0",
        "-2",
        "true",
        "[]",
        "[1, 2]",
        "[3]",
        "[[]]",
        "{}",
        '{"a": 1}',
        '{"b": 0}',
    ),
    "inet": ("10.0.0.0/8", "10.0.0.1/8", "10.0.0.1", "9.255.0.0/16", "::1", "2001:db8::/32"),
    "cidr": ("10.0.0.0/8", "10.1.0.0/16", "192.168.0.0/24"),
    "citext": ("", "a", "B", "ab", "Ä"),
    "nummultirange": ("{}", "{(,)}", "{[1,2]}", "{[1,2],[3,4]}", "{[1,3)}"),
    "bit varying": ("", "0", "01", "1", "101", "11"),
    "int4range": ("empty", "(,)", "(,5)", "[1,5)", "[1,7)", "[2,3)", "[1,)"),
    "numrange": ("empty", "[1,2]", "[1.0,2)", "(1,2]", "(,2]", "[1,)", "[1,1]"),
    "tstzrange": ("[2020-01-01,2020-01-02)", "(2020-01-01,)", "(,infinity)"),
    "uuid": ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000"),
    "json": ("[1,  2]", "null"),
}
ARRAYS = ("{{{0}}}", "{{{0},NULL}}", "{{{0},{1}}}", "{{{{{0}}},{{{1}}}}}", "[0:1]={{{0},{1}}}")


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _values(name: str) -> list[object]:
    type_ = lookup_type(name)
    if not name.endswith("[]"):
        return [parse_text(type_, text) for text in VALUES[name]]
    texts = list(map(_quoted, VALUES[name.removesuffix("[]")]))
    made = [shape.format(a, b) for shape in ARRAYS for a, b in product(texts, texts)]
    chosen = sorted(set(made))
    Random(1).shuffle(chosen)
    return [parse_text(type_, text) for text in ("{}", *chosen[:25])]


TYPES = [*VALUES, *(f"{name}[]" for name in VALUES)]


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in TYPES if compares(lookup_type(name))])
def test_encoded_keys_sort_like_their_values(name: str) -> None:
    type_ = lookup_type(name)
    order = sort_key(type_) or (lambda value: value)
    kind, form = key_form(type_) or (type_.kind, lambda value: value)
    values = _values(name)
    for a, b in product(values, values):
        key_a, key_b = encode_key([kind], [form(a)]), encode_key([kind], [form(b)])
        assert (key_a < key_b) == (order(a) < order(b)), (a, b)
        assert (key_a == key_b) == (order(a) == order(b)), (a, b)


@pytest.mark.parametrize("name", TYPES)
def test_values_round_trip_through_the_row_codec(name: str) -> None:
    type_ = lookup_type(name)
    kinds = [type_.row_kind, "int"]
    encode, decode = row_codec(kinds, [parse_text(type_, "{}") if name.endswith("[]") else None])
    rows = [(value, 1) for value in (*_values(name), None)]
    data = [encode(row) for row in rows]
    for found in ([decode(one) for one in data], page_decoder(kinds, decode)(join_rows(data))):
        assert len(found) == len(rows)
        for (value, _), (expected, _) in zip(found, rows, strict=True):
            assert type(value) is type(expected)
            if expected is not None:
                assert format_text(type_, value) == format_text(type_, expected)


def test_row_codec_preserves_array_lower_bounds() -> None:
    encode, decode = row_codec(["int[]"])
    value = parse_text(lookup_type("int4[]"), "[-1:1]={1,NULL,3}")
    (found,) = decode(encode((value,)))
    assert type(found) is BoundedArray
    assert found.lower == (-1,)
