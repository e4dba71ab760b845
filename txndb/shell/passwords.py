"""Prompts for passwords without echo, and changes them without sending them in clear text."""

from __future__ import annotations

import os
import secrets
import sys
from functools import partial

import click

from txndb.client import Connection, InterfaceError, connect
from txndb.errors.sqlstate import SqlState
from txndb.shell.arguments import CommandError
from txndb.shell.script import decoded


def log_in(target: str, *, autocommit: bool = True) -> Connection:
    """Connect to `target`. If the server asks for a password that was not given, retry with PGPASSWORD or prompt for
    one.
    """
    attempt = partial(connect, target, autocommit=autocommit, application_name="txndb sql")
    try:
        return attempt()
    except InterfaceError as error:
        if error.sqlstate != SqlState.INVALID_PASSWORD or not (
            os.environ.get("PGPASSWORD") or sys.stdin.isatty()
        ):
            raise
    return attempt(password=os.environ.get("PGPASSWORD") or _ask("Password"))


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
