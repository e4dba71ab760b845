"""Finds the functions and procedures that the target would create, but could not run.

A dump creates routines without looking at their bodies, because the tables that they use come later.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import cache, partial
from itertools import pairwise
from typing import Final

from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.display import tracked
from txndb.text.statements import pieces

UNLISTED_ARGUMENTS_MAX: Final = 4
_UNKNOWN_FUNCTION: Final = re.compile("does not exist|is not supported")
_CREATE: Final = ("CREATE FUNCTION ", "CREATE PROCEDURE ")
_SCHEMAS: Final = """SELECT nspname FROM pg_namespace
    WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'txndb_internal')
    ORDER BY nspname <> 'public', nspname"""
_BODIES: Final = """SELECT p.oid::regproc::text, prosrc FROM pg_proc p
    JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    WHERE lanname IN ('sql', 'plpgsql') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND p.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')
    ORDER BY 1"""
_FUNCTION_NAMES: Final = "SELECT DISTINCT proname FROM pg_proc"
_OTHER_NAMES: Final = """SELECT word FROM pg_get_keywords()
    UNION SELECT typname::text FROM pg_type UNION SELECT relname::text FROM pg_class"""
"""These can also stand before a parenthesis."""


def failing_routines(source: Database, target: Database, statements: Sequence[str]) -> list[str]:
    """Describe the routines and their errors. The target's open transaction has run the statements."""
    creations = [statement for statement in statements if statement.startswith(_CREATE)]
    if not creations:
        return []
    return [*_invalid_bodies(target, creations), *_calls_of_missing_functions(source, target)]


def _invalid_bodies(target: Database, creations: Sequence[str]) -> Iterator[str]:
    """Create each routine again, with its body checked. The callers' search path is unknown, so it has all schemas."""
    search_path = ", ".join(map(quote_identifier, ["pg_catalog", *target.column(_SCHEMAS)]))
    target.run("SAVEPOINT bodies")
    target.run(f"SET LOCAL search_path = {search_path}", "SET LOCAL check_function_bodies = on")
    for statement in tracked(creations, "Checking routines"):
        definition = statement.removeprefix("CREATE ")
        if message := target.refusal_of(f"CREATE OR REPLACE {definition}"):
            name = definition.partition(" ")[2].partition("(")[0]
            yield f"{name}: {message}"
    target.run("ROLLBACK TO bodies")


def _calls_of_missing_functions(source: Database, target: Database) -> Iterator[str]:
    """PL/pgSQL resolves a call only when it gets there, so look for the names that only the source has."""
    missing = set(source.column(_FUNCTION_NAMES)).difference(
        target.column(_FUNCTION_NAMES), target.column(_OTHER_NAMES)
    )
    is_callable = cache(partial(_is_callable, target))
    for routine, body in source.rows(_BODIES):
        called = {
            word.text.lower()
            for word, following in pairwise(pieces(body))
            if following.text == "(" and not body[word.end : following.start].strip()
        }
        for name in sorted(called & missing):
            if not is_callable(name):
                yield f"{routine}: the target has no function {name}"


def _is_callable(target: Database, name: str) -> bool:
    """Whether txndb has a function that it does not list in pg_proc, such as nextval."""
    if not target.is_txndb:
        return False
    for count in range(UNLISTED_ARGUMENTS_MAX + 1):
        message = target.refusal_of(
            f"SELECT {quote_identifier(name)}({', '.join(['NULL'] * count)}) WHERE false"
        )
        if not _UNKNOWN_FUNCTION.search(message):
            return True
    return False
