"""`txndb sql`: the SQL shell, which runs interactively or takes its statements from -e, -f or a pipe."""

from __future__ import annotations

import io
import os
import shutil
import sys
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

import click

from txndb.client import Connection, Error, InterfaceError, OperationalError
from txndb.client.target import DEFAULT_DATABASE, DEFAULT_USER, HOST_AND_PORT, parse_target
from txndb.host.platform import WINDOWS
from txndb.host.unix_sockets import is_listening, socket_ports
from txndb.shell.commands import dispatch
from txndb.shell.display import Display
from txndb.shell.output import FORMATS
from txndb.shell.passwords import log_in
from txndb.shell.runner import Failed, Quit, Runner, explain
from txndb.shell.script import Script, decoded

DEFAULT_TARGET: Final = "txndb://127.0.0.1:7432/defaultdb"


def open_target(target: str | None, *, may_create: bool = False) -> Connection:
    """Connect to what the command line names: a URL, host:port, a directory, or by default a local node.

    A directory that a node serves is reached through that node's socket. With `may_create`, the target may also be
    :memory:, or a new directory that is written as a path.
    """
    chosen = target or os.environ.get("TXNDB_URL") or DEFAULT_TARGET
    if HOST_AND_PORT.match(chosen):
        chosen = f"txndb://{chosen}"
    parsed = parse_target(chosen)
    if parsed.path and (url := _running_node_url(parsed.path)):
        return log_in(url)
    if parsed.embedded and not (parsed.path and os.path.exists(os.path.join(parsed.path, "engine"))):
        _check_new_database(chosen, may_create=may_create)
    try:
        return log_in(chosen)
    except Error as error:
        if chosen != DEFAULT_TARGET or not error.sqlstate.startswith("28"):
            raise
        advice = "To log in without a password, name the node's data directory instead of a URL"
        raise OperationalError(f"{error.message}. {advice}", sqlstate=error.sqlstate) from None


def _running_node_url(directory: str) -> str:
    """Return the URL of the socket of the node that serves a data directory, or "" if none does."""
    if WINDOWS or not os.path.isdir(directory):
        return ""
    try:
        port = next((port for port in socket_ports(directory) if is_listening(directory, port)), None)
    except OSError as error:
        raise InterfaceError(
            f"cannot use the data directory {directory}: {error.strerror}. Run the command as the node's user"
        ) from None
    if port is None:
        return ""
    return f"txndb://{DEFAULT_USER}@{quote(os.fsencode(directory), safe='')}:{port}/{DEFAULT_DATABASE}"


def _check_new_database(name: str, *, may_create: bool) -> None:
    """Refuse a target without a database, unless the user has clearly asked for a new one."""
    if name == ":memory:":
        if not may_create:
            raise InterfaceError("this command needs an existing database, and :memory: is always empty")
        return
    if os.path.isfile(name):  # The driver explains why a file cannot be opened.
        return
    first, slash, _ = name.replace(os.sep, "/").partition("/")
    is_path = os.path.isabs(name) or (bool(slash) and os.path.isdir(os.path.expanduser(first)))
    if is_path and may_create:
        return
    message = f"there is no database in the directory {name!r}"
    if not is_path:
        message += f': write "txndb://{name}" for a server'
        message += f', or "./{name}" to create a database' if may_create else ""
    raise InterfaceError(message)


def main(
    target: str | None = None,
    execute: Sequence[str] = (),
    file: str | None = None,
    format: str | None = None,
) -> int:
    """Run the shell. Return 0, or 1 after a failed statement, or 2 if the connection failed or was lost."""
    try:
        conn = open_target(target, may_create=True)
    except Error as error:
        click.echo(f"txndb sql: {error}", err=True)
        return 2
    interactive = not execute and file is None and sys.stdin.isatty()
    style = format or "table"

    def write(text: str) -> None:
        # Click would remove escape sequences from a text that goes to a file or a pipe, but it leaves bytes alone.
        data = text.encode(errors="surrogateescape")
        click.echo(data.decode(errors="replace") if sys.stdout.isatty() else data, nl=False)

    def warn(text: str) -> None:
        click.echo(text, nl=False, err=not interactive)

    screen_size = shutil.get_terminal_size if sys.stdin.isatty() and sys.stdout.isatty() else None
    runner = Runner(conn, Display(style, write, screen_size), warn, dispatch)
    try:
        if interactive:
            from txndb.shell.prompt import interact

            version = conn.parameters.get("server_version", "unknown")
            click.echo(f"txndb sql, server {version}. \\? for help.")
            interact(runner)
        else:
            _run_batch(runner, execute, file)
    except Quit:
        return 0
    except Failed:
        return 2 if runner.conn.broken else 1
    except BrokenPipeError:
        raise
    except OSError as error:
        warn(f"txndb sql: {explain(error)}\n")
        return 1
    finally:
        runner.display.redirect("")
        runner.conn.close()
    return 0


def _run_batch(runner: Runner, execute: Sequence[str], file: str | None) -> None:
    for text in execute:
        runner.run_script(Script(io.StringIO(text)), sys.stdin.buffer)
    if file == "-" or (file is None and not execute):
        runner.run_script(Script(decoded(sys.stdin.buffer, "<stdin>"), "<stdin>" if file else ""))
    elif file is not None:
        runner.run_file(os.path.expanduser(file))


@click.command("sql")
@click.argument("target", required=False)
@click.option("-e", "--execute", multiple=True, metavar="SQL", help="Run this and exit; may be repeated.")
@click.option("-f", "--file", metavar="FILE", help="Run a file and exit; - is the standard input.")
@click.option("--format", type=click.Choice(FORMATS), default=None, help="How results are shown.")
def command(target: str | None, execute: tuple[str, ...], file: str | None, format: str | None) -> None:
    """Open the SQL shell. TARGET: txndb://host:port[,host:port…]/database, host:port, a directory, or :memory:.

    The data directory of a running node leads to that node, without a password. A new directory needs a slash, as in
    ./new.db. Without TARGET: the environment's TXNDB_URL, or a node on this machine.
    """
    sys.exit(main(target, execute, file, format))
