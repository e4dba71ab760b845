"""Runs COPY on txndb and on PostgreSQL, and returns the outcomes in a comparable form."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

from psycopg import pq

from tests.support.postgres.records import Records
from tests.support.postgres.reference import empty_database
from tests.support.sql.harness import Database, outcome
from txndb.exceptions import TxndbError
from txndb.sql.session.session import Session

Outcome = list[tuple[str | None, ...]] | tuple[str, ...]
"""The result of a COPY FROM: the table's sorted rows, or the error's SQLSTATE, message, detail, hint and context."""

TABLES = (
    "CREATE TABLE one (a text)",
    "CREATE TABLE two (a text, b text)",
    "CREATE TABLE three (id int PRIMARY KEY, a text NOT NULL CHECK (a <> 'bad'), c varchar(3))",
    "CREATE TABLE many (i int, b bigint, s smallint, f float8, n numeric(8,2), d date, t text, v varchar)",
)


def pieces(data: bytes, size: int) -> Iterator[bytes]:
    """Split the data into pieces of at most `size` bytes."""
    return (data[at : at + size] for at in range(0, len(data), size))


class Ours:
    """Runs COPY in a txndb session on an in-memory node."""

    def __init__(self, session: Session) -> None:
        self.session = session

    @classmethod
    async def open(cls) -> Ours:
        session = await Database().session()
        for table in TABLES:
            await session.execute(table)
        return cls(session)

    async def copy_in(self, table: str, options: str, data: bytes, piece: int = 1 << 30) -> Outcome:
        session = self.session
        await session.execute("BEGIN")
        try:
            copy: Any = (await session.execute(f"COPY {table} FROM STDIN {options}")).copy
            for part in pieces(data, piece):
                await copy.write(part)
            await copy.finish()
            found = (await outcome(session, f"SELECT * FROM {table.split()[0]}")).rows or ()
            return sorted(map(tuple, found), key=str)
        except TxndbError as error:
            return (error.code, error.message, error.detail, error.hint, error.context)
        finally:
            await session.execute("ROLLBACK")

    async def copy_out(self, query: str, options: str) -> bytes | tuple[str, ...]:
        try:
            copy: Any = (await self.session.execute(f"COPY ({query}) TO STDOUT {options}")).copy
            return b"".join([line async for lines in copy for line in lines])
        except TxndbError as error:
            return (error.code, error.message, error.detail, error.hint, error.context)


def recorded_copy_in(records: Records, name: str, cases: list[tuple[str, str, bytes]]) -> list[Outcome]:
    """Return PostgreSQL's recorded outcome of COPY FROM into an empty table, for each (table, options, data) case."""

    def ask(url: str) -> list[Outcome]:
        with empty_database(url) as database, closing(Postgres(database)) as postgres:
            return [postgres.copy_in(*case) for case in cases]

    return records.answers(f"copy/{name}", cases, ask, setup=TABLES)


def recorded_copy_out(
    records: Records, name: str, cases: list[tuple[str, str]]
) -> list[bytes | tuple[str, ...]]:
    """Return PostgreSQL's recorded COPY TO output or error, for each (query, options) case."""

    def ask(url: str) -> list[bytes | tuple[str, ...]]:
        with empty_database(url) as database, closing(Postgres(database)) as postgres:
            return [postgres.copy_out(*case) for case in cases]

    return records.answers(f"copy/{name}", cases, ask, setup=TABLES)


class Postgres:
    """Runs COPY on a PostgreSQL 18 server."""

    def __init__(self, url: str) -> None:
        self.connection = pq.PGconn.connect(url.encode())
        for table in TABLES:
            assert self.connection.exec_(table.encode()).status == pq.ExecStatus.COMMAND_OK

    def copy_in(self, table: str, options: str, data: bytes) -> Outcome:
        connection = self.connection
        connection.exec_(b"BEGIN")
        result = connection.exec_(f"COPY {table} FROM STDIN {options}".encode())
        if result.status == pq.ExecStatus.COPY_IN:
            connection.put_copy_data(data)
            connection.put_copy_end()
            result = self._last()
        found: Outcome = _error(result)
        if not found:
            result = connection.exec_(f"SELECT * FROM {table.split()[0]}".encode())
            cells = range(result.nfields)
            rows = range(result.ntuples)
            found = sorted([tuple(_text(result.get_value(row, at)) for at in cells) for row in rows], key=str)
        connection.exec_(b"ROLLBACK")
        return found

    def copy_out(self, query: str, options: str) -> bytes | tuple[str, ...]:
        result = self.connection.exec_(f"COPY ({query}) TO STDOUT {options}".encode())
        data = []
        if result.status == pq.ExecStatus.COPY_OUT:
            while (got := self.connection.get_copy_data(0))[0] > 0:
                data.append(bytes(got[1]))
            result = self._last()
        return _error(result) or b"".join(data)

    def close(self) -> None:
        self.connection.finish()

    def _last(self) -> pq.abc.PGresult:
        last = self.connection.get_result()
        assert last is not None
        while self.connection.get_result() is not None:
            pass
        return last


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="replace")


def _error(result: pq.abc.PGresult) -> tuple[str, ...]:
    if result.status != pq.ExecStatus.FATAL_ERROR:
        return ()
    fields = pq.DiagnosticField
    wanted = (
        fields.SQLSTATE,
        fields.MESSAGE_PRIMARY,
        fields.MESSAGE_DETAIL,
        fields.MESSAGE_HINT,
        fields.CONTEXT,
    )
    return tuple((result.error_field(field) or b"").decode() for field in wanted)
