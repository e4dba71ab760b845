"""A join on an equality is hashed, whatever the types of its sides."""

from __future__ import annotations

from tests.support.sql.harness import new_session, rows, run_async

COLUMNS = (
    "i interval, t time, r real, f float8, n name, s text, v varchar, d date, ts timestamp, tz timestamptz"
)
CONDITIONS = ("i = b.i", "t = b.i", "r = b.f", "n = b.s", "v = b.n", "d = b.ts", "tz = b.d", "ts = b.tz")


def test_equality_of_any_two_comparable_types_gives_a_hash_join() -> None:
    async def check() -> None:
        session = await new_session()
        await rows(session, f"CREATE TABLE k ({COLUMNS})")
        for condition in CONDITIONS:
            for join in ("JOIN", "LEFT JOIN", "FULL JOIN"):
                plan = await rows(session, f"EXPLAIN SELECT 1 FROM k a {join} k b ON a.{condition}")
                assert "Hash Cond" in str(plan), (join, condition)

    run_async(check())
