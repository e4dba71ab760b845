"""Cursors for asyncio. Their methods work like those of `txndb.Cursor`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol, Self

from txndb.aio.copy_block import Copy, CopyConnection
from txndb.client.copying import CopyStatement
from txndb.client.placeholders import Parameters, call_of
from txndb.client.queries import Query
from txndb.client.results import Results, ResultsConnection, Row
from txndb.client.wire import RawResult


class CursorConnection(ResultsConnection, CopyConnection, Protocol):
    """The interface that a cursor needs from its connection."""

    async def run(self, sql: Query, parameters: Parameters | None) -> list[RawResult]: ...
    async def run_many(self, sql: Query, rows: Iterable[Parameters]) -> list[RawResult]: ...
    async def run_script(self, script: Query) -> None: ...
    def new_copy(
        self, sql: Query, parameters: Parameters | None, on_end: Callable[[str], None]
    ) -> CopyStatement: ...
    async def commit(self) -> None: ...
    async def rollback(self) -> None: ...
    async def close(self) -> None: ...


class Cursor(Results[CursorConnection]):
    """A cursor that `Connection.cursor` returns. Cursors of one connection share its transaction."""

    async def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        self._forget()
        self._hold(await self._open().run(sql, parameters))
        return self

    async def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Self:
        self._forget()
        self._hold_counts(await self._open().run_many(sql, rows))
        return self

    async def executescript(self, script: Query) -> Self:
        self._forget()
        await self._open().run_script(script)
        return self

    def copy(self, sql: Query, parameters: Parameters | None = None) -> Copy:
        connection = self._open()
        self._forget()
        return Copy(connection, connection.new_copy(sql, parameters, self._hold_tag))

    async def callproc(self, name: str, parameters: Sequence[Any] = ()) -> Sequence[Any]:
        await self.execute(call_of(name, len(parameters)), parameters)
        return parameters

    async def fetchone(self) -> Row | None:
        return self._one()

    async def fetchmany(self, size: int | None = None) -> list[Row]:
        return self._many(size)

    async def fetchall(self) -> list[Row]:
        return self._all()

    async def fetch_text(self) -> list[tuple[str | None, ...]]:
        return self._texts()

    async def fetch_arrow_table(self) -> Any:
        return self._arrow_table()

    async def fetch_df(self) -> Any:
        return self._data_frame()

    async def close(self) -> None:
        self._close()

    def __aiter__(self) -> Self:
        self._must_have_rows()
        return self

    async def __anext__(self) -> Row:
        position = self._at
        row = self._one()
        if self._at == position:
            raise StopAsyncIteration
        return row  # type: ignore[return-value]

    async def __aenter__(self) -> Self:
        self._open()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._close()
