"""Row factories, which decide what the fetch methods return for a row.

A factory in psycopg's style takes a cursor, and returns a function of a row's values. One in sqlite3's style takes the
cursor and the values. The number of required parameters tells them apart.
"""

from __future__ import annotations

import inspect
import sys
from collections import namedtuple
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import lru_cache, partial
from operator import itemgetter
from typing import Any, NamedTuple, Protocol, Self, TypeAlias

from txndb.client.errors import ProgrammingError
from txndb.pgwire.backend import Column

RowFactory: TypeAlias = Callable[..., Any]
RowMaker: TypeAlias = Callable[[Sequence[Any]], Any]


class DescribedCursor(Protocol):
    """The interface that these factories need from a cursor."""

    @property
    def result_columns(self) -> tuple[Column, ...]: ...


def _names(cursor: DescribedCursor) -> tuple[str, ...]:
    return tuple(column.name for column in cursor.result_columns)


def tuple_row(cursor: DescribedCursor) -> RowMaker:
    """Return rows as tuples, which is the default."""
    return tuple


def dict_row(cursor: DescribedCursor) -> RowMaker:
    """Return rows as dicts. Of several columns with one name, the last is kept."""
    names = _names(cursor)
    return lambda values: dict(zip(names, values, strict=True))


def namedtuple_row(cursor: DescribedCursor) -> RowMaker:
    """Return rows as named tuples. An invalid or repeated name is replaced by its position, as in `_1`."""
    return _named_tuple_maker(_names(cursor))


@lru_cache(maxsize=256)
def _named_tuple_maker(names: tuple[str, ...]) -> RowMaker:
    return namedtuple("Row", names, rename=True)._make  # type: ignore[attr-defined,no-any-return]


def scalar_row(cursor: DescribedCursor) -> RowMaker:
    """Return the first value of each row."""
    if not cursor.result_columns:
        raise ProgrammingError("scalar_row needs a result with a column")
    return itemgetter(0)


def class_row(row_class: Callable[..., Any]) -> RowFactory:
    """Return a factory that calls `row_class` with a keyword argument for each column."""

    def factory(cursor: DescribedCursor) -> RowMaker:
        as_dict = dict_row(cursor)
        return lambda values: row_class(**as_dict(values))

    return factory


class Row(tuple[Any, ...]):
    """A row factory like `sqlite3.Row`: a tuple that can also be indexed by a column's name, in any case."""

    result_columns: tuple[Column, ...]

    def __new__(cls, cursor: DescribedCursor | None, values: Sequence[Any]) -> Self:
        row = super().__new__(cls, values)
        row.result_columns = () if cursor is None else cursor.result_columns
        return row

    def __getnewargs__(self) -> tuple[None, tuple[Any, ...]]:
        return None, tuple(self)

    def keys(self) -> list[str]:
        return list(_names(self))

    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(self._position(key) if isinstance(key, str) else key)

    def _position(self, name: str) -> int:
        for fold in (str, str.lower):
            for position, column in enumerate(self.result_columns):
                if fold(column.name) == fold(name):
                    return position
        raise IndexError(f"the row has no column {name!r}")


class ResultHeader(NamedTuple):
    """The part of libpq's PGresult that the factories in `psycopg.rows` read."""

    columns: tuple[Column, ...]
    status: int = 2  # PGRES_TUPLES_OK

    @property
    def nfields(self) -> int:
        return len(self.columns)

    def fname(self, position: int) -> bytes:
        return self.columns[position].name.encode()


@lru_cache(maxsize=256)
def _sqlite_cursor(names: tuple[str, ...]) -> object:
    """Return a cursor of sqlite3 with these columns, because `sqlite3.Row` takes its names from no other object."""
    columns = ", ".join('NULL AS "' + name.replace('"', '""') + '"' for name in names)
    with closing(sys.modules["sqlite3"].connect(":memory:")) as database:
        return database.execute(f"SELECT {columns} LIMIT 0" if names else "")


class RowFormat(NamedTuple):
    """A row factory as the program has given it, and its equivalent in psycopg's style."""

    factory: RowFactory
    maker_for: Callable[[DescribedCursor], RowMaker]


def row_format_of(factory: RowFactory | None) -> RowFormat | None:
    """Recognize a factory's style. Raise `ProgrammingError` if it has neither."""
    if factory is None:
        return None
    sqlite_row = getattr(sys.modules.get("sqlite3"), "Row", None)
    if sqlite_row in getattr(factory, "__mro__", ()):
        return RowFormat(factory, lambda cursor: partial(factory, _sqlite_cursor(_names(cursor))))
    if factory not in (dict, list, tuple) and _accepts(factory, argument_count=1):
        return RowFormat(factory, factory)
    if _accepts(factory, argument_count=2):
        return RowFormat(factory, lambda cursor: partial(factory, cursor))
    raise ProgrammingError(
        f"{factory!r} is not a row factory: use one such as txndb.dict_row, or a function of a cursor and a row"
    )


def _accepts(factory: RowFactory, argument_count: int) -> bool:
    with suppress(TypeError, ValueError):
        inspect.signature(factory).bind(*range(argument_count))
        return True
    return False
