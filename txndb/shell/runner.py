"""Runs scripts and statements and shows their results. It uses no terminal: the caller supplies the lines.

Invariants:
1. Each statement is sent on its own, so that an error's position belongs to the text shown with it.
2. An interrupted statement is cancelled at the server (by the driver) and the connection stays usable.
3. The data of a COPY in a script is never run as statements, also when the COPY has failed.
4. A script never continues in a new session, except through `\\c`. At the prompt, a new session is announced.
5. No branch of psql's unsupported `\\if` runs. It ends a script, and the prompt skips to the matching `\\endif`.
"""

from __future__ import annotations

import io
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Final

from txndb.client import Connection, Cursor, DataError, Error
from txndb.exceptions.sqlstate import SqlState
from txndb.shell.arguments import CommandError, substitute, switch
from txndb.shell.copydata import file_data
from txndb.shell.delimiters import DataSample
from txndb.shell.display import Display
from txndb.shell.output import format_error
from txndb.shell.script import NotTextError, Script, copy_lines, decoded
from txndb.text.lexical import code_start
from txndb.text.statements import bare_command, copies_in, copies_out, is_blank, spans, split_command

_INCLUDES_MAX: Final = 16
_CHANGES_NAMES: Final = ("CREATE", "DROP", "ALTER", "SET", "RESET")
_CHANGES_ROWS: Final = ("INSERT", "UPDATE", "DELETE", "MERGE")
"""As in psql, these are the only command tags that are shown after rows."""


class Quit(Exception):
    """The user quits the shell."""


class Failed(Exception):
    """A statement failed in a run that stops at the first error."""


class Runner:
    """One session of the shell, which collects input lines into statements and runs them on its connection.

    Results go to `display`, and all other output to `warn`. `dispatch` runs a backslash command.
    """

    def __init__(
        self,
        conn: Connection,
        display: Display,
        warn: Callable[[str], object],
        dispatch: Callable[[Runner, str], None],
    ) -> None:
        self.conn = conn
        self._wire = conn.protocol_session.wire
        """The connection to the server that the user knows of."""
        self.display = display
        self.warn = warn
        self.typed_data: Callable[[], Iterator[str]] | None = None
        """At a terminal, this function prompts for the data of a COPY."""
        self.timing = False
        self.names_stale = True
        self.variables: dict[str, str] = {}
        self.restriction = ""
        r"""The key given to `\restrict`, or "" if there is none. While it is set, other backslash commands
        are refused.
        """
        self.buffer = ""
        """The text entered so far of a statement that has not been terminated yet."""
        self.open_conditionals = 0
        r"""The number of `\if` blocks within which the prompt skips its input."""
        self.last = ""
        self.last_error = ""
        r"""The most recent error of a statement, as `\errverbose` shows it."""
        self.script = Script(())
        self._dispatch = dispatch
        self._data_file: IO[bytes] | None = None
        self._line = 0
        """The script line on which the running statement or command begins."""
        self._depth = 0

    @property
    def interactive(self) -> bool:
        """Whether the running statement was typed at a terminal."""
        return self.typed_data is not None and not self._depth

    def replace_connection(self, conn: Connection) -> None:
        """Close the connection, and continue on another."""
        self.conn.close()
        self.conn = conn
        self._wire = conn.protocol_session.wire
        self.names_stale = True
        self._set_depth(self._depth)

    def _set_depth(self, depth: int) -> None:
        self._depth = depth
        self.conn.protocol_session.reconnects = not depth

    def _announce_new_session(self) -> None:
        wire = self.conn.protocol_session.wire
        if wire is not self._wire:
            self._wire = wire
            self.warn(f"The connection was lost. You are now in a new session on {self.conn.where}.\n")

    # scripts

    def run_file(self, path: str) -> None:
        """Run a script that is in a file."""
        if self._depth >= _INCLUDES_MAX:
            raise CommandError("included script files are nested too deeply")
        with open(path, "rb") as file:
            self.run_script(Script(decoded(file, path), path))

    def run_script(self, script: Script, data_file: IO[bytes] | None = None) -> None:
        """Run a script to its end. A COPY reads `data_file` if it is given, or else the lines that follow it."""
        outer = self.script, self._data_file, self.buffer, self._line
        self.script = script
        self._data_file = data_file
        self.buffer = ""
        self._set_depth(self._depth + 1)
        try:
            for line in script:
                self.feed(line if line.endswith(("\n", "\r")) else line + "\n")
            if not is_blank(self.buffer):
                self._run_part(self.buffer, code_start(self.buffer), len(self.buffer), script.line)
        except NotTextError as error:
            self.warn(f"{error}\n")
            raise Failed from None
        finally:
            self._set_depth(self._depth - 1)
            self.script, self._data_file, self.buffer, self._line = outer

    def feed(self, line: str) -> None:
        """Append an input line to the buffer, and run any statements that it completes and any backslash
        command in it.
        """
        number = self.script.line
        text = self.buffer + line
        command = ""
        if bare_command(line) and is_blank(self.buffer):
            text = ""
            command = bare_command(line)
        elif "\\" in line:
            text, command = split_command(text)
        found, rest = spans(text) if ";" in line else ([], 0)
        self.buffer = "" if is_blank(text[rest:]) else text[rest:]
        if self.open_conditionals:
            self._skip(command)
            return
        for start, end in found:
            self._run_part(text, start, end, number)
        if _command_name(command) == "\\if":
            self._line = number
            self._skip(command)
        elif command:
            self._line = number
            self._dispatch(self, command)
            self._announce_new_session()

    def _skip(self, command: str) -> None:
        """Discard a line of a conditional block. `command` is its backslash command, if it has one."""
        self.buffer = ""
        name = _command_name(command)
        if not self.interactive:
            self.fail("\\if is not supported")
            raise Failed  # Ignore ON_ERROR_STOP: both branches would run.
        if not self.open_conditionals:
            self.fail("\\if is not supported: input is skipped until \\endif or Ctrl-C")
        if name == "\\if":
            self.open_conditionals += 1
        elif name == "\\endif":
            self.open_conditionals -= 1

    def replace_buffer(self, text: str) -> None:
        """Take text from an editor in place of the buffer, and run the statements that are complete."""
        self.buffer = ""
        for line in io.StringIO(text.rstrip() + "\n"):
            self.feed(line)

    def _run_part(self, text: str, start: int, end: int, last_line: int) -> None:
        self._line = last_line - text.count("\n", start, len(text) - 1)
        self.last = substitute(text[start:end].rstrip(), self.variables)
        self.run_inline(self.last)

    def run_inline(self, sql: str, *, take_rows: Callable[[Cursor], None] | None = None) -> bool:
        """Run a statement like `run`, and supply the data if it is a COPY … FROM STDIN.

        The data is typed at the terminal, read from the script's data file, or taken from the script lines that follow
        the statement.
        """
        if not copies_in(sql):
            return self.run(sql, take_rows=take_rows)
        if self.typed_data is not None and self.interactive:
            return self.run(sql, copy_lines(self.typed_data()))
        if self._data_file is not None:
            return self.run(sql, file_data(sql, self._data_file))
        data = copy_lines(self.script)
        done = self.run(sql, data)
        deque(data, maxlen=0)  # skip unread COPY data, so that it is not run as SQL
        return done

    def fail(self, message: str, lines_down: int = 0) -> None:
        """Report an error with its position. This ends a script, unless ON_ERROR_STOP is off."""
        self.warn(self.script.place(self._line + lines_down) + message.rstrip("\n") + "\n")
        if self.conn.lost:
            self.conn.rollback()
            self.warn("The connection was lost, and the open transaction with it.\n")
        if self.interactive and self.conn.protocol_session.needs_reconnect:
            self.warn(
                "Type \\c for a new session, without this one's role, settings, locks and temporary tables.\n"
            )
        if self.conn.broken:  # The rest of a typed line may belong to the lost transaction.
            raise Failed
        if not self.interactive and switch(self.variables.get("ON_ERROR_STOP", "on"), False):
            raise Failed

    # statements

    def run(
        self,
        sql: str,
        data: Iterable[bytes] | None = None,
        sink: Callable[[Iterable[bytes]], None] | None = None,
        *,
        take_rows: Callable[[Cursor], None] | None = None,
    ) -> bool:
        """Run a statement, show its outcome and return whether it succeeded. COPY reads `data` or writes to `sink`.

        `take_rows` receives a result's rows instead of the display.
        """
        started = time.perf_counter() - self.display.paged_s
        done = False
        try:
            try:
                self._send(sql, data, sink, take_rows or self.display.show)
            finally:
                self._announce_new_session()
                for notice in self.conn.notices:
                    self.warn(f"{self.script.place(self._line)}{notice}\n")
            done = True
        except Error as error:
            self.last_error = format_error(error, sql, verbose=True)
            self.fail(format_error(error, sql), sql.count("\n", 0, error.position))
        except BrokenPipeError:
            raise
        except OSError as error:
            self.fail(explain(error))
        except KeyboardInterrupt as interrupt:
            self.warn("\n".join(getattr(interrupt, "__notes__", ["canceled"])) + "\n")
            if not self.interactive:
                raise Failed from None
        if self.timing:
            self.warn(f"Time: {(time.perf_counter() - self.display.paged_s - started) * 1000:.3f} ms\n")
        return done

    def _send(
        self,
        sql: str,
        data: Iterable[bytes] | None,
        sink: Callable[[Iterable[bytes]], None] | None,
        take_rows: Callable[[Cursor], None],
    ) -> None:
        if data is not None:
            sample = DataSample(data)
            try:
                self._tag(self.conn.copy_in(sql, sample))
            except DataError as error:
                if error.sqlstate == SqlState.CHARACTER_NOT_IN_REPERTOIRE and not error.hint:
                    error.hint = (
                        "If the data is not UTF-8, specify its encoding: COPY … WITH (ENCODING 'WIN1252')."
                    )
                error.hint = error.hint or sample.delimiter_hint(sql, error)
                raise
            for warning in sample.warnings(sql, self.conn):
                self.warn(f"{self.script.place(self._line)}{warning}\n")
        elif sink is not None:
            sink(self.conn.copy_out(sql))
        elif copies_out(sql):
            for chunk in self.conn.copy_out(sql):
                self.display.write(chunk.decode(errors="surrogateescape"))
        else:
            cursor = self.conn.execute(sql)
            self._announce_new_session()
            self._show(cursor, take_rows)

    def _show(self, cursor: Cursor, take_rows: Callable[[Cursor], None]) -> None:
        more: bool | None = True
        while more:
            if cursor.description is not None:
                take_rows(cursor)
                if cursor.statusmessage.startswith(_CHANGES_ROWS):
                    self._tag(cursor.statusmessage)
            elif cursor.statusmessage:
                self.names_stale |= cursor.statusmessage.startswith("SELECT")  # CREATE TABLE AS
                self._tag(cursor.statusmessage)
            more = cursor.nextset()

    def _tag(self, tag: str) -> None:
        self.names_stale |= tag.startswith(_CHANGES_NAMES)
        if self.interactive or self.display.options.is_human_readable:
            self.warn(f"{tag}\n")


def _command_name(command: str) -> str:
    return "".join(command.rstrip("; ").split(maxsplit=1)[:1])


def explain(error: OSError) -> str:
    """Format an `OSError` with its file name."""
    return f"{error.filename or 'cannot read or write'}: {error.strerror or error}"
