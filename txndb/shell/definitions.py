"""The commands \\sf and \\sv, which show the statement that defines a function or a view, and \\ef."""

from __future__ import annotations

import os
from typing import Final

import click

from txndb.shell.arguments import CommandError
from txndb.shell.runner import Runner

_VIEW: Final = """\
SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relkind::text, c.reloptions,
  pg_catalog.pg_get_viewdef(c.oid, true)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.oid = %s::text::regclass"""
_BODY_STARTS: Final = ("AS ", "BEGIN ", "RETURN ")
_NEW_FUNCTION: Final = (
    "CREATE FUNCTION name()\n RETURNS integer\n LANGUAGE sql\nAS $function$\n\n$function$\n"
)


def show_function(runner: Runner, argument: str, modifiers: str = "") -> None:
    """Show a function or a procedure. With `+`, number the lines of its body, as error messages do."""
    if not argument:
        raise CommandError("a function name is required")
    header, body = _function_lines(runner, argument)
    _show(runner, header, body, is_numbered="+" in modifiers)


def edit_function(runner: Runner, argument: str) -> None:
    """Edit a function's definition, or a template for a new one. A number after the name is a line of the body.

    The edited text runs if it ends with a semicolon, and otherwise waits in the query buffer.
    """
    name, _, line = argument.rpartition(" ")
    if not name or not line.isdecimal():
        name = argument
        line = ""
    editor = next(filter(None, map(os.environ.get, ("PSQL_EDITOR", "VISUAL", "EDITOR"))), None)
    text = _NEW_FUNCTION
    if name:
        header, body = _function_lines(runner, name.strip())
        text = "\n".join([*header, *body, ""])
        if line:
            option = os.environ.get("PSQL_EDITOR_LINENUMBER_ARG", "+")
            editor = f"{editor or 'vi'} {option}{len(header) + int(line)}"
    edited = click.edit(text, editor=editor, extension=".sql")
    if edited is None:
        runner.warn("The definition was not changed.\n")
    else:
        runner.replace_buffer(edited)


def _function_lines(runner: Runner, argument: str) -> tuple[list[str], list[str]]:
    """Return the lines of a function's definition before its body, and those of the body."""
    cast = "regprocedure" if argument.endswith(")") else "regproc"
    query = f"SELECT pg_catalog.pg_get_functiondef(%s::text::{cast}::oid)"
    [(definition,)] = runner.conn.execute(query, (argument,)).fetchall()
    if definition is None:
        raise CommandError(f"the function {argument} has no definition to show")
    lines = definition.removesuffix("\n").split("\n")
    body = next((index for index, line in enumerate(lines) if line.startswith(_BODY_STARTS)), 0)
    return lines[:body], lines[body:]


def show_view(runner: Runner, argument: str, modifiers: str = "") -> None:
    """Show a view. With `+`, number the lines."""
    if not argument:
        raise CommandError("a view name is required")
    row = runner.conn.execute(_VIEW, (argument,)).fetchone()
    if row is None or row[1] != "v":
        raise CommandError(f"{argument} is not a view")
    name, _, stored_options, query = row
    options = dict(option.split("=", 1) for option in stored_options or ())
    check_option = options.pop("check_option", "")
    text = f"CREATE OR REPLACE VIEW {name}"
    if options:
        text += "\n WITH (" + ", ".join(f"{option}='{value}'" for option, value in options.items()) + ")"
    text += f" AS\n{query.removesuffix(';')}"
    if check_option:
        text += f"\n WITH {check_option.upper()} CHECK OPTION"
    _show(runner, [], text.split("\n"), is_numbered="+" in modifiers)


def _show(runner: Runner, header: list[str], body: list[str], *, is_numbered: bool) -> None:
    if is_numbered:
        header = [f"{'':7} {line}" for line in header]
        body = [f"{number:<7} {line}" for number, line in enumerate(body, 1)]
    runner.display.page("".join(f"{line}\n" for line in header + body))
