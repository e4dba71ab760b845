"""Named cursors, whose results stay on the server until they are fetched."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from txndb.client.cursor import Cursor, CursorConnection
from txndb.client.declared import ITERATION_ROWS, DeclaredCursor, not_for_named_cursors
from txndb.client.placeholders import Parameters
from txndb.client.queries import Query
from txndb.client.results import Row
from txndb.client.rows import RowFormat


class NamedCursor(Cursor):
    """The cursor that `Connection.cursor` returns for a name. Iteration fetches `itersize` rows at a time."""

    def __init__(
        self, connection: CursorConnection, row_format: RowFormat | None, declared: DeclaredCursor
    ) -> None:
        super().__init__(connection, row_format)
        self._declared = declared
        self.name = declared.name
        self.itersize = ITERATION_ROWS

    @property
    def scrollable(self) -> bool | None:
        return self._declared.scrollable

    @property
    def withhold(self) -> bool:
        return self._declared.withhold

    @property
    def rownumber(self) -> int | None:
        return None if self._columns is None else self._declared.position - self._unread_count

    def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        self._forget()
        self._hold(self._open().in_turn(self._declared.declare(sql, parameters)))
        return self

    def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Self:
        raise not_for_named_cursors("executemany")

    def _fetch_ahead(self, count: int | None) -> None:
        """Fetch until `count` rows are unread, or all rows if it is None or negative."""
        missing = None if count is None or count < 0 else count - self._unread_count
        if missing is None or missing > 0:
            self._hold_more(self._open().in_turn(self._declared.fetch(missing)))

    def fetchone(self) -> Row | None:
        self._fetch_ahead(1)
        return self._one()

    def fetchmany(self, size: int | None = None) -> list[Row]:
        self._fetch_ahead(self.arraysize if size is None else size)
        return self._many(size)

    def fetchall(self) -> list[Row]:
        self._fetch_ahead(None)
        return self._all()

    def fetch_text(self) -> list[tuple[str | None, ...]]:
        self._fetch_ahead(None)
        return self._texts()

    def fetch_arrow_table(self) -> Any:
        self._fetch_ahead(None)
        return self._arrow_table()

    def fetch_df(self) -> Any:
        self._fetch_ahead(None)
        return self._data_frame()

    def scroll(self, value: int, mode: str = "relative") -> None:
        """Move by `value` rows, or to that row if `mode` is "absolute"."""
        self._at += self._open().in_turn(self._declared.move(value, mode, self._unread_count))

    def close(self) -> None:
        connection = self._connection
        self._close()
        if connection is not None:
            connection.in_turn(self._declared.close())

    def __iter__(self) -> Self:
        self._open()
        return self

    def __next__(self) -> Row:
        if not self._unread_count:
            self._fetch_ahead(max(1, self.itersize))
        if not self._unread_count:
            raise StopIteration
        return self._many(1)[0]

    next = __next__
