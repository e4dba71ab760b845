"""The command `backup`: BACKUP, RESTORE and SHOW BACKUPS with a progress bar."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import wraps
from typing import Any, BinaryIO, Final

import click
from rich.console import Console
from rich.filesize import decimal
from rich.progress import Progress

from txndb.client import Connection, Error
from txndb.server.cli import fail
from txndb.shell.main import open_target
from txndb.sql.types.text.strings import quote_ident, quote_literal
from txndb.text.files import decode

_POLL_S: Final = 0.5
_SECRET_BYTES_MAX: Final = 4096
_PROGRESS: Final = """SELECT phase, backup_streamed, backup_total, tablespaces_streamed, tablespaces_total
    FROM pg_stat_progress_basebackup WHERE pid = %s"""
_FLAGS: Final = {
    "WITH new_db_name = '…'": "with --database NAME --into NEW_NAME",
    "WITH new_table_name = '…' or into_db = '…'": "with --table NAME --into DATABASE",
    "WITH into_db = '…'": "use --table NAME --into DATABASE",
    "WITH skip_missing_foreign_keys": "use --skip-missing-foreign-keys",
    "WITH skip_unmatched_localities": "with --skip-unmatched-localities",
    "WITH allow_other_cluster.": "with --allow-other-cluster.",
    "WITH encryption_key = '…', encryption_passphrase = '…' or unencrypted": (
        "with --key-file, --passphrase-file or --unencrypted"
    ),
}

_location = click.argument(
    "location", callback=lambda _c, _p, given: given if "://" in given else os.path.abspath(given)
)
_url = click.option("--url", help="The cluster's URL, as for `txndb sql`.")
_databases = click.option(
    "--database", "databases", multiple=True, help="Include only this database. The option may be repeated."
)
_tables = click.option(
    "--table", "tables", multiple=True, help="Include only this [schema.]table. The option may be repeated."
)
_detached = click.option("--detached", is_flag=True, help="Print the job's id, and do not wait for it.")


def _encryption(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command with the options --passphrase-file and --key-file.

    The command receives them as `secret`, a list of SQL options such as `encryption_passphrase = '...'` for the
    statement's WITH clause.
    """

    @click.option(
        "--passphrase-file", type=click.File("rb"), help="A file with the passphrase, or - for stdin."
    )
    @click.option("--key-file", type=click.File("rb"), help="A file with the key, as 64 hexadecimal digits.")
    @wraps(command)
    def run(passphrase_file: BinaryIO | None, key_file: BinaryIO | None, **others: Any) -> None:
        if passphrase_file and key_file:
            raise click.UsageError("Give --passphrase-file or --key-file, not both.")
        files = {"encryption_passphrase": passphrase_file, "encryption_key": key_file}
        command(secret=[f"{name} = {_read_secret(file)}" for name, file in files.items() if file], **others)

    return run


def _read_secret(file: BinaryIO) -> str:
    """Read a passphrase or key from a one-line file, and return it as an SQL string literal."""
    data = file.read(_SECRET_BYTES_MAX + 1)
    text = decode(data, "replace").rstrip("\r\n")
    if not text or len(data) > _SECRET_BYTES_MAX or not set(text).isdisjoint("\0\n\ufffd"):
        raise click.UsageError(
            f"The passphrase or key must be one line of text, of 1 to {_SECRET_BYTES_MAX} bytes."
        )
    return quote_literal(text)


def _with(options: list[str]) -> str:
    return f" WITH {', '.join(options)}" if options else ""


def _as_of(time: str | None) -> str:
    return f" AS OF SYSTEM TIME {quote_literal(time)}" if time else ""


def _target(databases: tuple[str, ...], tables: tuple[str, ...]) -> str:
    if databases and tables:
        raise click.UsageError("Give --database or --table, not both.")
    if tables:
        return "TABLE " + ", ".join(".".join(map(quote_ident, name.split("."))) for name in tables)
    return "DATABASE " + ", ".join(map(quote_ident, databases)) if databases else ""


def _show_progress(busy: Connection, pid: int, work: Future[Any]) -> None:
    """Show a progress bar until `work`, a statement that runs on the connection `busy`, is done.

    Progress is polled through a second connection. If that fails, the bar disappears but the statement continues.
    """
    console = Console(stderr=True)
    if not console.is_terminal:
        return
    with suppress(Error), Progress(console=console, transient=True) as bar, closing(busy.clone()) as conn:
        task = bar.add_task("starting", total=None)
        while wait([work], _POLL_S).not_done:
            for phase, size, size_total, parts, parts_total in conn.execute(_PROGRESS, (pid,)).fetchall():
                done, total = (size, size_total) if size_total else (parts, parts_total or None)
                bar.update(task, description=f"{phase} {decimal(size)}", completed=done, total=total)


def _describe(_name: str, kind: str, target: str, since: Any, until: Any, size: int, *cluster: str) -> str:
    covered = f"at {until}" if kind == "full" else f"from {since} to {until}"
    return f"{kind} backup of {target} {covered}, {decimal(size)}" + "".join(
        f", cluster {one}" for one in cluster
    )


def _with_flags(advice: str) -> str:
    """Replace the options of the SQL statement in the server's advice by those of the command."""
    for options, flags in _FLAGS.items():
        advice = advice.replace(options, flags)
    return advice


def _show_notices(conn: Connection) -> list[str]:
    notices = list(conn.notices)
    for notice in notices:
        click.echo(_with_flags(notice), err=True)
    return notices


def _run(url: str | None, sql: str, *, may_create: bool = False) -> list[str]:
    """Run a statement, print its rows and notices, and return the notices."""
    try:
        with closing(open_target(url, may_create=may_create)) as conn, ThreadPoolExecutor(1) as pool:
            ((pid,),) = conn.execute("SELECT pg_backend_pid()").fetchall()
            work = pool.submit(lambda: conn.execute(sql).fetchall())
            try:
                _show_progress(conn, pid, work)
                work.result()
            except KeyboardInterrupt:
                conn.cancel()
            except Error:
                _show_notices(conn)
                raise
            for row in work.result():
                click.echo(_describe(*row) if len(row) > 1 else f"job {row[0]}")
            return _show_notices(conn)
    except Error as error:
        fail(f"{error.message}. {_with_flags(error.hint)}".strip(), 1)


def _run_alone(url: str | None, sql: str) -> list[str]:
    """Run a statement on the cluster at `url`. If no URL is given, run it on an empty embedded node."""
    return _run(url or ":memory:", sql, may_create=url in (None, "", ":memory:"))


@click.group("backup")
def command() -> None:
    """Take, list, verify and restore backups.

    LOCATION is a directory on the node's machine, s3://bucket/prefix, gs://bucket/prefix or azure://container/prefix.
    """


@command.command()
@_location
@_url
@_databases
@_tables
@click.option(
    "--incremental", is_flag=True, help="Back up only the changes since the latest backup at LOCATION."
)
@click.option(
    "--at", metavar="TIME", help="Back up the state at this time, which the history must still have."
)
@click.option("--no-hold", is_flag=True, help="Do not keep old row versions for a later incremental backup.")
@click.option(
    "--allow-other-cluster", is_flag=True, help="Allow a LOCATION that holds backups of another cluster."
)
@click.option(
    "--unencrypted", is_flag=True, help="Allow a backup without a key of encrypted data directories."
)
@_detached
@_encryption
def create(
    location: str,
    url: str | None,
    databases: tuple[str, ...],
    tables: tuple[str, ...],
    incremental: bool,
    at: str | None,
    no_hold: bool,
    allow_other_cluster: bool,
    unencrypted: bool,
    detached: bool,
    secret: list[str],
) -> None:
    """Back up the cluster while it serves."""
    into = "LATEST IN " * incremental + quote_literal(location)
    options = ["no_hold"] * no_hold + ["allow_other_cluster"] * allow_other_cluster + ["detached"] * detached
    options += ["unencrypted"] * unencrypted
    _run(url, f"BACKUP {_target(databases, tables)} INTO {into}{_as_of(at)}{_with(options + secret)}")


@command.command()
@_location
@_url
@_databases
@_tables
@click.option("--at", metavar="TIME", help="Restore the state at this time instead of the latest.")
@click.option(
    "--into",
    metavar="DATABASE",
    help="The new name of the database, or the database that receives the tables.",
)
@click.option(
    "--skip-missing-foreign-keys",
    "skip",
    is_flag=True,
    help="Omit foreign keys to tables that are not restored.",
)
@click.option(
    "--cluster-configuration",
    is_flag=True,
    help="Also apply the backup's zones, cluster settings and schedules.",
)
@click.option(
    "--skip-unmatched-localities", is_flag=True, help="Omit the zones' constraints that no node matches."
)
@_detached
@_encryption
def restore(
    location: str,
    url: str | None,
    databases: tuple[str, ...],
    tables: tuple[str, ...],
    at: str | None,
    into: str | None,
    skip: bool,
    cluster_configuration: bool,
    skip_unmatched_localities: bool,
    detached: bool,
    secret: list[str],
) -> None:
    """Restore all or part of a backup. Nothing is overwritten."""
    if into and not (databases or tables):
        raise click.UsageError("--into needs --database or --table.")
    options = ["skip_missing_foreign_keys"] * skip + ["detached"] * detached + secret
    options += ["cluster_configuration"] * cluster_configuration
    options += ["skip_unmatched_localities"] * skip_unmatched_localities
    if into:
        options.append(f"{'into_db' if tables else 'new_db_name'} = {quote_literal(into)}")
    sql = f"RESTORE {_target(databases, tables)} FROM {quote_literal(location)}"
    _run(url, sql + _as_of(at) + _with(options), may_create=True)
    if not detached:
        click.echo("restored")


@command.command("list")
@_location
@_url
@_encryption
def list_(location: str, url: str | None, secret: list[str]) -> None:
    """Show the backups, the times they cover and their clusters. Needs no cluster."""
    _run_alone(url, f"SHOW BACKUPS IN {quote_literal(location)}{_with(['details', *secret])}")


@command.command()
@_location
@_url
@_encryption
def verify(location: str, url: str | None, secret: list[str]) -> None:
    """Read every file and compare its checksum. Needs no cluster."""
    notices = _run_alone(
        url, f"SHOW BACKUPS IN {quote_literal(location)}{_with(['check_files', 'details', *secret])}"
    )
    if any("cannot be used" in notice for notice in notices):
        click.echo("some older backups could not be read, and the files of all others are intact")
    else:
        click.echo("all files are intact")
