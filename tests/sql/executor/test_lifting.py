"""A statement gives the same result whether or not its literals are lifted, and the parser sees each shape once."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, error_of, new_session, rows, run_async
from txndb.sql.parse import normalize
from txndb.sql.parse.keywords import KEYWORDS, RESERVED, TYPE_OR_FUNCTION
from txndb.sql.session.shared.services import SHAPES_TEXT_MAX

pytestmark = pytest.mark.slow

UNRESERVED = sorted(word.lower() for word in KEYWORDS - RESERVED - TYPE_OR_FUNCTION - {"SYSTEM_USER"})
"""SYSTEM_USER is a function, as in PostgreSQL 16."""
QUERIES = (
    "SELECT @, n, n / 10 AS band, count(*) FROM (VALUES (1, 14), (2, 3)) t (@, n) WHERE @ = 1 AND n > 5"
    " GROUP BY ROLLUP (@, n, n / 10) ORDER BY 1, 2, 3",
    "SELECT DISTINCT @[1] + 1 AS a, timetz(0) '10:00:00.7+02' FROM (SELECT ARRAY[4, 5] AS @) t ORDER BY @[1] + 1",
)
CHANGES = (
    "UPDATE t SET @ = @ + 1 WHERE @ IN (2, 3) RETURNING @, '4'::varchar(5)",
    "INSERT INTO t (@) VALUES (1) ON CONFLICT (@, (n + 2)) WHERE @ > 3 DO UPDATE SET @ = 4",
)


def test_column_named_like_a_keyword_gives_the_same_rows_as_any_other():
    async def check():
        session = await new_session()
        for query in QUERIES:
            expected = (await session.run_text(query.replace("@", "plain"), None)).rows
            assert expected
            for keyword in UNRESERVED:
                assert await rows(session, query.replace("@", keyword)) == expected, keyword

    run_async(check())


def test_column_named_like_a_keyword_does_not_change_which_literals_are_lifted():
    for statement in (*QUERIES, *CHANGES):
        expected = normalize(statement.replace("@", "plain"))
        assert expected.literals
        for keyword in UNRESERVED:
            assert normalize(statement.replace("@", keyword)).values == expected.values, keyword


def test_statements_of_one_shape_share_its_entry_and_the_entries_are_bounded():
    async def check():
        database = Database()
        session = await database.session()
        shapes = database.services.shapes
        shapes.clear()
        for number in range(2, 6):
            assert await rows(session, f"SELECT {number}, 'a{number}' LIMIT {number}") == [
                (number, f"a{number}")
            ]
        assert len(shapes) == 1
        for number in range(10):
            await rows(session, f"SELECT 1 AS a{number}{' ' * (SHAPES_TEXT_MAX // 4)}")
        assert len(shapes) == 3

    run_async(check())


@pytest.mark.quick
def test_error_quotes_the_statement_as_it_was_written():
    async def check():
        session = await new_session()
        assert (await error_of(session, "SELECT 1 22")).message == 'syntax error at or near "22"'
        sql = "SELECT 'a long string', 12345, missing"
        assert (await error_of(session, sql)).position == sql.index("missing") + 1

    run_async(check())
