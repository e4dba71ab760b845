"""The publishing end of simulated replication connections, which runs a node's real sessions and sender."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, cast

from txndb.cluster.feed.walsender import start_replication
from txndb.cluster.node import Node
from txndb.exceptions import TxndbError
from txndb.pgwire import backend, frontend
from txndb.pgwire.framing import Malformed
from txndb.sql.commands import replication
from txndb.sql.replication.commands import StartReplication, is_command
from txndb.sql.session.api import CopyOut, Result
from txndb.sql.session.session import Session
from txndb.sql.types.core import type_by_oid
from txndb.sql.types.textio import text_encoder

UNREAD_MAX: Final = 20
"""The sender is paused while this many messages are unread."""


class NodeEnd:
    """The sender's end of a connection. It is used only in the node's process."""

    def __init__(self, transmit: Callable[[list[bytes]], None]) -> None:
        self.queue: deque[frontend.FrontendMessage | Malformed] = deque()
        self.out: list[bytes] = []
        self.writing_paused = False
        self.gone = False
        self._transmit = transmit
        self._arrival = asyncio.Event()
        self._resumed = asyncio.Event()

    def receive(self, message: frontend.FrontendMessage) -> None:
        self.queue.append(message)
        self._arrival.set()

    async def next(self) -> frontend.FrontendMessage | Malformed:
        while not self.queue:
            self._arrival.clear()
            await self._arrival.wait()
        return self.queue.popleft()

    def flush(self) -> None:
        self._transmit(list(self.out))
        self.out.clear()

    async def drain(self) -> None:
        while self.writing_paused:
            self._resumed.clear()
            await self._resumed.wait()

    def on_unread(self, count: int) -> None:
        self.writing_paused = count >= UNREAD_MAX
        self._resumed.set()

    def join_copy_data(self, *, is_on: bool) -> None:
        """Do nothing, because this link never merges messages."""

    async def run_command(self, session: Session, text: str) -> Result:
        async def run() -> Result:
            command = await replication.begin_command(session, text)
            if not isinstance(command, StartReplication):
                return await replication.run_command(session, command)
            await start_replication(self, session, command)
            return Result("START_REPLICATION")

        return await session.guard.run(run(), is_endless=True)


class PublisherConnection:
    """Serves the part of the protocol that a subscription uses. Any error ends the connection."""

    def __init__(self, node: Node, transmit: Callable[[list[bytes]], None]) -> None:
        self._node = node
        self._end = NodeEnd(transmit)
        self._parser = frontend.FrontendParser(node.limits)
        self._session: Session | None = None
        self._task: asyncio.Task[None] | None = None

    def on_data(self, data: bytes) -> None:
        """Handle the subscriber's bytes, which are empty at the end of the stream."""
        if self._task is None:
            self._task = self._node.spawn(self._serve(), "replication connection")
        for message in self._parser.feed(data):
            assert not isinstance(message, Malformed), message
            self._end.receive(message)
        if not data:
            self._end.gone = True
            self._end.receive(frontend.Terminate())
            if self._session is not None:
                self._session.cancel(client_gone=True)

    async def _serve(self) -> None:
        end = self._end
        try:
            while not end.gone and not isinstance(message := await end.next(), frontend.Terminate):
                await self._answer(message)
                end.flush()
        except TxndbError as error:
            end.out.append(backend.response(b"E", [("S", "FATAL"), ("C", error.code), ("M", error.message)]))
        end.out.append(b"")
        end.flush()
        if self._session is not None:
            await self._session.close()

    async def _answer(self, message: frontend.FrontendMessage | Malformed) -> None:
        out = self._end.out
        if isinstance(message, frontend.Startup):
            settings = {name: value for name, value in message.parameters.items() if name != "replication"}
            self._session = await self._node.new_session(
                settings.pop("user"), settings.pop("database"), settings
            )
            replication.make_walsender(self._session)
            self._parser.trust_peer()
            out += backend.AUTHENTICATION_OK, backend.READY["I"]
        elif self._session is None:
            out.append(b"N")  # This declines TLS.
        elif isinstance(message, frontend.Query):
            await self._run(self._session, message.sql)
            out.append(backend.READY[self._session.status])

    async def _run(self, session: Session, sql: str) -> None:
        end = self._end
        result = await (end.run_command(session, sql) if is_command(sql) else session.execute(sql))
        if result.copy is not None:
            end.out.append(backend.copy_out_response(result.copy.column_count))
            async for lines in cast(CopyOut, result.copy):
                end.out += [backend.copy_lines([line]) for line in lines]
                end.flush()
            end.out.append(backend.COPY_DONE)
        elif result.columns and result.rows:
            encoders = [text_encoder(type_by_oid(column.type_oid), session.env) for column in result.columns]
            end.out.append(backend.row_encoder(encoders)(result.rows))
