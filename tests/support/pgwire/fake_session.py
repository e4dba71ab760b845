"""A fake session, backed by sqlite3, for tests of the wire protocol server.

`FakeSession` implements enough of `Session` for clients: explicit and failed transactions, portals with row limits,
COPY of one text column, and cancelling `SELECT hang()`. Column types are inferred from the Python values.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from txndb.exceptions import InFailedTransactionError, QueryCanceledError, SqlError, TxndbError, sql_error
from txndb.memory.budget import MemoryBudget
from txndb.memory.holdings import Holdings
from txndb.sql.bridge import interruptible
from txndb.sql.session.api import ColumnInfo, Notice, Result
from txndb.sql.session.notices import Notices
from txndb.sql.session.notifications import Inbox, Notifications
from txndb.sql.types.context import EvalContext


class Prepared(msgspec.Struct):
    sql: str
    param_oids: tuple[int, ...]
    columns: tuple[ColumnInfo, ...] | None
    constrained: tuple[()] = ()

    @property
    def declared_oids(self) -> tuple[int, ...]:
        return self.param_oids


class Portal(msgspec.Struct):
    prepared: Prepared
    params: list[Any]
    columns: tuple[ColumnInfo, ...] | None
    rows: list[tuple[Any, ...]] | None = None
    at: int = 0


class CopyIn:
    column_count = 1
    binary = False
    then: Callable[[], Awaitable[None]] | None = None

    def __init__(self, session: FakeSession, table: str) -> None:
        self._session = session
        self._table = table
        self._data = b""

    def bound(self) -> tuple[float, TxndbError] | None:
        return None

    async def write(self, chunk: bytes) -> None:
        self._data += chunk
        if b"bad" in chunk:
            raise sql_error("22P04", "bad COPY data")

    async def finish(self) -> str:
        if self._session.hang_on == "COPY DONE":
            await self._session.wait()
        lines = self._data.decode().splitlines()
        self._session.db.executemany(f"INSERT INTO {self._table} VALUES (?)", [(line,) for line in lines])
        return f"COPY {len(lines)}"

    async def abort(self, message: str) -> None:
        self._data = b""


class CopyOut:
    column_count = 1
    binary = False
    then: Callable[[], Awaitable[None]] | None = None
    tag = ""

    def __init__(self, rows: list[tuple[Any, ...]]) -> None:
        self._rows = rows

    async def __aiter__(self) -> AsyncIterator[list[bytes]]:
        yield [str(row[0]).encode() + b"\n" for row in self._rows]
        self.tag = f"COPY {len(self._rows)}"


_OIDS = {int: 20, float: 701, str: 25, bytes: 17}


class FakeSession:
    """A session backed by sqlite3.

    Set `fail_sync` to make the next commit at Sync fail. Set `hang_on` to a keyword to make the statements that start
    with it hang.
    """

    def __init__(self, options: dict[str, str]) -> None:
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.status = "I"
        self.parameters = {
            "TimeZone": "UTC",
            "client_encoding": "UTF8",
            "application_name": options.get("application_name", ""),
        }
        self.holdings = Holdings(MemoryBudget())
        self.notices = Notices(self.holdings)
        self.process_id = 0
        self.has_state = True  # Its tables are private.
        self.inbox = Inbox(Notifications(), None, self.holdings)
        self.options = options
        self.fail_sync: TxndbError | None = None
        self.failures: list[TxndbError] = []
        self.closed = False
        self.hang_on = ""
        self.env = EvalContext()
        self.finals: list[bool] = []
        self.hanging = asyncio.Event()
        self._hang: asyncio.Future[None] | None = None
        self._prepared: dict[str, Prepared] = {}
        self._portals: dict[str, Portal] = {}

    def attach(self, connection, on_end, send_notice, on_deallocate) -> None:
        self.client = connection.client

    def describe_state(self) -> str:
        """Report no state, so that the driver fails over between servers that share no tables."""
        return ""

    def forget_closed_portals(self, portals) -> None:
        """Do nothing, because only messages close this session's portals."""

    @property
    def context(self):
        return self

    @property
    def transactions(self):
        return self

    def note_error(self, error: TxndbError) -> None:
        """Do nothing, because this session counts no aborts."""

    @property
    def settings_version(self):
        return tuple(self.parameters.values())

    in_transaction = False

    def announce_query(self, sql) -> None:
        """Return no source, so that the statement takes the general route."""

    def announce_prepared(self, name) -> None:
        """Return no source, so that the statement takes the general route."""

    def prepare_cached(self, sql, param_oids) -> None:
        return None

    async def run_interruptibly(self, work: partial[None]) -> None:
        await interruptible(work)

    def charge_for(self, work: Awaitable[None]) -> Awaitable[None]:
        return work

    def enable_streaming(self) -> None:
        pass

    async def simple(self, sql: str) -> AsyncIterator[Result]:
        for part in sql.split(";"):
            if part.strip():
                yield await self.execute(part.strip())

    async def execute(self, sql: str, params: Sequence[Any] = ()) -> Result:
        word = sql.split()[0].upper()
        if self.status == "E" and word not in ("ROLLBACK", "COMMIT"):
            raise InFailedTransactionError("current transaction is aborted")
        if word == "SET":
            _, name, _, value = sql.split()
            self.parameters[name] = value.strip("'")
            return Result("SET")
        if word == "NOTICE":
            self.notices.add(Notice("NOTICE", "00000", "look here", hint="there"), may_refuse=False)
            return Result("NOTICE")
        if "hang()" in sql or word == self.hang_on:
            await self.wait()
        if word == "COPY":
            table = sql.split()[1]
            if "TO" in sql:
                return Result("", copy=CopyOut(self.db.execute(f"SELECT * FROM {table}").fetchall()))
            return Result("", copy=CopyIn(self, table))
        return self._run(word, sql, params)

    def _execute_in_sqlite(self, sql: str, params: Sequence[Any]) -> sqlite3.Cursor:
        """Run a statement in SQLite, rewriting its placeholders `$1`, `$2`, ... as `:p1`, `:p2`, ...

        Some releases of Python 3.12 emit a warning for the numbered form.
        """
        return self.db.execute(sql.replace("$", ":p"), {f"p{n}": value for n, value in enumerate(params, 1)})

    def _run(self, word: str, sql: str, params: Sequence[Any]) -> Result:
        try:
            cursor = self._execute_in_sqlite(sql, params)
        except sqlite3.Error as error:
            raise self._failed(sql_error("42601", str(error), position=1)) from error
        if word == "BEGIN":
            self.status = "T"
        elif word in ("COMMIT", "ROLLBACK"):
            self.status = "I"
        if cursor.description is None:
            return Result(f"INSERT 0 {cursor.rowcount}" if word == "INSERT" else word)
        rows = cursor.fetchall()
        columns = self._columns(cursor.description, rows)
        return Result(f"SELECT {len(rows)}", columns, rows)

    def _columns(self, description: Any, rows: list[tuple[Any, ...]]) -> tuple[ColumnInfo, ...]:
        first = rows[0] if rows else (None,) * len(description)
        return tuple(
            ColumnInfo(d[0], _OIDS.get(type(value), 25)) for d, value in zip(description, first, strict=True)
        )

    def _failed(self, error: SqlError) -> SqlError:
        if self.status == "T":
            self.status = "E"
        return error

    async def wait(self) -> None:
        self._hang = asyncio.get_running_loop().create_future()
        self.hanging.set()
        try:
            await self._hang
        finally:
            self._hang = None
            self.hanging.clear()

    async def prepare(self, name: str, sql: str, param_oids: Sequence[int]) -> Prepared:
        count = sum(f"${number}" in sql for number in range(1, 10))
        oids = tuple(oid or 25 for oid in param_oids) + (25,) * (count - len(param_oids))
        columns = None
        if sql.upper().startswith("SELECT"):
            try:
                cursor = self._execute_in_sqlite(sql, (None,) * count)
            except sqlite3.Error as error:
                raise self._failed(sql_error("42601", str(error), position=1)) from error
            columns = self._columns(cursor.description, cursor.fetchall())
        self._prepared[name] = Prepared(sql, oids, columns)
        return self._prepared[name]

    def bind(self, portal: str, prepared_name: str, params: Sequence[Any]) -> Portal:
        prepared = self._prepared[prepared_name]
        self._portals[portal] = Portal(prepared, list(params), prepared.columns)
        return self._portals[portal]

    async def run_portal(self, portal: str, max_rows: int = 0, *, final: bool = False) -> Result:
        self.finals.append(final)
        state = self._portals[portal]
        if state.rows is None:
            result = await self.execute(state.prepared.sql, state.params)
            if result.columns is None:
                return result
            state.rows = result.rows
            if len(result.columns) != len(state.columns or ()):
                state.columns = result.columns
        stop = state.at + max_rows if max_rows else len(state.rows)
        rows = state.rows[state.at : stop]
        state.at += len(rows)
        suspended = bool(max_rows) and len(rows) == max_rows
        return Result(f"SELECT {len(rows)}", state.columns, rows, suspended)

    def close_prepared(self, name: str) -> None:
        self._prepared.pop(name, None)

    def cursor(self, name: str) -> None:
        """Return None, because the fake session has no cursors."""
        return

    def close_portal(self, name: str) -> None:
        self._portals.pop(name, None)

    async def sync(self) -> None:
        if self.fail_sync is not None:
            error, self.fail_sync = self.fail_sync, None
            raise error

    def is_prepared(self, name: str) -> bool:
        return name in self._prepared

    async def fail(self, error: TxndbError) -> None:
        self.failures.append(error)
        if self.status == "T":
            self.status = "E"

    def idle_timeout(self) -> tuple[float, TxndbError] | None:
        return None

    def cancel(self, *, client_gone: bool = False) -> None:
        if self._hang is not None and not self._hang.done():
            self._hang.set_exception(QueryCanceledError("canceling statement due to user request"))

    async def close(self) -> None:
        self.closed = True
        self.db.close()


class FakeTypes:
    """Encoders and decoders for the types that `FakeSession` uses. Only integers have a real binary format."""

    def bound(self, type_oid: int) -> bool:
        return False

    def encoder(
        self, type_oid: int, typmod: int, wire_format: int, time_zone: str, env: Any
    ) -> Callable[[Any], bytes]:
        if wire_format:
            return _binary_int if type_oid == 20 else _text
        return _hex if type_oid == 17 else _text

    def decoder(self, type_oid: int, wire_format: int, time_zone: str, env: Any) -> Callable[[bytes], Any]:
        if type_oid in (20, 21, 23):
            return _from_binary_int if wire_format else _int
        if type_oid == 17 and not wire_format:
            return _from_hex
        return bytes.decode if type_oid != 17 else bytes


def _text(value: Any) -> bytes:
    return str(value).encode()


def _hex(value: bytes) -> bytes:
    return b"\\x" + value.hex().encode()


def _from_hex(raw: bytes) -> bytes:
    return bytes.fromhex(raw[2:].decode())


def _int(raw: bytes) -> int:
    try:
        return int(raw)
    except ValueError:
        text = f'invalid input syntax for type bigint: "{raw.decode()}"'
        raise sql_error("22P02", text) from None


def _binary_int(value: int) -> bytes:
    return value.to_bytes(8, "big", signed=True)


def _from_binary_int(raw: bytes) -> int:
    return int.from_bytes(raw, "big", signed=True)
