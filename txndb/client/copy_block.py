"""The object that `Cursor.copy` returns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Protocol, Self, TypeVar

from txndb.client.copying import CopyStatement
from txndb.client.results import Row
from txndb.client.waiting import Steps

T = TypeVar("T")


class CopyConnection(Protocol):
    """The interface that a COPY needs from its connection."""

    def in_turn(self, steps: Steps[T]) -> T: ...


class Copy:
    """A COPY that runs during a `with` block. The connection refuses other statements meanwhile."""

    def __init__(self, connection: CopyConnection, statement: CopyStatement) -> None:
        self._connection = connection
        self._statement = statement

    def set_types(self, types: Sequence[int | str]) -> None:
        """Give the columns' types by name or OID. Without them, the rows that are read consist of strings."""
        self._statement.set_types(types)

    def write(self, data: str | bytes | bytearray | memoryview) -> None:
        """Send data in the statement's format. It need not end with a row."""
        if self._statement.add_data(data):
            self._connection.in_turn(self._statement.flush())

    def write_row(self, row: Sequence[Any]) -> None:
        """Send a row, whose values are converted like parameters."""
        if self._statement.add_row(row):
            self._connection.in_turn(self._statement.flush())

    def read(self) -> bytes:
        """Return the next chunk of data, which is empty at the end."""
        chunks = self._statement.chunks
        return chunks.popleft() if chunks else self._connection.in_turn(self._statement.read())

    def read_row(self) -> Row | None:
        """Return the next row, or None at the end."""
        row = self._statement.take_row()
        return self._connection.in_turn(self._statement.read_row()) if row is None else row

    def rows(self) -> Iterator[Row]:
        """Yield the remaining rows."""
        while (row := self.read_row()) is not None:
            yield row

    def __iter__(self) -> Iterator[bytes]:
        while data := self.read():
            yield data

    def __enter__(self) -> Self:
        self._connection.in_turn(self._statement.begin())
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._connection.in_turn(self._statement.end(error))
