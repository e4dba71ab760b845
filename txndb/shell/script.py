"""Reads the lines of a script unchanged, and tracks the current line number."""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Iterator

from txndb.shell.copydata import marked_as


class NotTextError(Exception):
    """A script is not valid UTF-8 text."""


class Script:
    """An iterator over a script's lines that tracks the line number. `name` is its file name, or "" for typed input."""

    def __init__(self, lines: Iterable[str], name: str = "") -> None:
        self.name = name
        self.line = 0
        self._lines = iter(lines)

    def __iter__(self) -> Script:
        return self

    def __next__(self) -> str:
        line = next(self._lines)
        self.line += 1
        return line

    def place(self, line: int) -> str:
        """Return the "file:line: " prefix of a message about that line."""
        return f"{self.name}:{line}: " if self.name else ""


def decoded(file: Iterable[bytes], name: str) -> Iterator[str]:
    """Decode UTF-8 lines and drop a byte-order mark. Line endings are preserved, because inside a literal they are
    data."""
    for number, raw in enumerate(_lines(file), 1):
        if number == 1:
            _must_be_narrow(raw, name)
            raw = raw.removeprefix(codecs.BOM_UTF8)
        try:
            yield raw.decode()
        except UnicodeDecodeError as error:
            raise NotTextError(
                f"{name}:{number}: this is not UTF-8 text (byte 0x{raw[error.start]:02x}); save it as UTF-8,"
                " or convert it, as with: iconv -f WINDOWS-1252 -t UTF-8"
            ) from None


def _lines(file: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a file's lines. In a file without any line feed, a carriage return ends a line."""
    for number, raw in enumerate(file):
        yield from (raw,) if number or raw.endswith(b"\n") else raw.splitlines(keepends=True)


def _must_be_narrow(first: bytes, name: str) -> None:
    unmarked = {0: "UTF-16BE", 1: "UTF-16LE"}.get(first.find(0), "UTF-8")
    encoding = marked_as(first) or unmarked
    if encoding != "UTF-8":
        raise NotTextError(
            f"{name}: this is {encoding} text; save it as UTF-8, or convert it: iconv -f {encoding} -t UTF-8"
        )


def copy_lines(lines: Iterator[str]) -> Iterator[bytes]:
    r"""Yield `lines` as encoded COPY data, up to the end-of-data marker `\.` or the end of the input."""
    for line in lines:
        if line.rstrip("\r\n") == "\\.":
            return
        yield line.encode() if line.endswith("\n") else f"{line}\n".encode()
