"""Binary COPY gives the same output, rows and errors as PostgreSQL 15, however the input is split into messages."""

from __future__ import annotations

import struct

from tests.support.postgres.records import Records
from tests.support.sql.copy import Ours, recorded_copy_in, recorded_copy_out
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


def test_binary_copy_matches_postgres(postgres_records: Records) -> None:
    outputs = recorded_copy_out(
        postgres_records, "binary_out", [(query, "(FORMAT binary)") for query in QUERIES]
    )
    outcomes = recorded_copy_in(
        postgres_records, "binary_in", [("two", "(FORMAT binary)", data) for data in DATA]
    )

    async def compare() -> list[str]:
        ours = await Ours.open()
        problems = []
        for query, expected in zip(QUERIES, outputs, strict=True):
            found = await ours.copy_out(query, "(FORMAT binary)")
            problems += [] if found == expected else [f"{query}\n  {expected!r}\n  {found!r}"]
        for data, expected_rows in zip(DATA, outcomes, strict=True):
            for piece in (1, 7, 1000):
                rows = await ours.copy_in("two", "(FORMAT binary)", data, piece)
                problems += (
                    [] if rows == expected_rows else [f"{data!r} by {piece}\n  {expected_rows}\n  {rows}"]
                )
        return problems

    problems = run_async(compare())
    assert not problems, "\n".join(problems)
