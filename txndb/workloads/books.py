"""Tests changes to functions, triggers, types and views while clients write: no commit may use an outdated definition.

The `ddl` workload runs this alongside its own tables, in the schema `books`. One trigger keeps the sum of `books.entry`
in `books.total`. Another stamps each entry with the result of the function `books.stamp()`. A transaction that replaces
this function also restamps all entries, so every stamp must always match the current function. Writers call the
function only through the trigger, and read no row that would reveal the change. Meanwhile the columns' user-defined
types are altered, and other objects are created and dropped.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import SqlClient

_KEYS: Final = 6
_STAMP: Final = "CREATE OR REPLACE FUNCTION books.stamp() RETURNS int RETURN {n}"
_TOTALLED: Final = (
    "CREATE CONSTRAINT TRIGGER totalled AFTER INSERT OR UPDATE OR DELETE ON books.entry INITIALLY {when} "
    "FOR EACH ROW EXECUTE FUNCTION books.totalled()"
)
_SET_UP: Final = (
    "CREATE SCHEMA books",
    "CREATE TYPE books.state AS ENUM ('open')",
    "CREATE TYPE books.copy AS (n int)",
    "CREATE DOMAIN books.amount AS int CONSTRAINT allowed CHECK (VALUE >= 0)",
    "CREATE SEQUENCE books.numbers",
    "CREATE TABLE books.entry (k int PRIMARY KEY, n books.amount, stamp int, state books.state, copy books.copy, "
    "span int4range, number bigint DEFAULT nextval('books.numbers'))",
    "CREATE TABLE books.total AS SELECT 0 AS n, -1 AS banned",
    "CREATE VIEW books.shown AS SELECT k, n FROM books.entry",
    _STAMP,
    "CREATE FUNCTION books.stamped() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.stamp := books.stamp(); "
    "NEW.state := enum_last(NEW.state); NEW.copy.n := NEW.n; NEW.span := int4range(-1, NEW.n); RETURN NEW; END $$",
    "CREATE TRIGGER stamped BEFORE INSERT OR UPDATE ON books.entry FOR EACH ROW EXECUTE FUNCTION books.stamped()",
    # If this handler caught a serialization failure, the total would miss an entry.
    "CREATE FUNCTION books.totalled() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
    "UPDATE books.total SET n = n + coalesce(NEW.n, 0) - coalesce(OLD.n, 0); RETURN NULL; "
    "EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN RETURN NULL; END $$",
    _TOTALLED,
    "CREATE PROCEDURE books.put(key int, amount int) LANGUAGE plpgsql AS $$ BEGIN "
    "INSERT INTO books.entry VALUES (key, amount); "
    "EXCEPTION WHEN unique_violation THEN UPDATE books.entry SET n = amount WHERE k = key; END $$",
)
_RESTAMP: Final = "UPDATE books.entry SET n = n"
_CHANGES: Final = (
    "CALL books.put({k}, {k} + {n} % 3)",
    "INSERT INTO books.shown VALUES ({k}, {n} % 6) ON CONFLICT (k) DO UPDATE SET n = excluded.n",
    "MERGE INTO books.entry USING (SELECT {k} AS key) s ON k = key "
    "WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (key, {n} % 6)",
)
_NEWER_MERGE: Final = (
    "WITH m AS (MERGE INTO books.shown USING (SELECT {k} AS key) s ON k = key WHEN MATCHED THEN UPDATE SET n = {n} % 6 "
    "WHEN NOT MATCHED BY SOURCE AND k = {k} + 1 THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (key, 1) "
    "RETURNING merge_action(), old.n AS was, new.n) TABLE m"
)
_DEFINITIONS: Final = (
    (_STAMP, _RESTAMP),
    (_STAMP, _RESTAMP),
    ("DROP TRIGGER totalled ON books.entry", _TOTALLED),
    ("ALTER TYPE books.state ADD VALUE IF NOT EXISTS 's{n}'", _RESTAMP),
    ("ALTER TYPE books.copy DROP ATTRIBUTE IF EXISTS more, ADD ATTRIBUTE more text",),
    (
        "ALTER DOMAIN books.amount DROP CONSTRAINT allowed",
        "ALTER DOMAIN books.amount ADD CONSTRAINT allowed CHECK (VALUE <> {k})",
        "UPDATE books.total SET banned = {k}",
    ),
    ("CREATE OR REPLACE VIEW books.shown AS SELECT k, n FROM books.entry WHERE k > -{n} WITH CHECK OPTION",),
    ("ALTER SEQUENCE books.numbers CACHE {n}",),
    (
        "DROP SCHEMA IF EXISTS reports CASCADE",
        "CREATE SCHEMA reports",
        "CREATE MATERIALIZED VIEW reports.kept AS TABLE books.shown",
        "REFRESH MATERIALIZED VIEW reports.kept",
    ),
    (
        "CREATE TEMPORARY TABLE aside ON COMMIT DROP AS TABLE books.shown",
        "DELETE FROM books.shown",
        "INSERT INTO books.shown TABLE aside",
    ),
)
_DEFINING: Final = 0.35
_EXPECTED: Final = (SqlState.UNIQUE_VIOLATION, SqlState.CHECK_VIOLATION)
"""Expected errors: two MERGEs of one key at READ COMMITTED, and an amount that violates the domain's check."""
_WRONG: Final = (
    "SELECT e::text FROM books.entry e, books.total t WHERE (stamp, state, (copy).n, upper(span), e.n <> banned) "
    "IS DISTINCT FROM (books.stamp(), enum_last(state), e.n, e.n, true) "
    "UNION ALL SELECT 'total ' || n FROM books.total WHERE n <> (SELECT coalesce(sum(n), 0) FROM books.shown) "
    "UNION ALL SELECT 'number ' || number FROM books.entry GROUP BY number HAVING count(*) > 1"
)


class Books:
    """The operations and checks on the schema `books`. They draw from their own random number generator."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self._merge_rng = Random(rng.getstate()[1][1])  # Drawing a seed would change the other operations.
        self.problems: list[str] = []

    def _drawn(self, statements: Sequence[str]) -> list[str]:
        rng = self.rng
        k = rng.randrange(_KEYS)
        n = rng.randrange(1, 10_000)
        when = rng.choice(("DEFERRED", "IMMEDIATE"))
        return [sql.format(k=k, n=n, when=when) for sql in statements]

    async def set_up(self, client: SqlClient) -> None:
        for sql in self._drawn(_SET_UP):
            await client.single(sql, writes=True)

    async def change(self, client: SqlClient) -> None:
        """Run a random transaction that either writes an entry or alters a function, trigger, type or other object."""
        rng = self.rng
        defines = rng.random() < _DEFINING
        statements = self._drawn(rng.choice(_DEFINITIONS) if defines else [rng.choice(_CHANGES)])
        if statements[0].startswith("MERGE") and self._merge_rng.random() < 0.3:
            statements = [
                _NEWER_MERGE.format(k=self._merge_rng.randrange(_KEYS), n=self._merge_rng.randrange(100))
            ]
        begin = "BEGIN" if defines else rng.choice(("", "BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"))

        async def perform() -> None:
            try:
                await (
                    _together(client, statements, begin)
                    if begin
                    else client.single(statements[0], writes=True)
                )
            except TxndbError as error:
                if error.code not in _EXPECTED:
                    raise
                await client.leave()

        await client.operation("book", None, statements[0], perform)

    async def compare(self, client: SqlClient) -> None:
        """Check in one snapshot that the stored rows agree with the current functions, types and constraints.

        Mismatches, including a wrong total or a repeated sequence number, are added to `problems`.
        """

        async def perform() -> None:
            found = await client.transaction(lambda: client.statement(_WRONG), "BEGIN READ ONLY")
            self.problems += [f"schema books is inconsistent: {what}" for (what,) in found.rows]

        await client.operation("books", None, None, perform)


async def _together(client: SqlClient, statements: Sequence[str], begin: str) -> None:
    async def run() -> None:
        for sql in statements:
            await client.statement(sql)

    await client.transaction(run, begin)
