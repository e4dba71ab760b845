"""The command `backup`: BACKUP, RESTORE and SHOW BACKUPS with a progress bar."""

from __future__ import annotations

import os
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from tempfile import TemporaryDirectory
from typing import Any, Final

import click
from rich.console import Console
from rich.filesize import decimal
from rich.progress import Progress

from txndb.client import Connection, Error
from txndb.server.cli import fail
from txndb.shell.main import open_target
from txndb.sql.types.text.strings import quote_ident, quote_literal

_POLL_S: Final = 0.5
_PROGRESS: Final = """SELECT phase, backup_streamed, backup_total, tablespaces_streamed, tablespaces_total
    FROM pg_stat_progress_basebackup WHERE pid = %s"""

_location = click.argument(
    "location", callback=lambda _c, _p, given: given if "://" in given else os.path.abspath(given)
)
_url = click.option("--url", help="The cluster, as for `txndb sql`.")
_databases = click.option(
    "--database", "databases", multiple=True, help="Only this database; may be repeated."
)
_tables = click.option("--table", "tables", multiple=True, help="Only this [schema.]table; may be repeated.")


def _target(databases: tuple[str, ...], tables: tuple[str, ...]) -> str:
    if databases and tables:
        raise click.UsageError("Give --database or --table, not both.")
    if tables:
        return "TABLE " + ", ".join(".".join(map(quote_ident, name.split("."))) for name in tables)
    return "DATABASE " + ", ".join(map(quote_ident, databases)) if databases else ""


def _show_progress(busy: Connection, pid: int, work: Future[Any]) -> None:
    """Show a progress bar until the work is done. It polls a second connection, whose failure ends only the bar."""
    console = Console(stderr=True)
    if not console.is_terminal:
        return
    with suppress(Error), Progress(console=console, transient=True) as bar, closing(busy.clone()) as conn:
        task = bar.add_task("starting", total=None)
        while wait([work], _POLL_S).not_done:
            for phase, size, size_total, parts, parts_total in conn.execute(_PROGRESS, (pid,)).fetchall():
                done, total = (size, size_total) if size_total else (parts, parts_total or None)
                bar.update(task, description=f"{phase} {decimal(size)}", completed=done, total=total)


def _run(url: str | None, sql: str) -> None:
    try:
        with closing(open_target(url)) as conn, ThreadPoolExecutor(1) as pool:
            ((pid,),) = conn.execute("SELECT pg_backend_pid()").fetchall()
            work = pool.submit(lambda: conn.execute(sql).fetchall())
            try:
                _show_progress(conn, pid, work)
                work.result()
            except KeyboardInterrupt:
                conn.cancel()
            for _, kind, target, since, until, size, *cluster in work.result():
                covered = f"at {until}" if kind == "full" else f"from {since} to {until}"
                click.echo(
                    f"{kind} backup of {target} {covered}, {decimal(size)}"
                    + "".join(f", cluster {one}" for one in cluster)
                )
            for notice in conn.notices:
                click.echo(notice, err=True)
    except Error as error:
        fail(f"{error.message}. {error.hint}".strip(), 1)


def _run_alone(url: str | None, sql: str) -> None:
    """Run a statement on the cluster at `url`, or without one on an empty embedded node."""
    with TemporaryDirectory() as directory:
        _run(url or directory, sql)


@click.group("backup")
def command() -> None:
    """Take, list, verify and restore backups. LOCATION: a directory on the node's machine, or s3://bucket/prefix."""


@command.command()
@_location
@_url
@_databases
@_tables
@click.option("--incremental", is_flag=True, help="Only what has changed since the latest backup there.")
@click.option("--no-hold", is_flag=True, help="No increment will follow: keep no old versions for one.")
@click.option("--allow-other-cluster", is_flag=True, help="Write behind the backups of another cluster.")
def create(
    location: str,
    url: str | None,
    databases: tuple[str, ...],
    tables: tuple[str, ...],
    incremental: bool,
    no_hold: bool,
    allow_other_cluster: bool,
) -> None:
    """Back up the cluster while it serves."""
    into = "LATEST IN " * incremental + quote_literal(location)
    options = ", ".join(["no_hold"] * no_hold + ["allow_other_cluster"] * allow_other_cluster)
    _run(url, f"BACKUP {_target(databases, tables)} INTO {into}" + (f" WITH {options}" if options else ""))


@command.command()
@_location
@_url
@_databases
@_tables
@click.option("--at", metavar="TIME", help="The state at this time, not the latest.")
@click.option("--into", metavar="DATABASE", help="The database's new name, or where the tables go.")
@click.option(
    "--skip-missing-foreign-keys",
    "skip",
    is_flag=True,
    help="Leave out keys to tables that are not restored.",
)
def restore(
    location: str,
    url: str | None,
    databases: tuple[str, ...],
    tables: tuple[str, ...],
    at: str | None,
    into: str | None,
    skip: bool,
) -> None:
    """Restore all that a backup has, or part of it. Nothing is overwritten."""
    if into and not (databases or tables):
        raise click.UsageError("--into needs --database or --table.")
    options = ["skip_missing_foreign_keys"] * skip
    if into:
        options.append(f"{'into_db' if tables else 'new_db_name'} = {quote_literal(into)}")
    sql = f"RESTORE {_target(databases, tables)} FROM {quote_literal(location)}"
    sql += f" AS OF SYSTEM TIME {quote_literal(at)}" if at else ""
    _run(url, f"{sql} WITH {', '.join(options)}" if options else sql)
    click.echo("restored")


@command.command("list")
@_location
@_url
def list_(location: str, url: str | None) -> None:
    """Show the backups, the times they cover and their clusters. Needs no cluster."""
    _run_alone(url, f"SHOW BACKUPS IN {quote_literal(location)} WITH details")


@command.command()
@_location
@_url
def verify(location: str, url: str | None) -> None:
    """Read every file and compare its checksum. Needs no cluster."""
    _run_alone(url, f"SHOW BACKUPS IN {quote_literal(location)} WITH check_files, details")
    click.echo("all files are intact")
