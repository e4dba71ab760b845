"""What a session gives its caller: results, column descriptions, notices, COPY under way."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, Protocol

import msgspec

from txndb.errors import TxndbError
from txndb.sql.plan.physical import OutputColumn

INT8_OID: Final = 20
TEXT_OID: Final = 25


class ColumnInfo(msgspec.Struct, frozen=True):
    """One column of a result, as RowDescription needs it. `table_oid` and `column_no` are 0 for expressions."""

    name: str
    type_oid: int
    typmod: int = -1
    type_len: int = -1
    table_oid: int = 0
    column_no: int = 0


class Notice(msgspec.Struct, frozen=True):
    """A message beside the result."""

    severity: str
    sqlstate: str
    message: str
    detail: str = ""
    hint: str = ""


class CopyIn(Protocol):
    """COPY FROM STDIN under way: data in chunks of any size, then `finish` or `abort`."""

    then: Callable[[], Awaitable[None]] | None
    """What its end does last: commit the transaction that it is the last statement of."""

    binary: bool
    """Whether the data is in the binary format."""

    @property
    def column_count(self) -> int:
        """Number of columns of a line."""

    def bound(self) -> tuple[float, TxndbError] | None:
        """How many seconds the next data may take to come, and the error to end with; None: no bound."""

    async def write(self, chunk: bytes) -> None:
        """Take a chunk."""

    async def finish(self) -> str:
        """The end of the data; the command tag."""

    async def abort(self, message: str) -> None:
        """The client gave up: raises 57014 with its message."""


class CopyOut(Protocol):
    """COPY TO STDOUT under way."""

    tag: str
    then: Callable[[], Awaitable[None]] | None
    """As that of `CopyIn`."""

    binary: bool
    """Whether the data is in the binary format."""

    @property
    def column_count(self) -> int:
        """Number of columns of a line."""

    def __aiter__(self) -> AsyncIterator[list[bytes]]:
        """Batches of lines, one for each row (in CSV with the breaks it quotes); `tag` is right after the last."""


class RowStream(Protocol):
    """The rows of a long answer after the first ones."""

    tag: str
    then: Callable[[], Awaitable[None]] | None
    """As that of `CopyIn`."""

    def __aiter__(self) -> AsyncIterator[list[tuple[Any, ...]]]:
        """Batches of rows; `tag` is right after the last."""

    async def close(self) -> None:
        """Nothing more is asked of it."""

    def own_block(self) -> None:
        """Its snapshot ends with it."""


class Result(msgspec.Struct):
    """The outcome of one statement; values are internal ones."""

    tag: str
    columns: tuple[ColumnInfo, ...] | None = None
    rows: list[tuple[Any, ...]] = []
    suspended: bool = False
    copy: CopyIn | CopyOut | None = None
    rest: RowStream | None = None
    """More rows, for a caller that takes them in pieces; the tag is then the rest's."""
    binary: bool = False
    """The rows are a BINARY cursor's."""


def column_infos(output: tuple[OutputColumn, ...] | None) -> tuple[ColumnInfo, ...] | None:
    """A plan's output as the client sees it."""
    if output is None:
        return None
    return tuple(
        ColumnInfo(c.name, c.type.oid, c.type.typmod, c.type.length, c.table_id, c.position) for c in output
    )


def text_columns(*names: str) -> tuple[ColumnInfo, ...]:
    """Columns of texts, for statements that are not planned."""
    return tuple(ColumnInfo(name, TEXT_OID) for name in names)
