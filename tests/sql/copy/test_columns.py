"""Parsing a whole column of COPY input gives the same values as parsing each field separately."""

from __future__ import annotations

from random import Random

import pytest

from txndb.exceptions import TxndbError
from txndb.sql.copy.columns import column_parser
from txndb.sql.types import DEFAULT_CONTEXT, text_parser
from txndb.sql.types.core import type_by_oid

TEXTS = {
    "int2": ("1", "0", "-3", "007", "9999", "32767", "32768", "-32768", "-32769", " 5", "", "٣"),
    "int4": (
        "1",
        "-3",
        "999999999",
        "2147483648",
        "1_0",
        "+4",
        "1,2",
        "1.0",
        "1e3",
        "-0",
        "null",
        "[1",
        "2]",
        "\t7\r\n",
        " ",
    ),
    "int8": (
        "1",
        "999999999999999999",
        "9223372036854775807",
        "9223372036854775808",
        "-9223372036854775808",
        "-9223372036854775809",
        "9" * 30,
        "9" * 5000,
        "1\n2",
    ),
    "float8": ("1", "-2.5", ".5", "5.", "1e3", "NaN", "1-2", "-", "", "1_0", "-0", "1\n"),
    "numeric": ("1.25", "-7.00", "-0.00", "0.10", "12345.00", "1.255", "1", "1.25\n1.25", "", "NaN"),
    "date": ("2024-01-31", "2023-02-29", "0001-01-01", "0000-01-01", "2024-1-3", "20240131", "infinity"),
    "timestamp": (
        "2024-01-31 10:11:12",
        "1999-12-31 23:59:59.5",
        "2024-01-31 24:00:00",
        "2024-01-31T10:11:12",
    ),
    "timestamptz": (
        "2024-01-31 10:11:12+00",
        "2024-01-31 10:11:12.123456-05:30",
        "2024-01-31 10:11:12",
        "0001-01-01 00:00:00+14",
        "2024-01-31 10:11:60+00",
        "2024-01-31 10:11:12+15:59",
    ),
    "uuid": (
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
        "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A12",
        "a0eebc999c0b4ef8bb6d6bb9bd380a11",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd38--11",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd38  11",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1g",
        "a0eebc9-99c0b-4ef8-bb6d-6bb9bd380a11",
    ),
    "json": ('{"b": 1,"a":2}', "[", ""),
    "jsonb": ('{"b": 1,"a":2}', "[", ""),
    "varchar": ("abc", "é", "abc  ", "abcd", ""),
    "bpchar": ("abc", "é", "abc  ", "abcd", ""),
}
OIDS = {
    "int2": (21, -1),
    "int4": (23, -1),
    "int8": (20, -1),
    "float8": (701, -1),
    "numeric": (1700, (6 << 16 | 2) + 4),
    "date": (1082, -1),
    "timestamp": (1114, -1),
    "timestamptz": (1184, -1),
    "uuid": (2950, -1),
    "json": (114, -1),
    "jsonb": (3802, -1),
    "varchar": (1043, 3 + 4),
    "bpchar": (1042, 3 + 4),
}


@pytest.mark.parametrize("name", TEXTS)
def test_parsing_a_whole_copy_column_gives_the_same_values_as_parsing_each_field(name: str) -> None:
    oid, typmod = OIDS[name]
    column_type = type_by_oid(oid).with_typmod(typmod)
    parse = text_parser(column_type)
    parse_column = column_parser(column_type, parse)
    random = Random(1)
    for _ in range(500):
        column = random.choices((*TEXTS[name], None), k=random.randrange(1, 4))
        try:
            expected = [None if text is None else parse(text, DEFAULT_CONTEXT) for text in column]
        except TxndbError:
            with pytest.raises(TxndbError):
                parse_column(column, DEFAULT_CONTEXT)
        else:
            assert list(map(repr, parse_column(column, DEFAULT_CONTEXT))) == list(map(repr, expected))
