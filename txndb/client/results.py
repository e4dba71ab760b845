"""The result state that the cursors of both drivers share. Rows are converted as they are fetched."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from txndb.client import dataframes
from txndb.client.errors import InterfaceError, ProgrammingError, warn
from txndb.client.handover import HandedRows
from txndb.client.loading import Loaders, RowLoader, load_rows, precision_and_scale, row_loader
from txndb.client.rows import ResultHeader, RowFactory, RowFormat, RowMaker, row_format_of
from txndb.client.wire import RawResult
from txndb.pgwire.backend import Column
from txndb.pgwire.row_reader import RawRow

Row = tuple[Any, ...]


class ColumnDescription(NamedTuple):
    """An item of a cursor's `description`, with PEP 249's names. It prints as a plain tuple."""

    name: str
    type_code: int
    display_size: None
    internal_size: int | None
    precision: int | None
    scale: int | None
    null_ok: None

    def __repr__(self) -> str:
        return repr(tuple(self))


Description = tuple[ColumnDescription, ...]

_COUNTED: Final = frozenset(("INSERT", "UPDATE", "DELETE", "SELECT", "COPY", "FETCH", "MOVE", "MERGE"))


class ResultsConnection(Protocol):
    """The interface that a cursor's results need from its connection."""

    @property
    def loaders(self) -> Loaders: ...
    def must_be_open(self) -> None: ...


C = TypeVar("C", bound=ResultsConnection)


class Results(Generic[C]):
    """The base class of blocking and asyncio cursors, with the properties and methods that never block."""

    _encoding = "utf-8"
    """The factories in `psycopg.rows` decode the names in `pgresult` with this."""
    _has_inserted = False

    def __init__(self, connection: C, row_format: RowFormat | None = None) -> None:
        self._row_format = row_format
        self._make_row: RowMaker | None = None
        self._description: Description | None = None
        self._connection: C | None = connection
        self._answers: list[RawResult] = []
        self._columns: tuple[Column, ...] | None = None
        self._loaders: list[Callable[[bytes], Any]] = []
        self._load_row: RowLoader | None = None
        self._rows: list[RawRow] = []
        self._at = 0
        self._rowcount = -1
        self._tag = ""
        self.arraysize = 1

    @property
    def row_factory(self) -> RowFactory | None:
        """The factory of the rows that are fetched from now on, or None for tuples."""
        return self._row_format.factory if self._row_format else None

    @row_factory.setter
    def row_factory(self, factory: RowFactory | None) -> None:
        self._row_format = row_format_of(factory)
        self._make_row = None

    # attributes of the last result

    @property
    def connection(self) -> C:
        """The connection of this cursor."""
        return self._open()

    @property
    def description(self) -> Description | None:
        """Seven items per column (name, type OID, None, size, precision, scale, None), or None without a result set."""
        if self._columns is None:
            return None
        if self._description is None:  # A row factory may ask for each row.
            self._description = tuple(map(_describe, self._columns))
        return self._description

    @property
    def pgresult(self) -> ResultHeader | None:
        """The columns of the result set, for the factories in `psycopg.rows`."""
        return None if self._columns is None else ResultHeader(self._columns)

    @property
    def result_columns(self) -> tuple[Column, ...]:
        """The columns of the result set as the server has described them, with their type modifiers."""
        return self._columns or ()

    @property
    def rowcount(self) -> int:
        """The row count of the last statement, or -1 if it has none."""
        return self._rowcount

    @property
    def rownumber(self) -> int | None:
        """The 0-based index of the next row, None without a result set."""
        return self._at if self._columns is not None else None

    @property
    def statusmessage(self) -> str:
        """The command tag of the last statement, such as INSERT 0 1."""
        return self._tag

    @property
    def lastrowid(self) -> None:
        """None, because rows have no ids. After an INSERT, reading this warns, lest the program store None as a key."""
        if self._has_inserted:
            warn("lastrowid is always None: write INSERT ... RETURNING id, and read the key with fetchone()")

    @property
    def closed(self) -> bool:
        """Whether `close` was called on this cursor."""
        return self._connection is None

    def _open(self) -> C:
        if self._connection is None:
            raise InterfaceError("the cursor is closed")
        self._connection.must_be_open()
        return self._connection

    def nextset(self) -> bool | None:
        """Move to the result of the next statement and return True, or return None if there are no more results."""
        self._open()
        if not self._answers:
            self._rows = []
            self._columns = None
            return None
        self._next_answer()
        return True

    def setinputsizes(self, sizes: object) -> None:
        """Do nothing, because sizes are determined when values are sent."""
        self._open()

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Do nothing, because large values are fetched whole."""
        self._open()

    def _forget(self) -> None:
        self._answers = []
        self._rows = []
        self._columns = None
        self._tag = ""
        self._rowcount = -1
        self._at = 0

    def _next_answer(self) -> None:
        self._at = 0
        if not self._answers:
            return
        answer = self._answers.pop(0)
        self._rows = answer.rows
        self._tag = answer.tag
        if answer.tag[:6] == "INSERT":
            self._has_inserted = True
        self._columns = answer.columns
        self._description = None
        self._make_row = None
        self._load_row = None
        if answer.columns is not None:
            # An application's connection wrapper may have no loaders.
            loaders = getattr(self._open(), "loaders", None) or Loaders()
            self._loaders = [loaders.of(column.type_oid) for column in answer.columns]
            self._rowcount = len(answer.rows)
        else:
            self._rowcount = _count(answer.tag)

    def _hold(self, answers: list[RawResult]) -> None:
        self._answers = answers
        self._next_answer()

    def _hold_counts(self, answers: list[RawResult]) -> None:
        counts = [_count(answer.tag) for answer in answers]
        self._rowcount = sum(counts) if counts and min(counts) >= 0 else (-1 if counts else 0)
        self._tag = answers[-1].tag if answers else ""
        self._has_inserted |= self._tag.startswith("INSERT")

    def _hold_tag(self, tag: str) -> None:
        self._tag = tag
        self._rowcount = _count(tag)

    @property
    def _unread_count(self) -> int:
        return len(self._rows) - self._at

    def _hold_more(self, answer: RawResult) -> None:
        """Make an answer to FETCH the result, and put the unread rows before its own."""
        answer.rows = self._rows[self._at :] + answer.rows
        self._hold([answer])

    def _close(self) -> None:
        self._forget()
        self._connection = None

    # fetching

    def _must_have_rows(self) -> tuple[Column, ...]:
        self._open()
        if self._columns is None:
            raise ProgrammingError("the last statement did not return a result set")
        return self._columns

    def _take(self, count: int | None = None) -> list[RawRow]:
        self._must_have_rows()
        rows = self._rows[self._at : None if count is None or count < 0 else self._at + count]
        self._at += len(rows)
        return rows

    def _one(self) -> Row | None:
        if self._row_format is not None:
            return next(iter(self._many(1)), None)
        self._must_have_rows()
        at = self._at
        if at >= len(self._rows):
            return None
        self._at = at + 1
        if self._load_row is None:
            self._load_row = row_loader(self._loaders)
        return self._load_row(self._rows[at])

    def _many(self, size: int | None) -> list[Row]:
        rows = load_rows(self._loaders, self._take(self.arraysize if size is None else size))
        if self._row_format is None:
            return rows
        if self._make_row is None:
            self._make_row = self._row_format.maker_for(self)
        return list(map(self._make_row, rows))

    def _all(self) -> list[Row]:
        return self._many(len(self._rows))

    def _texts(self) -> list[tuple[str | None, ...]]:
        return load_rows([bytes.decode] * len(self._must_have_rows()), self._take())

    def _arrow_table(self) -> Any:
        columns = self._must_have_rows()
        rows: object = self._rows
        if isinstance(rows, HandedRows):
            table = dataframes.converted_table(columns, rows.table.slice(self._at))
            if table is not None:
                self._at = len(rows)
                return table
        return dataframes.arrow_table(columns, self._take, self._open().loaders)

    def _data_frame(self) -> Any:
        return dataframes.data_frame(self._must_have_rows(), self._take, self._open().loaders)


@lru_cache(maxsize=1024)
def _describe(column: Column) -> ColumnDescription:
    size: int | None = column.type_len if column.type_len >= 0 else None
    precision = scale = None
    if column.type_oid == 1700 and column.typmod >= 4:
        precision, scale = precision_and_scale(column.typmod)
    elif column.type_oid in (1042, 1043) and column.typmod >= 4:
        size = column.typmod - 4
    return ColumnDescription(column.name, column.type_oid, None, size, precision, scale, None)


def _count(tag: str) -> int:
    word, _, rest = tag.partition(" ")
    number = rest.rpartition(" ")[2]
    return int(number) if word in _COUNTED and number.isdecimal() else -1
