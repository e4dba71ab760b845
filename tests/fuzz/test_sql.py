"""Any SQL text produces a result or a regular SQL error, and leaves the session usable.

The tests mutate the statements of the conformance scripts by inserting, deleting and swapping tokens. They fail on an
exception other than `TxndbError`, an internal error (XX000), an unresponsive session, or any change to the store by a
failed statement or transaction.
"""

from __future__ import annotations

import asyncio
import re
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.fuzz.budget import budget
from tests.support.sql import slt
from tests.support.sql.harness import Database
from txndb.encoding.keys import KEY_MAX
from txndb.exceptions import TxndbError
from txndb.sql.catalog.store import NEXT_ID_KEY, ROWID_KEY, SYSTEM, sequence_key
from txndb.sql.session.session import Session

pytestmark = pytest.mark.fuzz

_TOKEN = re.compile(r"'(?:[^']|'')*'|\w+|\s+|[^\w\s]")
_EXTRA = (
    *("NULL", "(", ")", ",", "*", "''", "'", '"', "$1", "$99999", "1e999", "-9223372036854775808", "9" * 20),
    *(
        "::",
        "int",
        "text[]",
        "numeric(1000,1000)",
        "NaN",
        "ROW",
        "CASE",
        "WHEN",
        "END",
        "SELECT",
        "FROM",
        "WHERE",
    ),
    *("GROUP", "BY", "HAVING", "ORDER", "LIMIT", "OFFSET", "OVER", "JOIN", "ON", "USING", "LATERAL", "UNION"),
    *("WITH", "RECURSIVE", "VALUES", "RETURNING", "DEFAULT", "--", "/*", "*/", ";", "\0", "\\", "E'\\x'"),
    *("U&'\\0000'", "B'1'", "x'zz'", "$$", "date", "'infinity'", "interval", "timestamp", "ANY", "ALL"),
    *("ARRAY[", "]", "IN", "BETWEEN", "LIKE", "ESCAPE", "ä", "💥"),
)
_EXPENSIVE_FUNCTIONS = ("pg_sleep", "generate_series", "repeat", "lpad", "rpad")
"""Statements with these functions are skipped, because a mutated argument could make them arbitrarily slow."""


_COUNTERS = (NEXT_ID_KEY, ROWID_KEY, sequence_key(0)[:-8])
"""The key prefixes of sequences and id counters.

The check that a failed statement changed nothing ignores them, because sequences are not rolled back, as in PostgreSQL.
"""
_ENDS_BLOCK = re.compile(r"\b(commit|end|rollback|abort|begin|start)\b", re.IGNORECASE)


def scripts() -> list[list[str]]:
    all_scripts = [[record.sql for record in slt.read(path)] for path in sorted(slt.SCRIPTS.glob("*.slt"))]
    return [
        [sql for sql in script if not any(word in sql for word in _EXPENSIVE_FUNCTIONS)]
        for script in all_scripts
    ]


SCRIPTS = scripts()
CORPUS = [sql for script in SCRIPTS for sql in script]


def mutate(rng: Random, sql: str = "") -> str:
    """Return a random mutation of `sql`, or of a random statement from the corpus if `sql` is empty."""
    tokens = _TOKEN.findall(sql or rng.choice(CORPUS))
    for _ in range(rng.randrange(1, 5)):
        at = rng.randrange(len(tokens) + 1)
        draw = rng.random()
        if draw < 0.3:
            tokens.insert(at, f" {rng.choice(_EXTRA)} ")
        elif draw < 0.5 and tokens:
            del tokens[at : at + rng.randrange(1, 4)]
        elif draw < 0.7 and tokens:
            other = _TOKEN.findall(rng.choice(CORPUS))
            begin = rng.randrange(len(other) + 1)
            tokens[at:at] = other[begin : begin + rng.randrange(1, 12)]
        elif tokens:
            one, two = rng.randrange(len(tokens)), rng.randrange(len(tokens))
            tokens[one], tokens[two] = tokens[two], tokens[one]
    return "".join(tokens)


async def contents(database: Database) -> dict[bytes, bytes]:
    """Return all committed rows, index entries and catalog entries."""
    pages = database.kv.snapshot().scan(SYSTEM, KEY_MAX)
    return {key: value async for page in pages for key, value in page if not key.startswith(_COUNTERS)}


async def run_and_check(database: Database, session: Session, sql: str) -> None:
    """Run SQL text. If it fails, check that the error is well-formed and that the failed statement changed nothing."""
    before = await contents(database)
    try:
        async for _ in session.simple(sql):
            before = await contents(database)
    except TxndbError as error:
        assert error.code != "XX000", f"{sql!r}: {error}"
        assert re.fullmatch("[0-9A-Z]{5}", error.code) and error.message
        assert 0 <= (error.position or 0) <= len(sql) + 1
        assert await contents(database) == before, f"{sql!r} failed and had an effect"


async def run_block_and_check(database: Database, session: Session, *statements: str) -> None:
    """Run statements in a transaction block, and check that nothing is committed if one fails."""
    before = await contents(database)
    for sql in ("BEGIN", *statements):
        await run_and_check(database, session, sql)
    failed = session.status == "E"
    await run_and_check(database, session, "COMMIT")
    assert not failed or await contents(database) == before, f"{statements} failed and had an effect"


@budget(25, by_seed=True)
@given(st.integers(0, 2**32))
def test_randomly_edited_statements_cause_no_internal_error_and_leave_the_session_usable(seed: int) -> None:
    """Run forty mutated statements in one session, and check that the session still works."""
    rng = Random(seed)

    async def run() -> None:
        database = Database()
        session = await database.session()
        for setup in (
            "CREATE TABLE t (a INT PRIMARY KEY, b TEXT)",
            "INSERT INTO t VALUES (1, 'x'), (2, NULL)",
        ):
            await run_and_check(database, session, setup)
        for _ in range(40):
            await run_and_check(database, session, mutate(rng))
        await run_and_check(database, session, "ROLLBACK")
        assert (await session.execute("SELECT 1 + 1")).rows == [(2,)]

    asyncio.run(run())


@budget(8, by_seed=True)
@given(st.integers(0, 2**32))
def test_randomly_edited_statements_that_fail_leave_existing_data_unchanged(seed: int) -> None:
    """Run a conformance script, and try randomly edited copies of each statement before the original.

    The original statements create the data that a failing copy could damage.
    """
    rng = Random(seed)

    async def run() -> None:
        database = Database()
        session = await database.session()
        for sql in rng.choice(SCRIPTS)[:60]:
            mutant = mutate(rng, sql)
            if session.status == "I" and not _ENDS_BLOCK.search(sql + mutant):
                await run_block_and_check(database, session, sql, mutant)
            await run_and_check(database, session, mutate(rng, sql))
            await run_and_check(database, session, sql)
        await run_and_check(database, session, "ROLLBACK")
        assert (await session.execute("SELECT 1 + 1")).rows == [(2,)]

    asyncio.run(run())


def test_digit_directly_after_a_string_literal_is_a_syntax_error() -> None:
    """`SELECT 'a'1` must be a syntax error even after its literals have been replaced by parameters.

    Naively substituting `$1` for `'a'` would give `$11`, which is a valid reference to the eleventh constant.
    """

    async def run() -> None:
        session = await Database().session()
        with pytest.raises(TxndbError) as caught:
            await session.execute("SELECT 'a'1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 'eleven'")
        assert caught.value.code == "42601"
        assert (await session.execute("SELECT 'a'b")).rows == [("a",)]

    asyncio.run(run())


@budget(60)
@given(st.text(max_size=80) | st.lists(st.sampled_from(_EXTRA), max_size=30).map(" ".join))
@example("(" * 5000)
@example("SELECT " + "(" * 3000 + "1" + ")" * 3000)
@example("SELECT " + "-" * 1001 + "1")
@example("SELECT " + "NOT " * 5000 + "true")
@example("SELECT 1" + " + 1" * 5000)
@example("SELECT " + "CASE WHEN true THEN " * 500 + "1" + " END" * 500)
@example("SELECT '" + "x" * 100_000)
@example("SELECT " + "a." * 3000 + "a")
@example("SELECT 'a'1")
def test_random_or_deeply_nested_sql_succeeds_or_raises_a_regular_sql_error(text: str) -> None:
    async def run() -> None:
        database = Database()
        session = await database.session()
        await run_and_check(database, session, text)
        await run_and_check(database, session, "ROLLBACK")
        assert (await session.execute("SELECT 1 + 1")).rows == [(2,)]

    asyncio.run(run())
