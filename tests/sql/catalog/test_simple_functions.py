"""A function that an index uses because of its immutable body cannot lose that property."""

import pytest

import txndb
from tests.support.sql.harness import error_of, new_session, outcome, rows, run_async

FUNCTION = "CREATE OR REPLACE FUNCTION {}(text) RETURNS text LANGUAGE sql {} AS 'SELECT {}'"
SETUP = (
    FUNCTION.format("marked", "IMMUTABLE", "trim($1)"),
    FUNCTION.format("helper", "", "lower(public.marked($1))"),
    FUNCTION.format("slug", "", "public.helper($1)"),
    "CREATE TABLE page (title text); INSERT INTO page VALUES ('A')",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        FUNCTION.format("slug", "", "$1 || random()"),
        FUNCTION.format("helper", "STABLE", "$1 || now()"),
        FUNCTION.format("marked", "", "$1 || random()"),
        "CREATE OR REPLACE FUNCTION slug(text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN random(); END'",
        "ALTER FUNCTION slug SET TimeZone = 'UTC'",
        "ALTER FUNCTION helper RENAME TO other",
        "DROP FUNCTION helper",
    ],
)
def test_a_change_that_makes_the_function_mutable_is_refused_while_an_index_uses_it(change):
    async def run():
        session = await new_session()
        assert not (await outcome(session, "; ".join((*SETUP, "CREATE INDEX i ON page (slug(title))")))).error
        assert (await error_of(session, change)).code == "42P17"
        await session.execute("SET enable_seqscan = off")
        assert "using i" in str(
            await rows(session, "EXPLAIN SELECT * FROM page WHERE slug(title) = slug('a')")
        )
        await session.execute("DROP INDEX i")
        await session.execute(change)
        assert (await error_of(session, "CREATE INDEX i ON page (slug(title))")).code == "42P17"

    run_async(run())


def test_a_marked_function_becomes_mutable_with_a_warning_while_an_index_uses_it():
    with txndb.connect(":memory:", autocommit=True) as conn:
        conn.execute("; ".join((*SETUP, "CREATE INDEX i ON page (marked(title))")))
        conn.execute(FUNCTION.format("marked", "", "trim($1)"))
        assert not conn.notices
        conn.execute(FUNCTION.format("marked", "", "$1 || random()"))
        [warning] = conn.notices
        assert warning.startswith("WARNING:  function marked(text) is not immutable, but an index")
