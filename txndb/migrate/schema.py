"""Dumps the source's schema with pg_dump, and loads it into the target."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from txndb.migrate.address import connection_string
from txndb.migrate.database import Database
from txndb.migrate.display import tracked
from txndb.migrate.errors import MigrationError
from txndb.sql.types.text.strings import quote_ident
from txndb.text.statements import cut, pieces

_OPTIONS: Final = (
    "--schema-only",
    "--no-publications",
    "--no-subscriptions",
    "--no-tablespaces",
    "--no-password",
    "--encoding=UTF8",
)
_PSQL_COMMAND: Final = re.compile(r"^\\(un)?restrict \w+\r?$", re.MULTILINE)
_SET_SEARCH_PATH: Final = "SET search_path = "
_EMPTY_SEARCH_PATH: Final = "SELECT pg_catalog.set_config('search_path', '', false)"
_EXTENSION_SCHEMAS: Final = (
    "SELECT DISTINCT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace"
)


class Refusal(NamedTuple):
    """A statement of the dump that the target does not accept."""

    statement: str
    message: str


def dump_schema(source: Database) -> list[str]:
    """Return the statements that create the source's schema."""
    environment = os.environ | {"PGOPTIONS": "-c standard_conforming_strings=on"}
    if source.address.password:
        environment["PGPASSWORD"] = source.address.password
    command = [
        _find_pg_dump(source),
        *_OPTIONS,
        f"--dbname={connection_string(source.address, with_secrets=False)}",
    ]
    dump = subprocess.run(command, env=environment, capture_output=True, check=False)
    if dump.returncode:
        raise MigrationError(
            "pg_dump could not dump the source's schema", dump.stderr.decode(errors="replace").strip()
        )
    statements = list(split_dump(dump.stdout.decode()))
    if source.is_txndb:
        # txndb prints operators without their schema, so those of extensions must be on the search path.
        schemas = ", ".join(map(quote_ident, ["pg_catalog", *source.column(_EXTENSION_SCHEMAS)]))
        statements = [_SET_SEARCH_PATH + schemas if sql == _EMPTY_SEARCH_PATH else sql for sql in statements]
    return statements


def _find_pg_dump(source: Database) -> str:
    advice = f"Install PostgreSQL's client programs of version {source.major_version} or later on the PATH."
    if source.is_txndb:
        advice += (
            f" txndb has the system catalog of PostgreSQL {source.major_version}, whatever the target runs."
        )
    program = shutil.which("pg_dump")
    if program is None:
        raise MigrationError("pg_dump is needed to copy the schema, but was not found", advice)
    version = re.search(
        rb"\d+", subprocess.run([program, "--version"], capture_output=True, check=False).stdout
    )
    if version is None:
        raise MigrationError(f"{program} does not report its version", advice)
    if int(version[0]) < source.major_version:
        raise MigrationError(
            f"{program} has version {int(version[0])}, which is too old for the source", advice
        )
    return program


def split_dump(script: str) -> Iterator[str]:
    """Split a plain dump into statements. The actions of a rule are separated by semicolons inside parentheses."""
    parts: list[str] = []
    depth = 0
    for part in cut(_PSQL_COMMAND.sub("", script))[0]:
        parts.append(part)
        depth += sum((piece.text == "(") - (piece.text == ")") for piece in pieces(part))
        if not depth:
            yield "; ".join(parts)
            parts = []


def _unvalidated_check_name(statement: str) -> str | None:
    """Return the constraint's name if this statement of pg_dump adds a NOT VALID check."""
    if not statement.startswith(("ALTER TABLE ", "ALTER DOMAIN ")) or not statement.endswith(" NOT VALID"):
        return None
    _, _, constraint = statement.partition(" ADD CONSTRAINT ")
    name, keyword, _ = constraint.partition(" CHECK ")
    return name if keyword else None


def split_off_unvalidated(statements: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the statements to run before the copy, and those for NOT VALID checks, which old rows may violate."""
    early: list[str] = []
    late: list[str] = []
    late_comments: tuple[str, ...] = ()
    for statement in statements:
        if name := _unvalidated_check_name(statement):
            late_comments += (f"COMMENT ON CONSTRAINT {name} ON ",)
        (late if name or statement.startswith(late_comments) else early).append(statement)
    settings = [statement for statement in early if statement.startswith(_SET_SEARCH_PATH)]
    return early, settings + late if late else []


@contextmanager
def trying_schema(target: Database, statements: Sequence[str]) -> Iterator[list[Refusal]]:
    """Load a schema in a transaction that is rolled back after the block, and yield the statements that failed."""
    with target.transaction(commits=False):
        yield [
            Refusal(statement, message)
            for statement in tracked(statements, "Trying the schema")
            if (message := target.refusal_of(statement))
        ]


def load_schema(target: Database, statements: Sequence[str]) -> None:
    """Run the statements in one transaction, and then undo the dump's changes of the session's settings."""
    with target.transaction():
        for statement in tracked(statements, "Copying the schema"):
            target.run(statement)
    target.run("RESET ALL")
