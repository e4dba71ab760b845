"""Runs a real `PgServer` with fake sessions in a background thread, on a free loopback port."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from tests.support.pgwire.fake_session import FakeSession, FakeTypes
from txndb.exceptions import sql_error
from txndb.server.event_loop import new_event_loop
from txndb.server.pg.listener import PgServer

T = TypeVar("T")
BOUND_S = 20.0


class Serving:
    """A PostgreSQL wire protocol server with fake sessions, whose event loop runs in a background thread."""

    def __init__(self, **options: Any) -> None:
        self.sessions: list[FakeSession] = []
        self.server = PgServer(self._new_session, types=FakeTypes(), **options)
        self.port = 0
        self._runner = asyncio.Runner(loop_factory=new_event_loop)
        self._loop = self._runner.get_loop()
        self._thread = threading.Thread(target=self._run, name="serving")
        self._thread.start()

    def _run(self) -> None:
        with self._runner:  # On exit, it cancels the remaining tasks and closes the loop.
            self._loop.run_forever()

    def _new_session(self, user: str, database: str, options: dict[str, str]) -> FakeSession:
        if user not in ("root", "postgres"):
            raise sql_error("28000", f'role "{user}" does not exist')
        if database != "defaultdb":
            raise sql_error("3D000", f'database "{database}" does not exist')
        self.sessions.append(FakeSession(options))
        return self.sessions[-1]

    def start(self) -> None:
        """Start listening on a free port."""
        self.port = self.call(lambda: self.server.start("127.0.0.1", 0))

    def call(self, make: Callable[[], Awaitable[T]]) -> T:
        """Run the coroutine `make()` on the server's event loop, and return its result."""

        async def run() -> T:
            return await make()

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result(BOUND_S)

    def stop(self) -> None:
        """Close all connections and stop the thread."""
        self.call(self.server.close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    @property
    def url(self) -> str:
        """The URL at which txndb's driver can connect."""
        return f"txndb://root@127.0.0.1:{self.port}/defaultdb"


@contextmanager
def serving(**options: Any) -> Iterator[Serving]:
    """Run a PostgreSQL wire protocol server with fake sessions for the duration of a `with` block."""
    server = Serving(**options)
    try:
        server.start()
        yield server
    finally:
        server.stop()
