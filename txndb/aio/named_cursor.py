"""Named cursors for asyncio, whose results stay on the server until they are fetched."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Self

from txndb.aio.cursor import Cursor, CursorConnection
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

    async def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        self._forget()
        self._hold(await self._open().in_turn(self._declared.declare(sql, parameters)))
        return self

    async def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Self:
        raise not_for_named_cursors("executemany")

    async def _fetch_ahead(self, count: int | None) -> None:
        """Fetch until `count` rows are unread, or all rows if it is None or negative."""
        missing = None if count is None or count < 0 else count - self._unread_count
        if missing is None or missing > 0:
            self._hold_more(await self._open().in_turn(self._declared.fetch(missing)))

    async def fetchone(self) -> Row | None:
        await self._fetch_ahead(1)
        return self._one()

    async def fetchmany(self, size: int | None = None) -> list[Row]:
        await self._fetch_ahead(self.arraysize if size is None else size)
        return self._many(size)

    async def fetchall(self) -> list[Row]:
        await self._fetch_ahead(None)
        return self._all()

    async def fetch_text(self) -> list[tuple[str | None, ...]]:
        await self._fetch_ahead(None)
        return self._texts()

    async def fetch_arrow_table(self) -> Any:
        await self._fetch_ahead(None)
        return self._arrow_table()

    async def fetch_df(self) -> Any:
        await self._fetch_ahead(None)
        return self._data_frame()

    async def scroll(self, value: int, mode: str = "relative") -> None:
        """Move by `value` rows, or to that row if `mode` is "absolute"."""
        self._at += await self._open().in_turn(self._declared.move(value, mode, self._unread_count))

    async def close(self) -> None:
        connection = self._connection
        self._close()
        if connection is not None:
            await connection.in_turn(self._declared.close())

    def __aiter__(self) -> Self:
        self._open()
        return self

    async def __anext__(self) -> Row:
        if not self._unread_count:
            await self._fetch_ahead(max(1, self.itersize))
        if not self._unread_count:
            raise StopAsyncIteration
        return self._many(1)[0]

    async def __aexit__(self, *_: object) -> None:
        await self.close()
