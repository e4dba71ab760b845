"""The messages of COPY FROM STDIN and COPY TO STDOUT (PostgreSQL documentation, 55.2.6)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable
from typing import Final

from txndb.exceptions import (
    ProtocolError,
    TxndbError,
    best_effort,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.server.pg.stream import OUT_BYTES_FLUSH, GoneError, PgStream
from txndb.sql.session.api import CopyIn, CopyOut

COPY_CHUNK_BYTES: Final = 64 * 1024


async def exchange_copy(stream: PgStream, copy: CopyIn | CopyOut) -> None:
    """Receive or send the data of a COPY, and queue its CommandComplete."""
    out = stream.out
    if not isinstance(copy, AsyncIterable):
        out.append(backend.copy_in_response(copy.column_count, copy.binary))
        stream.flush()
        tag = await _copy_in(stream, copy)
    else:
        out.append(backend.copy_out_response(copy.column_count, copy.binary))
        size = 0
        async for lines in copy:
            out.append(chunk := backend.copy_lines(lines))
            size += len(chunk)
            if size >= OUT_BYTES_FLUSH:
                size = 0
                stream.flush()
                await stream.drain()
        out.append(backend.COPY_DONE)
        tag = copy.tag
    stream.complete(tag)


async def _copy_in(stream: PgStream, copy: CopyIn) -> str:
    """Feed the client's CopyData to a COPY FROM STDIN until CopyDone, and return the command tag.

    Flush and Sync are ignored during COPY (PostgreSQL documentation, 55.2.6).
    """
    while True:
        try:
            message = await stream.next_within(copy.bound())
        except GoneError:
            await _abort_copy(copy, "connection lost")
            raise
        except TxndbError as error:
            await _abort_copy(copy, error.message)
            raise
        kind = type(message)
        if type(message) is frontend.CopyData:
            await copy.write(_coalesce_copy_data(stream, message.data))
            await asyncio.sleep(0)  # A bulk load must not delay the node's heartbeats.
        elif kind is frontend.CopyDone:
            tag: str = await copy.finish()
            return tag
        elif type(message) is frontend.CopyFail:
            await _abort_copy(copy, message.reason)
            raise sql_error(SqlState.QUERY_CANCELED, f"COPY from stdin failed: {message.reason}")
        elif kind is frontend.Terminate:
            await _abort_copy(copy, "connection closed")
            raise GoneError
        elif kind not in (frontend.Flush, frontend.Sync):
            await _abort_copy(copy, "unexpected message")
            raise (
                message.error
                if type(message) is Malformed
                else ProtocolError("unexpected message during COPY from stdin")
            )


def _coalesce_copy_data(stream: PgStream, data: bytes) -> bytes:
    """Return `data` joined with the CopyData messages that follow it in the queue, up to about COPY_CHUNK_BYTES.

    Clients often send one message per row, and passing each to the session separately would be too slow.
    """
    queue = stream.queue
    parts = [data]
    size = len(data)
    while queue and isinstance(message := queue[0], frontend.CopyData) and size < COPY_CHUNK_BYTES:
        queue.popleft()
        parts.append(message.data)
        size += len(message.data)
    return b"".join(parts)


async def _abort_copy(copy: CopyIn, reason: str) -> None:
    """Abort the session's COPY and discard the resulting error, because the caller raises its own."""
    with best_effort():
        await copy.abort(reason)
