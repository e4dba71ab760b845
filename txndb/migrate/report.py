"""Finds out what a migration would do and what it would leave behind, without changing either database."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from textwrap import shorten
from typing import Final, NamedTuple

import click

from txndb.migrate.compatibility import version_changes
from txndb.migrate.computed import differently_computed, search_columns
from txndb.migrate.cron_jobs import print_cron_report
from txndb.migrate.database import Database
from txndb.migrate.display import counted, print_list
from txndb.migrate.errors import MigrationError
from txndb.migrate.identities import identity_obstacles, print_identity_changes
from txndb.migrate.migration import Migration
from txndb.migrate.obstacles import check_may_publish, check_servers, refuse
from txndb.migrate.older_targets import adapted
from txndb.migrate.rights import lost_rights
from txndb.migrate.routines import failing_routines
from txndb.migrate.schema import Refusal, dump_schema, trying_schema
from txndb.migrate.structure import schema_differences
from txndb.migrate.subscriber import print_stopping_truncations, stopping_changes, stopping_truncations
from txndb.migrate.values import unstorable_values

STATEMENT_WIDTH: Final = 100
_MISSING_ROLE: Final = re.compile(r'role "(?!pg_)(.*)" does not exist')
"""The names that begin with pg_ are reserved, so the user could not create such a role."""
_THIS_DATABASE: Final = "(SELECT oid FROM pg_database WHERE datname = current_database())"
_REPLICA_TRIGGERS: Final = """SELECT tgname || ' on ' || tgrelid::regclass::text FROM pg_trigger
    WHERE tgenabled IN ('A', 'R')
        AND tgrelid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
    ORDER BY 1"""
_NOT_DUMPED: Final = {
    "{} large objects": "SELECT count(*) FROM pg_largeobject_metadata HAVING count(*) > 0",
    "the publication {}": "SELECT pubname FROM pg_publication",
    "the subscription {}": f"SELECT subname FROM pg_subscription WHERE subdbid = {_THIS_DATABASE}",
    "the replication slot {}": "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()",
    "the placement in the tablespace {}": """SELECT spcname FROM pg_tablespace
        WHERE oid IN (SELECT reltablespace FROM pg_class WHERE NOT relisshared)""",
}
_DATABASE_PROPERTIES: Final = {
    "the database's setting of {}": f"""SELECT split_part(setting, '=', 1), setting
        FROM pg_db_role_setting, unnest(setconfig) setting WHERE setdatabase = {_THIS_DATABASE}""",
    "the database's owner, {}": f"SELECT pg_get_userbyid(datdba) FROM pg_database WHERE oid = {_THIS_DATABASE}",
    "the database's privileges, {}": f"""SELECT datacl::text FROM pg_database
        WHERE oid = {_THIS_DATABASE} AND datacl IS NOT NULL""",
}
"""Queries whose rows must be the same on both sides. Only the first column is shown, as a setting may be secret."""


class Report(NamedTuple):
    statements: list[str]
    """The part of the schema that the target accepts."""
    left_out: list[str]
    """The source's tables whose rows are not replicated."""


def check(migration: Migration) -> Report:
    """Print the report. Raise `MigrationError` if the migration cannot start, or would certainly fail."""
    source = migration.source
    target = migration.target
    check_servers(source, target)
    if existing := target.tables():
        raise MigrationError(
            f"the target is not empty: it has the table {min(existing)}", "Create a new database for it."
        )
    copied_lexemes = search_columns(source, list(source.logged_tables()))
    new_versions = version_changes(source, target)
    statements = [*new_versions, *adapted(dump_schema(source), target)]
    with trying_schema(target, statements) as refusals:
        _check_roles(refusals)
        target.run("SET LOCAL search_path = pg_catalog")
        created = target.logged_tables()
        tables = [name for name in source.logged_tables() if name in created]
        refused = {refusal.statement for refusal in refusals}
        accepted = [sql for sql in statements if sql not in refused]
        unstorable = unstorable_values(source, target, tables)
        recomputed = differently_computed(source, target, tables)
        warnings = _warnings(source, target, tables, accepted)
        truncations = stopping_truncations(target)
    left_out = sorted(source.tables().keys() - set(tables))
    losses = [
        *_refused_objects(refusals),
        *_lost_rows(source, left_out),
        *recomputed,
        *_outside_the_dump(source, target),
        *lost_rights(source, target),
    ]
    if new_versions and new_versions[0] in accepted:
        click.echo(f"To compute stored values as the source does, the target will get: {new_versions[0]}")
        print_list("The lexemes in these columns rely on that:", copied_lexemes)
    click.echo(f"The schema and the rows of {counted(len(tables), 'table')} will be copied.")
    print_list("This will not carry over:", losses)
    for heading, lines in warnings.items():
        print_list(heading, lines)
    print_cron_report(source, target)
    print_stopping_truncations(truncations)
    print_identity_changes(source, tables)
    check_may_publish(source, target, tables)
    refuse(source, target, unstorable)
    migration.try_connection()
    click.echo("The source will get a publication and a replication slot. Schema changes are not replicated.")
    return Report(accepted, left_out)


def _warnings(
    source: Database, target: Database, tables: Sequence[str], statements: Sequence[str]
) -> dict[str, list[str]]:
    """Return lists of what may fail later, by their headings. The target's open transaction has the schema."""
    with source.transaction(commits=False):
        against_way_back = stopping_changes(source, target, tables)
    return {
        "These routines will fail on the target when they are called:": failing_routines(
            source, target, statements
        ),
        "These triggers also fire for replicated rows, which can make the target differ:": source.column(
            _REPLICA_TRIGGERS
        ),
        "The cutover will find these differences, and will need --accept-difference:": [
            difference.text for difference in schema_differences(source, target)
        ],
        "The replication can stop for these reasons:": stopping_changes(target, source, tables),
        "A cutover with --way-back will be refused for these reasons:": [
            *against_way_back,
            *identity_obstacles(target, source, tables),
        ],
    }


def _check_roles(refusals: Sequence[Refusal]) -> None:
    """Refuse to go on without the owners, whose views and functions would get a superuser's privileges."""
    roles = {match[1] for refusal in refusals if (match := _MISSING_ROLE.fullmatch(refusal.message))}
    if roles:
        raise MigrationError(
            f"the target lacks these roles: {', '.join(sorted(roles))}",
            "Create them, or copy all roles with pg_dumpall --roles-only.",
        )


def _refused_objects(refusals: Sequence[Refusal]) -> Iterator[str]:
    for statement, message in refusals:
        if not statement.startswith("SET "):  # A newer pg_dump sets parameters that older servers lack.
            yield f"{shorten(statement, STATEMENT_WIDTH, placeholder=' ...')}\n    {message}"


def _lost_rows(source: Database, left_out: Sequence[str]) -> Iterator[str]:
    logged = source.logged_tables()
    for name in left_out:
        reason = "cannot be created" if name in logged else "is unlogged"
        yield f"the rows of {name}, which {reason}"


def _outside_the_dump(source: Database, target: Database) -> Iterator[str]:
    for text, query in _NOT_DUMPED.items():
        yield from map(text.format, source.column(query))
    for text, query in _DATABASE_PROPERTIES.items():
        present = target.rows(query)
        yield from (text.format(row[0]) for row in source.rows(query) if row not in present)
    if (old := _locale(source)) != (new := _locale(target)):
        yield f"the sort order of text, which is {old} on the source and {new} on the target"


def _locale(database: Database) -> str:
    """Return the default collation's name. The columns that hold it differ between versions."""
    row = database.value(f"SELECT to_jsonb(d) FROM pg_database d WHERE oid = {_THIS_DATABASE}")
    name: str = row.get("datlocale") or row.get("daticulocale") or row["datcollate"]
    return "C" if name.partition(".")[0] in ("C", "POSIX") else name
