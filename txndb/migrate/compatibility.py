"""Gives a target on txndb the stored values and isolation levels that the source's application expects."""

from __future__ import annotations

from typing import Final

import click

from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.errors import MigrationError

_CURRENT: Final = "SELECT current_setting('txndb.compatibility')"
_BENEFIT: Final = (
    "With txndb.compatibility = postgres18, the target has PostgreSQL's isolation levels: READ COMMITTED by default, "
    "and REPEATABLE READ as snapshot isolation."
)
_VERSIONS: Final = """SELECT
    coalesce(current_setting('txndb.results_version', true), current_setting('txndb.function_version', true)),
    current_setting('txndb.stemmer_version', true), current_setting('txndb.unaccent_version', true)"""
"""An upgraded database has FUNCTION_VERSION 15 but the results of 18, whereas naming 15 asks for the results of 15."""
_OPTIONS: Final = ("FUNCTION_VERSION", "STEMMER_VERSION", "UNACCENT_VERSION")
REVISED_FUNCTIONS_SINCE: Final = 16
REVISED_STEMS_SINCE: Final = 18


def version_changes(source: Database, target: Database) -> list[str]:
    """Return the statement, if one is needed, by which the target computes stored values as the source does."""
    if not target.is_txndb:
        return []
    if source.is_txndb:
        function_version, stemmer_version, unaccent_version = source.rows(_VERSIONS)[0]
        wanted = (
            function_version or "15",
            stemmer_version or "15",
            unaccent_version or stemmer_version or "15",
        )
    else:
        function_version = "18" if source.major_version >= REVISED_FUNCTIONS_SINCE else "15"
        stemmer_version = "18" if source.major_version >= REVISED_STEMS_SINCE else "15"
        wanted = (function_version, stemmer_version, stemmer_version)
    known = [
        one for one in zip(_OPTIONS, target.rows(_VERSIONS)[0], wanted, strict=True) if one[1] is not None
    ]
    if all(present == version for _, present, version in known):
        return []
    name = quote_identifier(target.value("SELECT current_database()"))
    return [f"ALTER DATABASE {name} " + " ".join(f"{option} {version}" for option, _, version in known)]


def check_may_set_compatibility(target: Database) -> None:
    """Raise `MigrationError` unless the target has the setting."""
    if not target.is_txndb:
        raise MigrationError("--compatibility needs a target on txndb")


def set_compatibility(target: Database, value: str) -> None:
    name = quote_identifier(target.value("SELECT current_database()"))
    target.run(f"ALTER DATABASE {name} SET txndb.compatibility = {value}")
    click.echo(f"New connections to the target have txndb.compatibility = {value}.")


def offer_compatibility(source: Database, target: Database, *, may_ask: bool) -> None:
    """Ask whether to set postgres18 if the source is PostgreSQL. Without `may_ask`, only say how to set it."""
    if source.is_txndb or not target.is_txndb or target.value(_CURRENT) == "postgres18":
        return
    click.echo(_BENEFIT)
    if not may_ask:
        click.echo("To set it, repeat this command with --compatibility postgres18.")
    elif click.confirm("Set it for the target database?", default=True):
        set_compatibility(target, "postgres18")
