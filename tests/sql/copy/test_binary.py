"""COPY's binary format against PostgreSQL 15: the same bytes out, the same rows and errors in, in any pieces."""

from __future__ import annotations

import struct

import pytest

from tests.support.sql.copy import Ours, Postgres
from tests.support.sql.harness import run_async

QUERIES = (
    "SELECT 1, 2::bigint, 3::smallint, 1.5::float8, 12.50::numeric, date '2020-01-02', 'é', NULL::text",
    "SELECT ARRAY[1,NULL], '[0:1]={a,b}'::text[], interval '1 mon 2 days 03:04', time '10:00', timetz '10:00+02'",
    "SELECT '{\"a\": 1}'::json, '[1, 2.50]'::jsonb, true, '\\x0102'::bytea, timestamptz '2020-01-02 03:04+00'",
    "SELECT x FROM generate_series(1, 3) x",
    "SELECT 1 WHERE false",
)
SIGNATURE = b"PGCOPY\n\xff\r\n\0" + bytes(8)
ROW = b"\0\2" + struct.pack("!i1si1s", 1, b"a", 1, b"b")
DATA = (
    SIGNATURE + ROW + ROW + b"\xff\xff",
    SIGNATURE + ROW,
    SIGNATURE + ROW + b"\xff\xff" + b"x",
    SIGNATURE + b"\0\1" + struct.pack("!i1s", 1, b"a"),
    SIGNATURE + b"\0\2" + struct.pack("!i", -1) * 2 + b"\xff\xff",
    SIGNATURE + b"\0\2" + struct.pack("!i", -7),
    SIGNATURE + ROW[:7],
    SIGNATURE + b"\0\2" + struct.pack("!i1si1s", 1, b"\xe9", 1, b"b") + b"\xff\xff",
    b"a\tb\n",
    b"",
)


@pytest.mark.process
def test_binary_is_postgresqls(postgres_url: str) -> None:
    async def compare() -> list[str]:
        ours, theirs = await Ours.open(), Postgres(postgres_url)
        problems = []
        for query in QUERIES:
            expected = await theirs.copy_out(query, "(FORMAT binary)")
            found = await ours.copy_out(query, "(FORMAT binary)")
            problems += [] if found == expected else [f"{query}\n  {expected!r}\n  {found!r}"]
        for data in DATA:
            expected_rows = await theirs.copy_in("two", "(FORMAT binary)", data)
            for piece in (1, 7, 1000):
                rows = await ours.copy_in("two", "(FORMAT binary)", data, piece)
                problems += (
                    [] if rows == expected_rows else [f"{data!r} by {piece}\n  {expected_rows}\n  {rows}"]
                )
        return problems

    problems = run_async(compare())
    assert not problems, "\n".join(problems)
