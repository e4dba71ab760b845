"""An exclusion check reads only the neighbors of a new range, and finds what a scan of the whole group finds."""

from random import Random

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async, run_script
from txndb.sql.executor import exclusion

PER_ROOM = "EXCLUDE USING gist (room WITH =, days WITH &&)"
BOOK = "INSERT INTO stay VALUES "


async def session_with(constraint):
    session = await Database().postgres18_session()
    await session.execute(f"CREATE TABLE stay (room int, days numrange, {constraint})")
    return session


@pytest.mark.slow
@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("constraint", [PER_ROOM, "PRIMARY KEY (room, days WITHOUT OVERLAPS)"])
def test_booking_reads_only_a_few_of_the_rooms_entries(constraint, level, monkeypatch):
    read = exclusion._read
    entries = []

    async def counting_read(*arguments, **options):
        page = await read(*arguments, **options)
        entries.extend(page)
        return page

    async def run():
        session = await session_with(constraint)
        await session.execute(
            "INSERT INTO stay SELECT 1, numrange(2 * n, 2 * n + 1) FROM generate_series(1, 200) n"
        )
        monkeypatch.setattr(exclusion, "_read", counting_read)
        await run_script(session, f"BEGIN ISOLATION LEVEL {level}; {BOOK} (1, '[201,202)'); COMMIT")

    run_async(run())
    assert 0 < len(entries) <= 3


def test_unchecked_row_does_not_hide_a_stored_one():
    """The row in between is deleted before its own check, which would have failed."""

    async def run():
        session = await session_with(PER_ROOM)
        await run_script(
            session,
            "CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS "
            "$$ BEGIN DELETE FROM stay WHERE upper(days) <= 20; RETURN NULL; END $$;"
            f"{BOOK} (1, '[0,100)');"
            "CREATE TRIGGER cancel AFTER INSERT ON stay FOR EACH ROW EXECUTE FUNCTION cancel()",
        )
        between = ", ".join(f"(1, '[{day},{day + 1})')" for day in range(10, 20))
        assert (await outcome(session, f"{BOOK} (1, '[30,40)'), {between}")).error == "23P01"

    run_async(run())


def random_change(rng):
    def booking():
        lower = rng.randrange(60)
        bounds = [lower, lower + rng.choice((0, 0.5, 1, 1, 2, 3, 20))]
        if rng.random() < 0.06:
            bounds[rng.randrange(2)] = "NULL"
        days = f"numrange({bounds[0]}, {bounds[1]}, '{rng.choice(('[)', '[]', '()', '(]'))}')"
        return f"({rng.choice((1, 1, 1, 2, 'NULL'))}, {days if rng.random() < 0.95 else 'NULL'})"

    bookings = ", ".join(booking() for _ in range(rng.choice((1, 1, 2, 4))))
    near = f"WHERE days @> {rng.randrange(60)}.0"
    return rng.choice(
        [
            *[BOOK + bookings] * 4,
            f"{BOOK} {bookings} ON CONFLICT DO NOTHING",
            f"UPDATE stay SET days = numrange(lower(days) + 1, upper(days) + {rng.choice((1, 3))}, '[]') {near}",
            f"DELETE FROM stay {near}",
        ]
    )


async def transcript(constraint):
    rng, session = Random(constraint), await session_with(constraint)
    steps = []
    for _ in range(90):
        level = rng.choice(("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"))
        changes = "; ".join(random_change(rng) for _ in range(rng.choice((1, 1, 3))))
        steps.append((changes, await outcome(session, f"BEGIN ISOLATION LEVEL {level}; {changes}; COMMIT")))
        await session.execute("ROLLBACK")
    return steps, await rows(session, "SELECT room, days::text FROM stay ORDER BY 1, 2")


@pytest.mark.slow
@pytest.mark.parametrize("constraint", [PER_ROOM, "EXCLUDE USING gist (days WITH &&) INITIALLY DEFERRED"])
def test_neighbors_give_the_results_of_the_whole_group(constraint, monkeypatch):
    by_neighbors = run_async(transcript(constraint))
    assert len(by_neighbors[1]) > 10 and any(result.error == "23P01" for _, result in by_neighbors[0])

    def whole_group(self, prefix, rows, view, x):
        return exclusion._read(view, self._start(prefix), exclusion.prefix_end(prefix))

    monkeypatch.setattr(exclusion.Exclusion, "_neighbors", whole_group)
    assert run_async(transcript(constraint)) == by_neighbors
