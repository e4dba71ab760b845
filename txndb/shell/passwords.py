"""Prompts for passwords without echo, and changes them without sending them in clear text."""

from __future__ import annotations

import secrets
import sys
from functools import partial

import click

from txndb.client import Connection, Error, OperationalError, connect, variables
from txndb.client.target import parse_target
from txndb.exceptions.sqlstate import SqlState
from txndb.shell.arguments import CommandError
from txndb.shell.script import decoded


def log_in(target: str, *, autocommit: bool = True) -> Connection:
    """Connect to `target`. At a terminal, prompt for a password if none was given and no stored one is right."""
    parsed = parse_target(target)
    settings = dict(parsed.default_settings)
    if parsed.embedded and variables.are_enabled({}):  # The driver applies the variables only to a server.
        settings = variables.read_settings()
    attempt = partial(
        connect,
        target,
        autocommit=autocommit,
        application_name=settings.get("application_name", "txndb sql"),
        options=settings if parsed.embedded else None,
    )
    try:
        return attempt()
    except Error as error:
        if error.sqlstate != SqlState.INVALID_PASSWORD or not sys.stdin.isatty() or parsed.password:
            raise
        if isinstance(error, OperationalError):
            click.echo(error.message, err=True)
    return attempt(password=_ask("Password"))


def _ask(what: str) -> str:
    return str(click.prompt(what, hide_input=True, err=True))


def change_password(conn: Connection, role: str) -> None:
    """Change the password of a role (default: the current one). Without a terminal, read it from standard input."""
    from txndb.sql.catalog.acl.verifiers import SALT_BYTES, Verifier

    password = _new_password()
    if not password:
        raise CommandError("no password was given")
    name = '"' + role.replace('"', '""') + '"' if role else "CURRENT_USER"
    conn.execute(f"ALTER ROLE {name} PASSWORD '{Verifier.of(password, secrets.token_bytes(SALT_BYTES))}'")


def _new_password() -> str:
    if not sys.stdin.isatty():
        return next(iter(decoded(sys.stdin.buffer, "<stdin>")), "").rstrip("\r\n")
    try:
        password = _ask("New password")
        if password != _ask("Again"):
            raise CommandError("the passwords differ")
    except click.Abort:
        return ""
    return password
