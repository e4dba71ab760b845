"""The destination and format of results, which \\o and \\pset change."""

from __future__ import annotations

from collections.abc import Callable
from io import FileIO

from txndb.client import Cursor
from txndb.shell.arguments import CommandError, switch
from txndb.shell.output import FORMATS, PrintOptions, format_result


class Display:
    """Writes results in the current format. `echo` always writes to the standard output."""

    def __init__(self, style: str, echo: Callable[[str], object]) -> None:
        self.echo = echo
        self.options = PrintOptions(
            format="table" if style == "vertical" else style, expanded=style == "vertical"
        )
        self._file: FileIO | None = None

    def write(self, text: str) -> None:
        """Write text to the current destination of results."""
        if self._file is None:
            self.echo(text)
            return
        left = memoryview(text.encode())
        while left:
            left = left[self._file.write(left) :]

    def show(self, cursor: Cursor) -> None:
        """Write the rows of a result."""
        self.write(format_result(cursor, self.options.style, self.options))

    def redirect(self, path: str) -> None:
        """Send results to a file; without one, to the standard output again."""
        old, self._file = self._file, FileIO(path, "w") if path else None
        if old is not None:
            old.close()

    def describe(self, name: str) -> str:
        """Return a line that shows an option and its value."""
        value = getattr(self.options, name)
        return f"{name} is {('on' if value else 'off') if isinstance(value, bool) else repr(value)}.\n"

    def set(self, name: str, value: str | None) -> None:
        """Change an option. A boolean option without a value is toggled."""
        if name not in PrintOptions.__struct_fields__:
            raise CommandError(
                f"unknown option {name}: there are {', '.join(PrintOptions.__struct_fields__)}"
            )
        now = getattr(self.options, name)
        if isinstance(now, bool):
            setattr(self.options, name, switch(value or "", now))
        elif value is not None:
            if name == "format":
                value = "table" if value == "aligned" else value
                if value not in FORMATS:
                    raise CommandError(f"unknown format {value}: there are {', '.join(FORMATS)}")
            setattr(self.options, name, value)
