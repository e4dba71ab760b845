"""The interactive prompt, with line editing, history, completion and highlighting from prompt_toolkit and Pygments."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Iterator
from typing import Final

from prompt_toolkit import PromptSession
from prompt_toolkit.filters import Condition
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.lexers import PygmentsLexer
from pygments.lexers.sql import PostgresLexer

from txndb.shell.completion import SqlCompleter
from txndb.shell.runner import Failed, Quit, Runner
from txndb.text.lexical import without_comments
from txndb.text.statements import bare_command, cut, is_blank, split_command

_MARKS: Final = {"I": "", "T": "*", "E": "!"}
_SECRET: Final = re.compile(
    r"""
    \bpassword"?\s*(?:[en]?'|u&'|\$)            # the option of a role or a user mapping
    | (?:password|pwd)(?:\s|\\[tnr])*(?:=|%3d)  # a parameter in a connection string or a URL
    | \\set\s+\w*(?:password|passwd|pwd)\w*\s   # a variable of the shell
    | \bencryption_(?:key|passphrase)\b
    | (?:://|\\c(?:onnect)?\s+)[^/\s:]*+:(?:(?!://)[^\s@])*+@  # the login in a URL
    """,
    re.IGNORECASE | re.VERBOSE,
)


class _PasswordFreeHistory(FileHistory):
    """A history file that omits entries with a password, which are remembered for this session only."""

    def store_string(self, string: str) -> None:
        if not _SECRET.search(string) and not _SECRET.search(without_comments(string)):
            super().store_string(string)


def _history() -> History:
    """Return the input history. It is kept in a file that only its owner can read, or else only in memory."""
    path = os.environ.get("TXNDB_HISTORY") or os.path.expanduser("~/.txndb_history")
    path = os.path.abspath(path)  # The working directory may change.
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600))
        if os.path.isfile(path):  # The path may name the null device.
            os.chmod(path, 0o600)
        return _PasswordFreeHistory(path)
    except OSError:
        return InMemoryHistory()


def _bindings() -> KeyBindings:
    """Bind Enter to submit a backslash command or a complete statement, and otherwise to start a new line."""
    bindings = KeyBindings()

    @Condition
    def unfinished() -> bool:
        from prompt_toolkit.application import get_app

        text = get_app().current_buffer.text
        return not (bare_command(text) or split_command(text)[1] or is_blank(cut(text)[1]))

    @bindings.add("enter", filter=unfinished)
    def newline(event: KeyPressEvent) -> None:
        event.current_buffer.insert_text("\n")

    @bindings.add("enter", filter=~unfinished)
    def send(event: KeyPressEvent) -> None:
        event.current_buffer.validate_and_handle()

    return bindings


def _copy_data() -> Iterator[str]:
    """Prompt for lines of COPY data until Ctrl-D. They are not added to the history, and Tab inserts a tab."""
    bindings = KeyBindings()

    @bindings.add("tab")
    def tab(event: KeyPressEvent) -> None:
        event.current_buffer.insert_text("\t")

    session: PromptSession[str] = PromptSession(history=InMemoryHistory(), key_bindings=bindings)
    while True:
        try:
            line = session.prompt(">> ")
        except EOFError:
            return
        yield line + "\n"


def interact(runner: Runner) -> None:
    """Prompt for statements and run them, until the user quits."""
    session: PromptSession[str] = PromptSession(
        history=_history(),
        lexer=PygmentsLexer(PostgresLexer),
        completer=SqlCompleter(runner),
        complete_while_typing=False,
        key_bindings=_bindings(),
        multiline=True,
        prompt_continuation=lambda width, line, wrapped: "-> ".rjust(width),
        enable_open_in_editor=True,
    )

    def prompt() -> str:
        mark = "@" if runner.open_conditionals else _MARKS[runner.conn.status]
        return f"{runner.conn.where}{mark}> "

    runner.typed_data = _copy_data
    while True:
        unfinished = runner.buffer and runner.buffer.rstrip("\n") + "\n"
        runner.buffer = ""
        try:
            for line in io.StringIO(session.prompt(prompt, default=unfinished) + "\n"):
                runner.feed(line)
        except (KeyboardInterrupt, Failed):
            runner.buffer = ""
            runner.open_conditionals = 0
        except (EOFError, Quit):
            return
