"""Finds out what a migration would do and what it would leave behind, without changing either database."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from textwrap import shorten
from typing import Final, NamedTuple

import click

from txndb.shell.migrate.database import Database
from txndb.shell.migrate.display import counted, print_list
from txndb.shell.migrate.errors import MigrationError
from txndb.shell.migrate.schema import Refusal, dump_schema, trying_schema

POSTGRES_VERSION_MIN: Final = 14
SLOTS_NEEDED: Final = 2
"""One slot carries the changes. The other copies a table or, at the cutover, watches for late writes."""
STATEMENT_WIDTH: Final = 100
_MISSING_ROLE: Final = re.compile(r'role "(.*)" does not exist')
_THIS_DATABASE: Final = "(SELECT oid FROM pg_database WHERE datname = current_database())"
_REPLICA_TRIGGERS: Final = """SELECT tgname || ' on ' || tgrelid::regclass::text FROM pg_trigger
    WHERE tgenabled IN ('A', 'R') ORDER BY 1"""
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
    tables: list[str]
    """The tables whose rows are replicated."""
    left_out: list[str]
    """The source's other tables."""
    losses: list[str]


def make_report(source: Database, target: Database) -> Report:
    """Raise `MigrationError` if the migration cannot start at all."""
    check_may_replicate(source, target)
    if existing := target.tables():
        raise MigrationError(
            f"the target is not empty: it has the table {min(existing)}", "Create a new database for it."
        )
    statements = dump_schema(source)
    with trying_schema(target, statements) as refusals:
        created = target.logged_tables()
    _check_roles(refusals)
    tables = [name for name in source.logged_tables() if name in created]
    left_out = sorted(source.tables().keys() - set(tables))
    refused = {refusal.statement for refusal in refusals}
    losses = [*_refused_objects(refusals), *_lost_rows(source, left_out), *_outside_the_dump(source, target)]
    return Report([sql for sql in statements if sql not in refused], tables, left_out, losses)


def print_report(report: Report, source: Database) -> None:
    click.echo(f"The schema and the rows of {counted(len(report.tables), 'table')} will be copied.")
    print_list("This will not carry over:", report.losses)
    print_list(
        "These triggers also fire for replicated rows, which can make the target differ:",
        source.column(_REPLICA_TRIGGERS),
    )
    print_identity_changes(source, report.tables)
    click.echo("The source will get a publication and a replication slot. Schema changes are not replicated.")


def print_identity_changes(publisher: Database, tables: Sequence[str]) -> None:
    print_list(
        "These tables have no replica identity, so publishing them would make their UPDATEs and DELETEs fail.\n"
        f"They will have REPLICA IDENTITY FULL on the {publisher.side} while they are published:",
        sorted(publisher.tables_without_identity().keys() & set(tables)),
    )


def check_may_replicate(publisher: Database, subscriber: Database) -> None:
    if obstacles := [f"  - {obstacle}" for obstacle in _obstacles(publisher, subscriber)]:
        raise MigrationError(
            f"cannot replicate from the {publisher.side} to the {subscriber.side}:", *obstacles
        )


def _obstacles(publisher: Database, subscriber: Database) -> Iterator[str]:
    for database in (publisher, subscriber):
        if database.major_version < POSTGRES_VERSION_MIN:
            yield f"The {database.side} must run PostgreSQL {POSTGRES_VERSION_MIN} or later."
        if database.value("SELECT pg_is_in_recovery()"):
            yield f"The {database.side} is a standby. Use its primary."
    side = publisher.side
    if publisher.value("SHOW wal_level") != "logical":
        yield f"The {side} needs wal_level = logical, which takes a restart."
    used_slots = publisher.value("SELECT count(*) FROM pg_replication_slots")
    if int(publisher.value("SHOW max_replication_slots")) - used_slots < SLOTS_NEEDED:
        yield f"The {side} needs {SLOTS_NEEDED} free replication slots. Raise max_replication_slots."
    if not publisher.value("SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = current_user"):
        yield f"The {side}'s user needs the attribute REPLICATION."
    if not publisher.value("SELECT has_database_privilege(current_database(), 'CREATE')"):
        yield f"The {side}'s user needs the privilege CREATE on the database."
    if foreign := [name for name, table in publisher.logged_tables().items() if not table.is_owned]:
        yield f"The {side}'s user must own all tables, but does not own {foreign[0]}."
    if not subscriber.value("SELECT rolsuper FROM pg_roles WHERE rolname = current_user"):
        yield f"The {subscriber.side}'s user must be a superuser, to create a subscription."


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
