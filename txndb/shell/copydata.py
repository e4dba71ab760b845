"""Reads the data of COPY … FROM STDIN from a file, including files saved by Windows and by spreadsheets.

A file with a byte-order mark for UTF-16, UTF-32 or UTF-8 is sent as UTF-8 without the mark. Any other file is sent
unchanged, and the statement's ENCODING says what it holds.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from typing import IO, Final

from txndb.client import DataError
from txndb.exceptions.sqlstate import SqlState
from txndb.text.lexical import without_comments

_PIECE_BYTES: Final = 64 * 1024
_MARKS: Final = (
    (codecs.BOM_UTF8, "UTF-8", "utf-8"),
    (codecs.BOM_UTF32_LE, "UTF-32", "utf-32-le"),
    (codecs.BOM_UTF32_BE, "UTF-32", "utf-32-be"),
    (codecs.BOM_UTF16_LE, "UTF-16", "utf-16-le"),
    (codecs.BOM_UTF16_BE, "UTF-16", "utf-16-be"),
)
"""Each byte-order mark with its encoding and Python codec. UTF-32 precedes UTF-16, whose mark is a prefix of it."""
_ENCODING: Final = re.compile(r"\bencoding\s+'?([\w-]+)", re.IGNORECASE)


def marked_as(first: bytes) -> str:
    """Return the encoding that a file's byte-order mark indicates, or ""."""
    return next((name for mark, name, _ in _MARKS if first.startswith(mark)), "")


def file_data(sql: str, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the contents of `file` in chunks, as data for the COPY statement `sql`.

    A file with a byte-order mark is converted to UTF-8 without the mark. Raise `DataError` if its contents or the
    statement's ENCODING contradict the mark, or if it looks like UTF-16 without a mark.
    """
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
            sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE,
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
        message = f"the data is marked as {name} text, but is not valid in that encoding"
        raise DataError(message, sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE) from None


def _must_agree(sql: str, name: str) -> None:
    """Refuse a file with a byte-order mark if the statement names another encoding than UTF-8."""
    declared = _ENCODING.search(without_comments(sql))
    if declared is not None and declared[1].lower().replace("-", "") not in ("utf8", "unicode"):
        raise DataError(
            f"the file's byte-order mark indicates {name}, but the COPY statement specifies ENCODING {declared[1]}",
            hint="Omit ENCODING: the file's byte-order mark determines the encoding.",
            sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE,
        )
