r"""The commands that run the statement in the query buffer, or else the last one: \g, \gx, \gset and \watch."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from itertools import count
from typing import Final

from txndb.client import Cursor
from txndb.shell.arguments import (
    CommandError,
    check_variable_name,
    output_path,
    substitute,
    words,
)
from txndb.shell.runner import Runner

_OPTIONS_AND_FILE: Final = re.compile(r"\(((?:'(?:[^'\\]|\\.)*+'|[^')])*+)\)\s*+(.*)")
_WATCH: Final = re.compile(
    r"(?:(?:i|interval)=)?(?P<seconds>\d{0,6}\.?\d{1,3})|(?:c|count)=(?P<times>[1-9]\d*)"
)


def _take_statement(runner: Runner) -> str:
    runner.last = substitute(runner.buffer.strip(), runner.variables) or runner.last
    runner.buffer = ""
    if not runner.last:
        raise CommandError("the query buffer is empty and there is no previous statement")
    return runner.last


def watch(runner: Runner, argument: str) -> None:
    """Run the statement repeatedly."""
    sql = _take_statement(runner)
    seconds = 2.0
    times = 0
    for word in words(argument, runner.variables):
        if (found := _WATCH.fullmatch(word)) is None:
            raise CommandError(f"invalid argument {word}: expected an interval in seconds or count=N")
        seconds = float(found["seconds"] or seconds)
        times = int(found["times"] or times)
    options = runner.display.options
    # A pager would stop the repetition until the user leaves it.
    pager = options.pager
    options.pager = "off"
    try:
        with suppress(KeyboardInterrupt):
            for number in count(1):
                if options.is_human_readable:
                    runner.display.write(f"{time.strftime('%c')} (every {seconds:g}s)\n\n")
                if not runner.run(sql) or number == times:
                    return
                time.sleep(seconds)
    finally:
        options.pager = pager


def send(runner: Runner, argument: str, *, expanded: bool = False) -> None:
    """Run the statement, with the output options in parentheses and the output file that the argument may give."""
    sql = _take_statement(runner)
    options = []
    if argument.startswith("("):
        if (parts := _OPTIONS_AND_FILE.fullmatch(argument)) is None:
            raise CommandError("the options lack their closing parenthesis")
        options = words(parts[1], runner.variables)
        argument = parts[2]
    display = runner.display
    with display.restoring_options():
        for option in options:
            name, equals, value = option.partition("=")
            display.set(name, value if equals else None)
        if expanded:
            display.set("expanded", "on")
        with display.redirected(output_path(argument, runner.variables)):
            runner.run_inline(sql)


def store_row(runner: Runner, argument: str) -> None:
    """Run the statement, and store its only row in variables that are named by a prefix and the columns."""
    sql = _take_statement(runner)
    prefix, *more = words(argument, runner.variables) or [""]
    if more:
        raise CommandError("too many arguments: expected at most one prefix")

    def store(cursor: Cursor) -> None:
        if cursor.rowcount != 1:
            raise CommandError(f"expected one row, but the statement returned {cursor.rowcount}")
        names = [prefix + column.name for column in cursor.result_columns]
        for name in names:
            check_variable_name(name)
        for name, value in zip(names, cursor.fetch_text()[0], strict=True):
            if name in ("ON_ERROR_STOP", "AUTOCOMMIT"):
                runner.warn(f"\\gset: {name} controls the shell, and was not changed\n")
            elif value is None:
                runner.variables.pop(name, None)
            else:
                runner.variables[name] = value

    runner.run_inline(sql, take_rows=store)
