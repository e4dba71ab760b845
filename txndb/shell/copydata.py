"""The data of a COPY … FROM STDIN that comes from a file: files as Windows and spreadsheets save them load like others.

A file says by its first bytes (the byte-order mark) that it is UTF-16, UTF-32 or UTF-8; its text is sent as UTF-8,
without the mark. Any other is sent as it is: the statement's ENCODING says what it holds.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import IO, Final

from txndb.client import DataError

_PIECE_BYTES: Final = 64 * 1024
_MARKS: Final = (
    (codecs.BOM_UTF8, "UTF-8", "utf-8"),
    (codecs.BOM_UTF32_LE, "UTF-32", "utf-32-le"),
    (codecs.BOM_UTF32_BE, "UTF-32", "utf-32-be"),
    (codecs.BOM_UTF16_LE, "UTF-16", "utf-16-le"),
    (codecs.BOM_UTF16_BE, "UTF-16", "utf-16-be"),
)
"""Marks, what they stand for, and Python's codec; the longer before those that they begin with."""
_ENCODING: Final = re.compile(r"\bencoding\s+'?([\w-]+)", re.IGNORECASE)


def marked_as(first: bytes) -> str:
    """The encoding that the first bytes of a file name, if any."""
    return next((name for mark, name, _ in _MARKS if first.startswith(mark)), "")


def file_data(sql: str, file: IO[bytes]) -> Iterator[bytes]:
    """What to send for a statement; `DataError` where the file is not what it or the statement says."""
    first = file.read(_PIECE_BYTES)
    for mark, name, codec in _MARKS:
        if first.startswith(mark):
            _must_agree(sql, name)
            rest = _pieces(first[len(mark) :], file)
            yield from rest if name == "UTF-8" else _as_utf8(rest, name, codec)
            return
    if b"\0" in first[:4]:
        raise DataError(
            "the data looks like UTF-16 text without a byte-order mark",
            hint="Convert the file to UTF-8.",
            sqlstate="22021",
        )
    yield from _pieces(first, file)


def _pieces(first: bytes, file: IO[bytes]) -> Iterator[bytes]:
    while first:
        yield first
        first = file.read(_PIECE_BYTES)


def _as_utf8(pieces: Iterator[bytes], name: str, codec: str) -> Iterator[bytes]:
    decoder = codecs.getincrementaldecoder(codec)()
    try:
        for piece in pieces:
            yield decoder.decode(piece).encode()
        decoder.decode(b"", final=True)
    except UnicodeError:
        message = f"the data is marked as {name} text, and holds something else"
        raise DataError(message, sqlstate="22021") from None


def _must_agree(sql: str, name: str) -> None:
    """Refuse a file that says to be Unicode for a statement that says otherwise."""
    declared = _ENCODING.search(sql)
    if declared is not None and declared[1].lower().replace("-", "") not in ("utf8", "unicode"):
        raise DataError(
            f"the data is marked as {name} text, and the statement says it is {declared[1]}",
            hint="Leave out ENCODING: the mark is enough.",
            sqlstate="22021",
        )
