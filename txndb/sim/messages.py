"""Runs a workload's statements through PostgreSQL's extended query protocol, behind a plain `execute` method.

`ExtendedSession` sends Parse, Bind, Execute, Sync and Query through a `WireSession`, or calls a node's session as the
wire server would.
Each transaction is randomly either an explicit block or a *batch*: an implicit transaction that lasts from its first
message to a Sync or a Query.

A query may fetch its rows in chunks. It may also be run a second time in a portal that stays half read while the
transaction continues, which the code calls a *look*. A slow reader pauses between chunks, while the transaction keeps
its locks.

Invariants:
1. The caller of `execute` cannot tell a batch from a block. Both refuse statements after an error, until COMMIT or
   ROLLBACK.
2. If the transaction commits, a half-read portal returns the same rows as the original query, whatever the transaction
   has written since. A transaction that is aborted may have seen inconsistent data (rule K4), so a difference is
   reported only after a successful commit.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from txndb.exceptions import InFailedTransactionError, QueryCanceledError, TxndbError
from txndb.sim.machine.host import QueryResult
from txndb.sim.wire import WireSession
from txndb.sql.session.session import Session

Rows = list[tuple[Any, ...]]
_PIECE_ROWS: Final = (1, 2, 7)
_LOOKS_SHARE: Final = 0.3
_PIECES_SHARE: Final = 0.3
_OPEN_PORTAL_SHARE: Final = 0.2
_ENDED_SHARE: Final = 0.7
_ROLLBACK_TO: Final = "ROLLBACK TO SAVEPOINT "
_SAVEPOINT: Final = "SAVEPOINT "


class LookError(Exception):
    """A portal did not show its transaction's state as of the time it was bound."""


class StatementResult(msgspec.Struct, frozen=True):
    """A statement's result."""

    tag: str
    rows: Rows = []


class _OpenPortal:
    """A half-read portal, and the rows that it must return in total."""

    def __init__(self, portal: str, sql: str, depth: int, rows: Rows, expected: Rows) -> None:
        self.portal = portal
        self.sql = sql
        self.depth = depth
        """The number of savepoints that were open when the portal was bound."""
        self.rows = rows
        self.expected = expected


class ExtendedSession:
    """Wraps a session so that its statements are sent with the extended query protocol, in randomly varied ways.

    `share` returns the fraction of transactions and autocommit statements that use that protocol. `reading_us` returns
    how long the client pauses before it fetches the next chunk of a result.
    """

    def __init__(
        self,
        session: Session | WireSession,
        share: Callable[[], float],
        rng: Random,
        reading_us: Callable[[], int] = lambda: 0,
    ) -> None:
        self._session = session
        self._gone = False
        self._share = share
        self._rng = rng
        self._reading_us = reading_us
        self._extended = False
        """Whether the open transaction's statements travel as messages of the extended protocol."""
        self._batch = ""
        """The status of the implicit transaction that lasts until the next Sync: "T" open, "E" failed, "" none."""
        self._savepoints: list[str] = []
        self._looks: list[_OpenPortal] = []
        self._bound = 0
        self._reads_committed = False

    @property
    def status(self) -> str:
        """The session's transaction status: "I", "T" or "E". An implicit transaction that awaits its Sync
        counts too.
        """
        return self._batch or self._session.status

    async def execute(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run one statement. A random choice at the start of each transaction selects the simple or
        extended protocol.
        """
        if self.status == "I":
            self._extended = self._rng.random() < self._share()
            self._savepoints = []
            self._looks = []
            self._reads_committed = sql.endswith("READ COMMITTED")
            if self._extended and sql == "BEGIN" and self._rng.random() < 0.5:
                self._batch = "T"
                return StatementResult("BEGIN")
            if self._extended and not sql.startswith("BEGIN"):
                return await self._alone(sql, params)
        if not self._extended:
            return await self._session.execute(sql, params)
        if sql == "COMMIT":
            return await self._commit()
        if sql == "ROLLBACK":
            return await self._end("ROLLBACK")
        if self._batch == "E":
            raise InFailedTransactionError("the transaction is aborted: an earlier pipelined message failed")
        return await self._statement(sql, params)

    def cancel(self, *, client_gone: bool = False) -> None:
        """Cancel the running statement after the client has disconnected."""
        self._gone = True
        self._session.cancel(client_gone=client_gone)

    async def close(self) -> None:
        """Close the session after the connection has ended."""
        await self._session.close()

    # --- messages

    def _next(self) -> Session | WireSession:
        """Return the session to send the next protocol message to, or raise if the client has disconnected."""
        if self._gone:
            raise QueryCanceledError("statement canceled because the client disconnected")
        return self._session

    async def _run(self, sql: str, params: tuple[Any, ...], portal: str = "", max_rows: int = 0) -> Any:
        """Send Parse, Bind and Execute without Sync. After an error the server skips messages until the next Sync."""
        try:
            await self._next().prepare("", sql)
            self._next().bind(portal, "", params)
            return await self._next().run_portal(portal, max_rows)
        except TxndbError as error:
            await self._fail(error)
            raise

    async def _fail(self, error: TxndbError) -> None:
        await self._session.fail(error)
        if self._batch:
            self._batch = "E"

    async def _more(self, portal: str, max_rows: int) -> Any:
        """Resume a suspended portal, after the client has read the previous chunk."""
        if reading_us := self._reading_us():
            await asyncio.sleep(reading_us / 1e6)
        try:
            return await self._next().run_portal(portal, max_rows)
        except TxndbError as error:
            await self._fail(error)
            raise

    async def _rest(self, portal: str, max_rows: int = 0) -> Rows:
        """Fetch the remaining rows of a suspended portal, `max_rows` at a time."""
        rows: Rows = []
        while True:
            piece = await self._more(portal, max_rows)
            rows += piece.rows
            if not piece.suspended:
                return rows

    async def _alone(self, sql: str, params: tuple[Any, ...] = ()) -> QueryResult:
        """Run a statement and its Sync. The server may or may not know in advance that the Sync follows."""
        try:
            await self._next().prepare("", sql)
            self._next().bind("", "", params)
            result = await self._next().run_portal("", final=self._rng.random() < 0.7)
        except TxndbError as error:
            await self._session.fail(error)
            with suppress(TxndbError):  # the first error is the one to report
                await self._next().sync()
            raise
        await self._next().sync()
        return result

    # --- statements of a transaction

    async def _statement(self, sql: str, params: tuple[Any, ...]) -> QueryResult:
        if sql.startswith(_SAVEPOINT):
            if self._batch:  # savepoints need a block, and BEGIN turns the batch into one
                await self._run("BEGIN", ())
                self._batch = ""
            self._savepoints.append(sql.removeprefix(_SAVEPOINT))
        if sql.startswith(_ROLLBACK_TO):
            self._forget_after(sql.removeprefix(_ROLLBACK_TO))
        if self._looks and self.status == "T" and self._rng.random() < _OPEN_PORTAL_SHARE:
            look = self._rng.choice(self._looks)
            look.rows += (await self._more(look.portal, 1)).rows
        if not _is_query(sql):
            result: QueryResult = await self._run(sql, params)
            return result
        is_repeatable = not self._reads_committed or " FOR " in sql
        looked = self._rng.random() < _LOOKS_SHARE and is_repeatable
        self._bound += looked
        portal = f"look{self._bound}"
        first = await self._run(sql, params, portal, max_rows=1) if looked else None
        max_rows = self._rng.choice(_PIECE_ROWS) if self._rng.random() < _PIECES_SHARE else 0
        piece = await self._run(sql, params, max_rows=max_rows)
        rows = piece.rows + (await self._rest("", max_rows) if piece.suspended else [])
        if first is not None and first.suspended:
            self._looks.append(_OpenPortal(portal, sql, len(self._savepoints), first.rows, rows))
        return StatementResult(piece.tag, rows)

    def _forget_after(self, savepoint: str) -> None:
        """Forget the portals and savepoints that were created after `savepoint`."""
        at = len(self._savepoints) - 1 - self._savepoints[::-1].index(savepoint)
        del self._savepoints[at + 1 :]
        self._looks = [look for look in self._looks if look.depth <= at]

    # --- the end of a transaction

    async def _commit(self) -> QueryResult:
        """Commit, after reading most of the half-read portals to their end and comparing their rows."""
        changed = ""
        if self.status == "T":
            for look in [look for look in self._looks if self._rng.random() < _ENDED_SHARE]:
                rows = look.rows + await self._rest(look.portal)
                if Counter(rows) != Counter(look.expected):
                    changed = f"a portal over {look.sql} returned {rows}, but the same query returned {look.expected}"
        answer = await self._commit_batch() if self._batch == "T" else await self._end("COMMIT")
        if changed and answer.tag == "COMMIT":
            raise LookError(changed)
        return answer

    async def _commit_batch(self) -> QueryResult:
        """Commit the implicit transaction, by randomly sending a Sync, a simple Query, or COMMIT and a Sync."""
        self._batch = ""
        way = self._rng.randrange(3)
        if way == 0:
            await self._next().sync()
        elif way == 1:
            async for _ in self._next().simple("SELECT 1"):
                pass
        else:
            await self._alone("COMMIT")
        return StatementResult("COMMIT")

    async def _end(self, sql: str) -> QueryResult:
        """Run COMMIT or ROLLBACK. A failed implicit transaction is already rolled back, and needs only a Sync."""
        failed = self._batch == "E"
        self._batch = ""
        if not failed:
            return await self._alone(sql)
        await self._next().sync()
        return StatementResult("ROLLBACK")


def _is_query(sql: str) -> bool:
    """Return whether a statement returns the same rows when rerun. With SKIP LOCKED it may not."""
    return sql.startswith("SELECT ") and " FROM " in sql and "SKIP LOCKED" not in sql
