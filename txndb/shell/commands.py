"""The shell's backslash commands. The table `COMMANDS` drives their dispatch, the help text and tab completion."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import click

from txndb.client import Error
from txndb.shell import definitions, describe, sending
from txndb.shell.arguments import (
    CommandError,
    check_variable_name,
    file_path,
    output_path,
    switch,
    unquoted,
    words,
)
from txndb.shell.copyfiles import copy
from txndb.shell.output import PrintOptions, format_error
from txndb.shell.passwords import change_password, log_in
from txndb.shell.runner import Failed, Quit, Runner, explain
from txndb.shell.sql_help import help_on
from txndb.text.statements import split_command

_DBNAME: Final = re.compile(r"dbname=(?:'((?:[^'\\]|\\.)*)'|(\S+))")
_ENDS_AT_NEXT_COMMAND: Final = re.compile(r"\\(?:p|print|r|reset)\b")


def dispatch(runner: Runner, line: str) -> None:
    """Run one backslash command."""
    following = ""
    if line.startswith("\\g") or _ENDS_AT_NEXT_COMMAND.match(
        line
    ):  # As in `\gset \echo :total`, another command may follow.
        own, following = split_command(line[1:])
        line = "\\" + own.strip()
    _run_command(runner, line)
    if following:
        runner.feed(following.removeprefix("\\\\") + "\n")


def _run_command(runner: Runner, line: str) -> None:
    word, *rest = line.rstrip("; ").split(maxsplit=1)
    if word == "\\f":  # A semicolon is a common field separator.
        rest = line.split(maxsplit=1)[1:]
    handler = _find_handler(word)
    if handler is None:
        runner.fail(f"invalid command {word}: \\? lists the commands")
        return
    try:
        if runner.restriction and handler is not _unrestrict:
            raise CommandError("backslash commands are restricted; only \\unrestrict is allowed")
        handler(runner, "".join(rest))
    except (CommandError, click.ClickException) as error:
        runner.fail(f"{word}: {error}")
    except BrokenPipeError:
        raise
    except OSError as error:
        runner.fail(f"{word}: {explain(error)}")
    except Error as error:
        runner.last_error = format_error(error, "", verbose=True)
        runner.fail(format_error(error, ""))


def _check_no_argument(argument: str) -> None:
    if argument:
        raise CommandError("too many arguments: expected none")


def _quit(runner: Runner, argument: str) -> None:
    raise Quit


def _help(runner: Runner, argument: str) -> None:
    lines = [f"  {command.usage(name):27} {command.summary}\n" for name, command in COMMANDS.items()]
    lines.append(
        "A statement ends with a semicolon. Tab completes. Ctrl-C cancels what runs, or clears the line.\n"
    )
    _show_help(runner, "".join(lines))


def _sql_help(runner: Runner, argument: str) -> None:
    _show_help(runner, help_on(argument))


def _show_help(runner: Runner, text: str) -> None:
    (runner.display.page if runner.display.is_on_screen else runner.display.echo)(text)


# output


def _expand(runner: Runner, argument: str) -> None:
    runner.display.set("expanded", argument)
    runner.warn(f"Expanded display is {runner.display.options.expanded}.\n")


def _timing(runner: Runner, argument: str) -> None:
    runner.timing = switch(argument, runner.timing)
    runner.warn(f"Timing is {'on' if runner.timing else 'off'}.\n")


def _pset(runner: Runner, argument: str) -> None:
    given = words(argument, runner.variables)
    display = runner.display
    if not given:
        display.echo("".join(map(display.describe, PrintOptions.__struct_fields__)))
    else:
        display.set(given[0], " ".join(given[1:]) if given[1:] else None)
        runner.warn(display.describe(given[0]))


def _tuples_only(runner: Runner, argument: str) -> None:
    _pset(runner, f"tuples_only {argument}")


def _align(runner: Runner, argument: str) -> None:
    _check_no_argument(argument)
    _pset(runner, "format unaligned" if runner.display.options.format == "table" else "format table")


def _field_separator(runner: Runner, argument: str) -> None:
    _pset(runner, f"fieldsep {argument}")


def _title(runner: Runner, argument: str) -> None:
    _pset(runner, "title " + (argument or "''"))


def _output(runner: Runner, argument: str) -> None:
    runner.display.redirect(output_path(argument, runner.variables))


def _echo(runner: Runner, argument: str) -> None:
    given = words(argument, runner.variables)
    runner.display.echo(" ".join(given[1:]) if given[:1] == ["-n"] else " ".join(given) + "\n")


# scripts


def _set(runner: Runner, argument: str) -> None:
    if not argument:
        runner.display.echo(
            "".join(f"{name} = '{text}'\n" for name, text in sorted(runner.variables.items()))
        )
        return
    name, *parts = words(argument, runner.variables)
    value = "".join(parts)
    check_variable_name(name)
    if name == "ON_ERROR_STOP":
        switch(value, False)
    elif name == "AUTOCOMMIT":
        runner.conn.autocommit = switch(value, False)
    runner.variables[name] = value


def _unset(runner: Runner, argument: str) -> None:
    runner.variables.pop(argument, None)


def _include(runner: Runner, argument: str, *, relative: bool = False) -> None:
    if not argument:
        raise CommandError("a file name is required")
    try:
        runner.run_file(
            os.path.join(
                os.path.dirname(runner.script.name) if relative else "", file_path(argument, runner.variables)
            )
        )
    finally:
        runner.restriction = ""  # An aborted dump has not lifted its restriction.


def _change_directory(runner: Runner, argument: str) -> None:
    os.chdir(file_path(argument or "~", runner.variables))


def _restrict(runner: Runner, argument: str) -> None:
    if not argument:
        raise CommandError("missing required argument: the restrict key")
    runner.restriction = argument


def _unrestrict(runner: Runner, argument: str) -> None:
    if argument != runner.restriction:
        raise CommandError("wrong key" if runner.restriction else "not currently in restricted mode")
    runner.restriction = ""


def _encoding(runner: Runner, argument: str) -> None:
    if not argument:
        runner.display.echo("UTF8\n")
    elif argument.upper() not in ("UTF8", "UTF-8", "SQL_ASCII"):  # pg_dump sets SQL_ASCII before a \connect
        raise CommandError("the shell reads and writes UTF8 only")


# the current statement


def _print(runner: Runner, argument: str) -> None:
    _check_no_argument(argument)
    text = runner.buffer.strip() or (runner.last and runner.last + ";")
    runner.display.echo((text or "Query buffer is empty.") + "\n")


def _reset(runner: Runner, argument: str) -> None:
    _check_no_argument(argument)
    runner.buffer = ""
    runner.warn("Query buffer reset (cleared).\n")


def _show_last_error(runner: Runner, argument: str) -> None:
    _check_no_argument(argument)
    runner.warn(runner.last_error or "There is no previous error.\n")


def _edit(runner: Runner, argument: str) -> None:
    if argument:
        click.edit(filename=file_path(argument, runner.variables))
        _include(runner, argument)
        return
    edited = click.edit(runner.buffer or (runner.last and runner.last + ";"), extension=".sql")
    if edited is not None:
        runner.replace_buffer(edited)


# the connection


def _password(runner: Runner, argument: str) -> None:
    role, *more = words(argument, runner.variables) or [""]
    if more:
        raise CommandError("too many arguments: expected at most one role name")
    change_password(runner.conn, unquoted(role) if role.startswith('"') else role.lower())


def _connect(runner: Runner, argument: str) -> None:
    given = [unquoted(word) for word in words(argument, runner.variables) if word != "-reuse-previous=on"]
    database, user, *more = ["" if word == "-" else word for word in (*given, "", "")]
    if named := _DBNAME.fullmatch(database):
        database = re.sub(r"\\(.)", r"\1", named[1] or named[2] or "")
    try:
        if any(more):
            raise Error("to connect to another host, use a URL: \\c txndb://host:port/database")
        if "://" in database and not named:
            made = log_in(database, autocommit=runner.conn.autocommit)
        else:
            made = runner.conn.clone(database=database, user=user)
    except Error as error:
        runner.fail(format_error(error, ""))
        raise Failed from None  # Ignore ON_ERROR_STOP: the rest would run in the wrong database.
    runner.replace_connection(made)
    runner.warn(f"You are now connected to {made.where}.\n")


def _conninfo(runner: Runner, argument: str) -> None:
    runner.display.echo(
        f"{runner.conn.where}, server {runner.conn.parameters.get('server_version', 'unknown')}\n"
    )


class Command(NamedTuple):
    """A backslash command's handler and its line in the help.

    `modifiers` are the characters that may follow the name, in any order, and that the handler takes as `modifiers`.
    As in psql, `S` includes system objects and `+` adds details.
    """

    run: Callable[..., None]
    arguments: str
    summary: str
    modifiers: str = ""

    def usage(self, name: str) -> str:
        return f"{name}[{self.modifiers}] {self.arguments}" if self.modifiers else f"{name} {self.arguments}"


def _find_handler(word: str) -> Callable[[Runner, str], None] | None:
    """Return the handler for a command's name, which may be followed by modifiers."""
    if command := COMMANDS.get(_ALIASES.get(word, word)):
        return command.run
    for name, command in COMMANDS.items():
        modifiers = word.removeprefix(name)
        if word.startswith(name) and set(modifiers) <= set(command.modifiers):
            return partial(command.run, modifiers=modifiers)
    return None


def _relations(kinds: str, summary: str) -> Command:
    return Command(partial(describe.relations, kinds), "[PATTERN]", summary, "S+")


COMMANDS: Final = {
    "\\d": Command(describe.details, "[PATTERN]", "all relations, or columns, indexes and constraints", "S+"),
    "\\dt": _relations("rp", "tables; S includes system objects, and + adds details"),
    "\\di": _relations("iI", "indexes"),
    "\\dv": _relations("vm", "views"),
    "\\dm": _relations("m", "materialized views"),
    "\\ds": _relations("S", "sequences"),
    "\\df": Command(
        describe.list_functions,
        "[PATTERN [TYPE ...]]",
        "functions: aggregate, normal, procedure, trigger, window",
        "anptwS+",
    ),
    "\\dT": Command(describe.list_types, "[PATTERN]", "types", "S+"),
    "\\dD": Command(describe.list_domains, "[PATTERN]", "domains", "S+"),
    "\\db": Command(partial(describe.listing, describe.TABLESPACES), "[PATTERN]", "tablespaces"),
    "\\dx": Command(describe.list_extensions, "[PATTERN]", "extensions", "+"),
    "\\dn": Command(partial(describe.listing, describe.SCHEMAS), "[PATTERN]", "schemas"),
    "\\du": Command(partial(describe.listing, describe.ROLES), "[PATTERN]", "roles"),
    "\\dp": Command(describe.list_privileges, "[PATTERN]", "privileges and policies"),
    "\\z": Command(describe.list_privileges, "[PATTERN]", "same as \\dp"),
    "\\l": Command(describe.list_databases, "[PATTERN]", "databases", "+"),
    "\\dconfig": Command(
        describe.list_settings, "[PATTERN]", "settings; without a pattern, the changed ones", "+"
    ),
    "\\sf": Command(
        definitions.show_function, "FUNCTION", "a function's definition; + numbers the lines", "+"
    ),
    "\\sv": Command(definitions.show_view, "VIEW", "a view's definition", "+"),
    "\\c": Command(_connect, "[DATABASE [USER] | URL]", "reconnect"),
    "\\password": Command(_password, "[ROLE]", "change a password"),
    "\\conninfo": Command(_conninfo, "", "show the current connection"),
    "\\encoding": Command(_encoding, "", "the encoding of the shell"),
    "\\x": Command(_expand, "[on|off|auto]", "one column per line; auto: if a row is too wide"),
    "\\t": Command(_tuples_only, "[on|off]", "only rows, without headings and row counts"),
    "\\a": Command(_align, "", "switch between aligned and unaligned output"),
    "\\f": Command(_field_separator, "[TEXT]", "the field separator of unaligned output"),
    "\\C": Command(_title, "[TEXT]", "set or remove the title of results"),
    "\\pset": Command(_pset, "[OPTION [VALUE]]", "how results look, and whether they are paged"),
    "\\timing": Command(_timing, "[on|off]", "how long each statement took"),
    "\\o": Command(_output, "[FILE]", "send results to a file, or back to standard output"),
    "\\echo": Command(_echo, "[-n] TEXT", "print"),
    "\\set": Command(_set, "[NAME [VALUE]]", "a variable, for :NAME, :'NAME' and :\"NAME\""),
    "\\unset": Command(_unset, "NAME", "forget a variable"),
    "\\copy": Command(copy, "TABLE FROM|TO FILE", "COPY with a file of this machine"),
    "\\i": Command(_include, "FILE", "run a file"),
    "\\ir": Command(partial(_include, relative=True), "FILE", "run a file beside the running script"),
    "\\cd": Command(_change_directory, "[DIRECTORY]", "change the working directory"),
    "\\p": Command(_print, "", "show the unfinished statement, or else the last one"),
    "\\r": Command(_reset, "", "discard the unfinished statement"),
    "\\errverbose": Command(_show_last_error, "", "show the last error with all its fields"),
    "\\e": Command(_edit, "[FILE]", "edit the statement or a file, and run it"),
    "\\ef": Command(definitions.edit_function, "[FUNCTION [LINE]]", "edit a function, or write a new one"),
    "\\g": Command(sending.send, "[(OPTIONS)] [FILE]", "run the statement, with these options of \\pset"),
    "\\gx": Command(
        partial(sending.send, expanded=True), "[(OPTIONS)] [FILE]", "like \\g, with one column per line"
    ),
    "\\gset": Command(sending.store_row, "[PREFIX]", "run the statement, and store its row in variables"),
    "\\watch": Command(sending.watch, "[SECONDS] [count=N]", "run the statement repeatedly"),
    "\\restrict": Command(_restrict, "KEY", "refuse backslash commands"),
    "\\unrestrict": Command(_unrestrict, "KEY", "allow backslash commands again"),
    "\\h": Command(_sql_help, "[STATEMENT]", "the syntax of a SQL statement"),
    "\\?": Command(_help, "", "this help (also: help)"),
    "\\q": Command(_quit, "", "leave (also: exit, quit, Ctrl-D)"),
}
_ALIASES: Final = {
    "\\quit": "\\q",
    "\\help": "\\h",
    "\\dg": "\\du",
    "\\connect": "\\c",
    "\\edit": "\\e",
    "\\print": "\\p",
    "\\reset": "\\r",
    "\\out": "\\o",
    "\\include": "\\i",
    "\\COPY": "\\copy",
}
