"""PEP 249 cursors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from types import TracebackType
from typing import Any, Protocol, Self

from txndb.client.copy_block import Copy, CopyConnection
from txndb.client.copying import CopyStatement
from txndb.client.placeholders import Parameters, call_of
from txndb.client.queries import Query
from txndb.client.results import Results, ResultsConnection, Row
from txndb.client.wire import RawResult


class CursorConnection(ResultsConnection, CopyConnection, Protocol):
    """The interface that a cursor needs from its connection."""

    def run(self, sql: Query, parameters: Parameters | None) -> list[RawResult]: ...
    def run_many(self, sql: Query, rows: Iterable[Parameters]) -> list[RawResult]: ...
    def run_script(self, script: Query) -> None: ...
    def new_copy(
        self, sql: Query, parameters: Parameters | None, on_end: Callable[[str], None]
    ) -> CopyStatement: ...
    def commit(self) -> None: ...
    def rollback(self) -> None: ...
    def close(self) -> None: ...


class Cursor(Results[CursorConnection]):
    """A cursor that `Connection.cursor` returns. Cursors of one connection share its transaction."""

    def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        """Run a statement. Without parameters, `sql` may hold several statements, and `nextset` moves between their
        results.
        """
        self._forget()
        self._hold(self._open().run(sql, parameters))
        return self

    def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Self:
        """Run a statement once per row of parameters; `rowcount` is the sum. Result sets are not kept."""
        self._forget()
        self._hold_counts(self._open().run_many(sql, rows))
        return self

    def executescript(self, script: Query) -> Self:
        """Commit the open transaction, and then run a script's statements, as sqlite3 does.

        Each statement commits on its own, unless the script has BEGIN. The first error ends the script.
        """
        self._forget()
        self._open().run_script(script)
        return self

    def copy(self, sql: Query, parameters: Parameters | None = None) -> Copy:
        """Return a context manager that runs a COPY … FROM STDIN or TO STDOUT, as psycopg does."""
        connection = self._open()
        self._forget()
        return Copy(connection, connection.new_copy(sql, parameters, self._hold_tag))

    def callproc(self, name: str, parameters: Sequence[Any] = ()) -> Sequence[Any]:
        """Call the SQL function `name`, and make its result available to the fetch methods.

        To call a stored procedure, use `execute("CALL ...")` instead.
        """
        self.execute(call_of(name, len(parameters)), parameters)
        return parameters

    def fetchone(self) -> Row | None:
        """The next row, or None."""
        return self._one()

    def fetchmany(self, size: int | None = None) -> list[Row]:
        """The next `size` (default `arraysize`) rows, or all of them if it is negative."""
        return self._many(size)

    def fetchall(self) -> list[Row]:
        """The remaining rows."""
        return self._all()

    def fetch_text(self) -> list[tuple[str | None, ...]]:
        """Return the remaining rows in the server's text format, for display. NULL is None."""
        return self._texts()

    def fetch_arrow_table(self) -> Any:
        """The remaining rows as a `pyarrow.Table`."""
        return self._arrow_table()

    def fetch_df(self) -> Any:
        """The remaining rows as a `pandas.DataFrame`."""
        return self._data_frame()

    def close(self) -> None:
        """Close the cursor. Using it afterwards is an error."""
        self._close()

    def __iter__(self) -> Iterator[Row]:
        self._must_have_rows()
        return self

    def __next__(self) -> Row:
        position = self._at
        row = self.fetchone()
        if row is None and self._at <= position:  # A row factory may return None for a row.
            raise StopIteration
        return row  # type: ignore[return-value]

    next = __next__

    def __enter__(self) -> Self:
        self._open()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
