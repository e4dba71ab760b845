"""The destination and format of results, which \\o and \\pset change."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from io import FileIO
from typing import Final

from txndb.client import Cursor
from txndb.shell.arguments import CommandError, switch
from txndb.shell.output import FORMATS, PrintOptions, format_result
from txndb.shell.pager import fits, pager_command, run_pager

CHOICES: Final = {"format": FORMATS, "expanded": ("on", "off", "auto"), "pager": ("on", "off", "always")}


class Display:
    """Writes results in the current format.

    `echo` always writes to the standard output. `screen_size` is given if that is a terminal with a user at it.
    """

    def __init__(
        self,
        style: str,
        echo: Callable[[str], object],
        screen_size: Callable[[], os.terminal_size] | None = None,
    ) -> None:
        self.echo = echo
        self.options = PrintOptions(expanded="on") if style == "vertical" else PrintOptions(format=style)
        self.paged_s = 0.0
        """The time that the user has spent in the pager, which \\timing leaves out."""
        self._screen_size = screen_size
        self._file: FileIO | None = None

    def write(self, text: str) -> None:
        """Write text to the current destination of results. Surrogate escapes stand for bytes of binary COPY."""
        if self._file is None:
            self.echo(text)
            return
        left = memoryview(text.encode(errors="surrogateescape"))
        while left:
            left = left[self._file.write(left) :]

    def _screen(self) -> os.terminal_size | None:
        """Return the size of the terminal, if results go to one."""
        return self._screen_size() if self._screen_size is not None and self._file is None else None

    @property
    def is_on_screen(self) -> bool:
        return self._screen() is not None

    def format(self, cursor: Cursor, options: PrintOptions) -> str:
        """Format the rows of a result for the current destination."""
        screen = self._screen()
        return format_result(cursor, options, screen.columns if screen else 0)

    def show(self, cursor: Cursor) -> None:
        """Write the rows of a result."""
        self.page(self.format(cursor, self.options))

    def page(self, text: str) -> None:
        """Write text like `write`, but through the pager if it goes to a terminal and does not fit."""
        screen = self._screen()
        mode = self.options.pager
        if screen and mode != "off" and (mode == "always" or not fits(text, screen)):
            is_table = self.options.style == "table" and "-+-" in text and "-[ RECORD 1 ]" not in text
            command = pager_command()
            began_s = time.perf_counter()
            if command and run_pager(command, text, wrap=not is_table):
                self.paged_s += time.perf_counter() - began_s
                return
        self.write(text)

    def redirect(self, path: str) -> None:
        """Send results to the file at `path`, or back to standard output if `path` is empty."""
        old = self._file
        self._file = FileIO(path, "w") if path else None
        if old is not None:
            old.close()

    @contextmanager
    def redirected(self, path: str) -> Iterator[None]:
        """Send the results of a block to the file at `path`. An empty path keeps the current destination."""
        outer = self._file
        if path:
            self._file = FileIO(path, "w")
        try:
            yield
        finally:
            if path:
                self.redirect("")
                self._file = outer

    @contextmanager
    def restoring_options(self) -> Iterator[None]:
        """Undo a block's changes to the options."""
        outer = self.options
        self.options = copy(outer)
        try:
            yield
        finally:
            self.options = outer

    def describe(self, name: str) -> str:
        """Return a line that shows an option and its value."""
        value = getattr(self.options, name)
        if isinstance(value, bool):
            return f"{name} is {'on' if value else 'off'}.\n"
        return f"{name} is {value if name in ('expanded', 'pager') else repr(value)}.\n"

    def set(self, name: str, value: str | None) -> None:
        r"""Set the `\pset` option `name`. If `value` is None, an on/off option is toggled."""
        if name not in PrintOptions.__struct_fields__:
            raise CommandError(
                f"unknown option {name}: expected one of {', '.join(PrintOptions.__struct_fields__)}"
            )
        now = getattr(self.options, name)
        if isinstance(now, bool):
            setattr(self.options, name, switch(value or "", now))
        elif name in ("expanded", "pager"):
            word = (value or "").lower()
            if word not in CHOICES[name]:
                word = _on_or_off(word, now in ("on", "always"), CHOICES[name])
            setattr(self.options, name, word)
        elif value is not None:
            if name == "format":
                value = "table" if value == "aligned" else value
                if value not in FORMATS:
                    raise CommandError(f"unknown format {value}: expected one of {', '.join(FORMATS)}")
            setattr(self.options, name, value)


def _on_or_off(word: str, now: bool, choices: tuple[str, ...]) -> str:
    try:
        return "on" if switch(word, now) else "off"
    except CommandError:
        raise CommandError(f"expected on, off or {choices[-1]}, not {word}") from None
