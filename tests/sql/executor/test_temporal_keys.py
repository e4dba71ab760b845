"""Keys WITHOUT OVERLAPS and foreign keys with a PERIOD hold beside a concurrent writer."""

from __future__ import annotations

import asyncio
from itertools import permutations

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.sql.session.session import Session

SCHEMA = """
CREATE TABLE price (id int, valid int4range, PRIMARY KEY (id, valid WITHOUT OVERLAPS));
CREATE TABLE sale (id int, valid int4range, FOREIGN KEY (id, PERIOD valid) REFERENCES price);
INSERT INTO price VALUES (1, '[0,5)'), (1, '[5,9)')
"""
CONFLICTS = [
    *permutations(("INSERT INTO sale VALUES (1, '[4,6)')", "DELETE FROM price WHERE lower(valid) = 5")),
    *permutations(
        ("INSERT INTO sale VALUES (1, '[4,6)')", "UPDATE price SET valid = '[0,4)' WHERE 0 <@ valid")
    ),
    ("INSERT INTO price VALUES (1, '[9,12)')", "INSERT INTO price VALUES (1, '[11,15)')"),
]


async def _commits(session: Session, running: asyncio.Future[object] | None = None) -> bool:
    if running is not None:
        await running
    is_usable = not (await outcome(session, "SELECT 1")).error
    return not (await outcome(session, "COMMIT")).error and is_usable


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize(("first", "second"), CONFLICTS)
def test_only_one_of_two_conflicting_writers_commits(level: str, first: str, second: str) -> None:
    async def scenario() -> None:
        db = Database()
        one, other = await db.session(), await db.session()
        assert not (await outcome(one, SCHEMA)).error
        for session in (one, other):
            await outcome(session, f"SET deadlock_timeout = '1ms'; BEGIN ISOLATION LEVEL {level}")
        await one.execute(first)
        running: asyncio.Future[object] = asyncio.ensure_future(outcome(other, second))
        for _ in range(200):  # The second statement runs until it ends, or waits for a lock.
            await asyncio.sleep(0)
        assert sorted(await asyncio.gather(_commits(one), _commits(other, running))) == [False, True]
        uncovered = (
            "SELECT FROM sale s WHERE NOT valid <@ (SELECT range_agg(valid) FROM price WHERE id = s.id)"
        )
        assert await rows(one, uncovered) == []

    run_async(scenario())
