"""No role gets an answer that was computed for another, although `current_user` is a constant in plans."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, run_async
from txndb.sql.ddl import dispatch

SCHEMA = """CREATE ROLE ann LOGIN; CREATE ROLE bob LOGIN; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC;
    CREATE TABLE notes (id int PRIMARY KEY, author text, day int);
    CREATE FUNCTION is_own(author text, who name DEFAULT current_user) RETURNS bool IMMUTABLE RETURN author = who"""
DEFINITIONS = [
    "CREATE INDEX ON notes (day) WHERE author = current_user",
    "CREATE INDEX CONCURRENTLY ON notes ((author = session_user))",
    "CREATE INDEX ON notes ((author || current_catalog))",
    "CREATE INDEX ON notes (day) WHERE is_own(author)",
    "ALTER TABLE notes ADD EXCLUDE (day WITH =) WHERE (author = user)",
    "ALTER TABLE notes ADD own bool GENERATED ALWAYS AS (author = current_role) STORED",
    "CREATE TABLE parts (author text) PARTITION BY LIST ((author = current_user))",
]


def play(*steps):
    """Run steps of the form (role, SQL), and return the last outcome.

    The role "0.22" is root with that release's leniency, which let definitions use the values of a session.
    """

    async def scenario():
        database = Database()
        result = await outcome(await database.session(), SCHEMA)
        for role, sql in steps:
            assert not result.error
            user = "root" if role == "0.22" else role
            session = await database.kv.new_session(user, "defaultdb", {"enable_seqscan": "off"})
            with pytest.MonkeyPatch.context() as patch:
                if role == "0.22":
                    patch.setattr(dispatch, "check_session_values", lambda context, before: None)
                result = await outcome(session, sql)
        return result

    return run_async(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("sql", DEFINITIONS)
def test_new_definition_is_refused(sql):
    assert play(("root", sql)).error == "42P17"


@pytest.mark.slow
def test_existing_definitions_can_be_rebuilt_and_inherited():
    result = play(
        *(("0.22", sql) for sql in DEFINITIONS),
        ("0.22", "CREATE INDEX ON parts (author) WHERE author = current_user"),
        (
            "root",
            "REINDEX TABLE notes; ALTER TABLE notes ALTER day TYPE bigint; CREATE INDEX ON notes ((day + 1))",
        ),
        ("root", "CREATE TABLE part PARTITION OF parts DEFAULT; ALTER TABLE parts DETACH PARTITION part"),
    )
    assert not result.error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("index", "condition"),
    [
        ("(day) WHERE author = current_user", "author = current_user"),
        ("(day) WHERE is_own(author)", "is_own(author)"),
        ("(strpos(author, current_user))", "strpos(author, current_user) = 1"),
    ],
)
def test_plans_ignore_an_index_that_each_writer_computes_for_itself(index, condition):
    result = play(
        ("0.22", f"CREATE INDEX ON notes {index}; CREATE POLICY own ON notes USING ({condition})"),
        ("root", "ALTER TABLE notes ENABLE ROW LEVEL SECURITY; INSERT INTO notes VALUES (1, 'bob', 7)"),
        ("ann", "INSERT INTO notes VALUES (2, 'ann', 7)"),
        ("bob", "SELECT author FROM notes WHERE day = 7"),
    )
    assert result.rows == [["bob"]]


def test_plans_do_not_prune_by_a_key_that_each_writer_computes_for_itself():
    result = play(
        ("0.22", "CREATE TABLE parts (author text) PARTITION BY LIST (strpos(author, current_user))"),
        (
            "root",
            "CREATE TABLE own PARTITION OF parts FOR VALUES IN (1); CREATE TABLE rest PARTITION OF parts DEFAULT",
        ),
        ("ann", "INSERT INTO parts VALUES ('ann'), ('bob')"),
        ("bob", "SELECT author FROM parts WHERE strpos(author, current_user) = 1"),
    )
    assert result.rows == [["bob"]]


def test_input_is_tested_against_a_domain_for_the_calling_role():
    query = "SELECT pg_input_is_valid('ann', 'myself'), pg_input_is_valid('bob', 'myself')"
    result = play(
        ("root", "CREATE DOMAIN myself AS text CHECK (VALUE = current_user)"), ("ann", query), ("bob", query)
    )
    assert result.rows == [["f", "t"]]


def test_foreign_key_action_computes_a_default_for_the_calling_session():
    result = play(
        (
            "root",
            "CREATE TABLE people (name text PRIMARY KEY); INSERT INTO people VALUES ('ann'), ('bob'), ('x'), ('y')",
        ),
        (
            "root",
            "CREATE TABLE tasks (owner text DEFAULT session_user REFERENCES people ON DELETE SET DEFAULT)",
        ),
        ("ann", "INSERT INTO tasks VALUES ('x'), ('y'); DELETE FROM people WHERE name = 'x'"),
        ("bob", "DELETE FROM people WHERE name = 'y'; SELECT owner FROM tasks ORDER BY 1"),
    )
    assert result.rows == [["ann"], ["bob"]]
