"""The COPY statement behind `cursor.copy`, for both drivers, and the conversion of its rows in the text format.

Invariants:
1. A COPY … FROM STDIN stores its rows only if its block ends without an exception.
2. After the block, the connection can take the next statement.
3. Rows are converted only if the statement uses the text format with its default options. In any other format, the
   server could read the same bytes as different values.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import takewhile
from typing import Any, Final, NoReturn
from uuid import UUID

from txndb.client.errors import DataError, Error, NotSupportedError, ProgrammingError
from txndb.client.loading import RowLoader, row_loader
from txndb.client.oids import ARRAY_OF, TYPE_OIDS
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ProtocolSession
from txndb.client.queries import Query, query_text
from txndb.client.results import Row
from txndb.client.values import BYTEA_OID, adapt, text_bytes
from txndb.client.wire import OpenCopy
from txndb.exceptions.sqlstate import SqlState
from txndb.text.scripts import code_pieces, split_script

CHUNK_BYTES: Final = 64 * 1024
"""Written data is collected until it has this size, and is sent in messages of at most this size."""

_FORMAT_WORDS: Final = frozenset(
    ("csv", "binary", "delimiter", "delimiters", "null", "default", "header", "encoding")
)
_ESCAPES: Final = (("\\", "\\\\"), ("\t", "\\t"), ("\n", "\\n"), ("\r", "\\r"))
_UNESCAPES: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_BACKSLASH: Final = ord("\\")
_ESCAPED: Final = re.compile(rb"\\(.)")


class CopyStatement:
    """One COPY from its start to its end. Its coroutines must run in the connection's turn."""

    def __init__(
        self,
        session: ProtocolSession,
        sql: Query,
        parameters: Parameters | None,
        on_end: Callable[[str], None],
    ) -> None:
        """`on_end` receives the command tag."""
        if parameters:
            raise NotSupportedError(
                "COPY takes no parameters: put the values into the statement with psycopg.sql.Literal",
                sqlstate=SqlState.FEATURE_NOT_SUPPORTED,
            )
        self._session = session
        self._sql = query_text(sql)
        self._on_end = on_end
        self._copy: OpenCopy | None = None
        self._has_plain_rows = _has_default_format(self._sql)
        self._type_count: int | None = None
        self._load_row: RowLoader | None = None
        self._unsent = bytearray()
        self.chunks: deque[bytes] = deque()
        """The data that was received and not read yet. A server sends a chunk for each row."""

    async def begin(self) -> None:
        words = [piece.text.lower() for piece in code_pieces(self._sql)]
        if words[:1] != ["copy"] or {"stdin", "stdout"}.isdisjoint(words) or len(split_script(self._sql)) > 1:
            raise ProgrammingError(
                "copy() needs one COPY … FROM STDIN or TO STDOUT: use execute() for the rest"
            )
        self._copy = await self._session.begin_copy(self._sql)

    async def end(self, error: BaseException | None) -> None:
        """Complete the statement, or abort it if its block has raised `error`."""
        copy = self._copy
        assert copy is not None
        try:
            if error is None:
                await self._complete(copy)
        finally:
            self._copy = None
            self.chunks.clear()
            with suppress(Error):
                await self._session.abort_copy(copy)

    async def _complete(self, copy: OpenCopy) -> None:
        if copy.takes_data:
            await self.flush()
            await self._session.finish_copy_in(copy)
        else:
            while await self._session.receive_copy_data(copy):  # Canceling would fail the transaction.
                pass
        self._on_end(copy.tag)

    def _current(self, *, writes: bool) -> OpenCopy:
        if self._copy is None:
            raise ProgrammingError("a COPY can be used only inside its with block")
        if self._copy.takes_data != writes:
            raise ProgrammingError(
                "a COPY … TO STDOUT cannot be written" if writes else "a COPY … FROM STDIN cannot be read"
            )
        return self._copy

    def _must_have_plain_rows(self) -> None:
        if not self._has_plain_rows:
            raise ProgrammingError(
                "rows need COPY's default text format: remove the statement's options, or use write() and read()"
            )

    def set_types(self, types: Sequence[int | str]) -> None:
        self._load_row = row_loader([self._session.loaders.of(_type_oid(name)) for name in types])
        self._type_count = len(types)

    def _refuse_width(self, width: int) -> NoReturn:
        raise DataError(f"the row has {width} values, but set_types() has named {self._type_count}")

    # writing

    def add_data(self, data: str | bytes | bytearray | memoryview) -> bool:
        """Collect data, and return whether it is time to `flush`."""
        self._current(writes=True)
        self._unsent += text_bytes(data) if isinstance(data, str) else data
        return len(self._unsent) >= CHUNK_BYTES

    def add_row(self, row: Sequence[Any]) -> bool:
        """Collect a row like `add_data`."""
        if not (self._has_plain_rows and self._copy and self._copy.takes_data):
            self._must_have_plain_rows()
            self._current(writes=True)
        if type(row) is not tuple and type(row) is not list:
            if isinstance(row, str | bytes | dict):
                raise ProgrammingError(f"a row must be a sequence of values, not {type(row).__name__}")
            row = list(row)
        try:
            fields = []
            for value in row:
                fields.append(_FIELD_FORMATS.get(type(value), _field)(value))
        except ValueError:  # `repr` refuses an integer of more than 4,300 digits.
            fields = list(map(_field, row))
        if self._type_count is not None and self._type_count != len(fields):
            self._refuse_width(len(fields))
        self._unsent += text_bytes("\t".join(fields) + "\n")
        return len(self._unsent) >= CHUNK_BYTES

    async def flush(self) -> None:
        copy = self._current(writes=True)
        data = self._unsent
        self._unsent = bytearray()
        for start in range(0, len(data), CHUNK_BYTES):
            await self._session.send_copy_data(copy, bytes(data[start : start + CHUNK_BYTES]))

    # reading

    async def read(self) -> bytes:
        """Return the next chunk of data, or nothing at the end. A caller may as well take one of `chunks` itself."""
        copy = self._current(writes=False)
        if not self.chunks:
            self.chunks += await self._session.receive_copy_data(copy)
        return self.chunks.popleft() if self.chunks else b""

    async def read_row(self) -> Row | None:
        """Return the next row, or None at the end."""
        self._must_have_plain_rows()
        data = b""
        while chunk := await self.read():
            line, line_end, rest = (data := data + chunk).partition(b"\n")
            if line_end:
                if rest:
                    self.chunks.appendleft(rest)
                return self._row_of(line)
        return None

    def take_row(self) -> Row | None:
        """Return the next row if it is the next of `chunks`, which needs no turn. Otherwise call `read_row`."""
        if self.chunks and self._has_plain_rows:
            line, line_end, rest = self.chunks[0].partition(b"\n")
            if line_end and not rest:
                self.chunks.popleft()
                return self._row_of(line)
        return None

    def _row_of(self, line: bytes) -> Row:
        assert self._copy is not None
        fields: Sequence[bytes | None] = line.split(b"\t") if self._copy.column_count else ()
        if _BACKSLASH in line:
            fields = list(map(_unescaped, line.split(b"\t")))
        if self._type_count is not None and self._type_count != len(fields):
            self._refuse_width(len(fields))
        if self._load_row is None:
            self._load_row = row_loader([bytes.decode] * len(fields))
        return self._load_row(fields)


def _has_default_format(sql: str) -> bool:
    """Return whether a COPY has no option that changes how its rows look."""
    words = []
    depth = 0
    is_in_options = False
    for piece in code_pieces(sql):
        word = piece.text.lower()
        depth += (word == "(") - (word == ")")
        is_in_options |= not depth and word in ("stdin", "stdout")
        if is_in_options or (word == "binary" and not depth):
            words.append(word.strip("'\""))
    return _FORMAT_WORDS.isdisjoint(takewhile(lambda word: word != "where", words))


def _type_oid(name: int | str) -> int:
    if isinstance(name, int):
        return name
    oid = TYPE_OIDS.get(name.removesuffix("[]"))
    if oid is None:
        raise ProgrammingError(f"set_types() does not know the type {name!r}: give its OID, or 'text'")
    return ARRAY_OF[oid] if name.endswith("[]") else oid


def _field(value: object) -> str:
    oid, raw = adapt(value)
    if raw is None:
        return "\\N"
    return "\\\\x" + raw.hex() if oid == BYTEA_OID else _escaped(raw.decode())


def _escaped(text: str) -> str:
    if "\\" in text or not text.isprintable():
        for special, escape in _ESCAPES:
            text = text.replace(special, escape)
    return text


_FIELD_FORMATS: Final[dict[type, Callable[[Any], str]]] = {
    str: _escaped,
    int: repr,
    float: repr,
    Decimal: str,
    UUID: str,
}
"""The types whose text needs no detour through `adapt`."""


def _unescaped(field: bytes) -> bytes | None:
    if field == b"\\N":
        return None
    if _BACKSLASH not in field:
        return field
    return _ESCAPED.sub(lambda escape: _UNESCAPES.get(escape[1], escape[1]), field)
