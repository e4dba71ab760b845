"""The values that a session returns: results, column descriptions, notices and running COPY operations."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from functools import lru_cache
from typing import Final, Protocol

import msgspec

from txndb.exceptions import TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.plan.logical import StatementKind
from txndb.sql.plan.physical import OutputColumn
from txndb.sql.types.collations import Collation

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
    collation: Collation | None = None
    """The collation, for records that routines fetch from cursors. It is not sent to clients."""
    domain_id: int = 0
    """Likewise, the domain of the column's values, or 0."""


class Notice(msgspec.Struct, frozen=True):
    """A message that is sent to the client in addition to the result."""

    severity: str
    sqlstate: str
    message: str
    detail: str = ""
    hint: str = ""


class CopyIn(Protocol):
    """A running COPY FROM STDIN. It takes chunks of any size, followed by `finish` or `abort`."""

    then: Callable[[], Awaitable[None]] | None
    """A callback to await when the operation has completed. It is set if the transaction must commit after this
    statement.
    """
    on_success: Callable[[str], None]
    """A callback for the very end of a statement that has succeeded, with its tag. It cannot wait or fail."""
    on_failure: Callable[[], None]
    """A callback for any other end. It must ignore repeated calls, and those after `on_success`."""

    binary: bool
    """Whether the data is in the binary format."""

    @property
    def column_count(self) -> int:
        """The number of columns in each row."""

    def bound(self) -> tuple[float, TxndbError] | None:
        """Return the timeout in seconds for the next chunk and the error to raise, or None if there is no limit."""

    async def write(self, chunk: bytes) -> None:
        """Accept the next chunk of COPY data from the client."""

    async def finish(self) -> str:
        """End the data and return the command tag."""

    async def abort(self, message: str) -> None:
        """Fail the COPY because the client sent CopyFail: raise 57014 (query_canceled) with the client's message."""


class CopyOut(Protocol):
    """A running COPY TO STDOUT."""

    tag: str
    then: Callable[[], Awaitable[None]] | None
    """See `CopyIn.then`."""
    on_success: Callable[[str], None]
    """See `CopyIn.on_success`."""
    on_failure: Callable[[], None]
    """See `CopyIn.on_failure`."""

    binary: bool
    """Whether the data is in the binary format."""

    @property
    def column_count(self) -> int:
        """The number of columns in each row."""

    def __aiter__(self) -> AsyncIterator[list[bytes]]:
        """Yield lists of lines, one per row (CSV may quote line breaks). `tag` is valid after the last list."""


class RowStream(Protocol):
    """The remaining rows of a streamed result."""

    tag: str
    then: Callable[[], Awaitable[None]] | None
    """See `CopyIn.then`."""
    on_success: Callable[[str], None]
    """See `CopyIn.on_success`."""
    on_failure: Callable[[], None]
    """See `CopyIn.on_failure`."""

    def __aiter__(self) -> AsyncGenerator[list[tuple[Datum, ...]], None]:
        """Yield lists of rows. `tag` is valid after the last list."""

    async def close(self) -> None:
        """Stop reading and release the stream."""


class Result(msgspec.Struct):
    """The outcome of one statement, with values in their internal representation."""

    tag: str
    columns: tuple[ColumnInfo, ...] | None = None
    rows: list[tuple[Datum, ...]] = []
    suspended: bool = False
    copy: CopyIn | CopyOut | None = None
    rest: RowStream | None = None
    """Further rows, for a caller that accepts streamed results. The stream then supplies the tag."""
    binary: bool = False
    """Whether the rows come from a BINARY cursor."""


@lru_cache(maxsize=256)
def command_tag(kind: StatementKind, count: int) -> str:
    """Return the command tag of a query or DML statement. It is cached because the same few tags recur."""
    return f"INSERT 0 {count}" if kind == StatementKind.INSERT else f"{kind} {count}"


def column_infos(output: tuple[OutputColumn, ...] | None) -> tuple[ColumnInfo, ...] | None:
    """Describe a plan's output columns for the client."""
    if output is None:
        return None
    return tuple(
        ColumnInfo(
            name=column.name,
            type_oid=column.type.oid,
            typmod=column.type.typmod,
            type_len=column.type.length,
            table_oid=column.table_id,
            column_no=column.position,
            collation=column.type.collation,
            domain_id=column.domain_id,
        )
        for column in output
    )


def text_columns(*names: str) -> tuple[ColumnInfo, ...]:
    """Describe text columns, for utility statements."""
    return tuple(ColumnInfo(name, TEXT_OID) for name in names)
