"""Query results that an embedded node passes to the driver as Arrow tables, instead of sending rows through the socket.

If the program fetches them as rows, they are encoded on demand with the node's own DataRow encoder, and parsed as
usual. So they are identical to rows that came through the socket.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, cast

from txndb.pgwire import backend
from txndb.pgwire.row_reader import RawRow

if TYPE_CHECKING:
    from txndb.sql.executor.operators.columnar import ArrowRows

CHUNK_ROWS: Final = 1024


class HandedRows:
    """A lazy substitute for the list of a result's raw rows. `encode` converts rows to DataRow messages."""

    def __init__(self, rows: ArrowRows, encode: Callable[[Any], bytes]) -> None:
        self.table = rows.table
        """The values in the node's internal representation."""
        self._rows = rows
        self._encode = encode
        self._first = -1
        self._chunk: list[RawRow] = []

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[RawRow]:
        return chain.from_iterable(map(self._chunk_at, range(0, len(self), CHUNK_ROWS)))

    def __getitem__(self, wanted: int | slice) -> RawRow | list[RawRow]:
        if isinstance(wanted, int):
            return self._chunk_at(wanted - wanted % CHUNK_ROWS)[wanted % CHUNK_ROWS]
        start, stop, _ = wanted.indices(len(self))
        rows = []
        while start < stop:
            first = start - start % CHUNK_ROWS
            rows += self._chunk_at(first)[start - first : stop - first]
            start = first + CHUNK_ROWS
        return rows

    def _chunk_at(self, first: int) -> list[RawRow]:
        """Return up to CHUNK_ROWS rows starting at row `first`. The last chunk is cached, so `fetchone` does not
        re-encode it.
        """
        if first != self._first:
            data = self._encode(self._rows[first : first + CHUNK_ROWS])
            messages = cast(list[backend.DataRow], backend.BackendParser().feed(data))
            self._first = first
            self._chunk = [tuple(message.values) for message in messages]
        return self._chunk
