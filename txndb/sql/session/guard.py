"""Running a session's statements so that a cancel request or a timeout ends them, and never a commit that was sent.

One statement runs at a time, as a part of the task that called it. To end it that task is cancelled, with the reason
kept aside; where the statement gives up, the reason is raised instead. What a statement commits apart from its own
transaction, as the numbers of a sequence, does not give up while its outcome is open: then it is cancelled again.

Invariants:
1. Once what decides a transaction was sent, nothing is interrupted: the caller learns the recorded outcome (rule M7).
2. A reason that ends the session leaves no transaction behind.
3. A cancel ends the statement it came for, or none: that of a COPY also between two pieces of its data,
   that of a string also between two of its statements.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, TypeVar

from txndb.errors import QueryCanceledError, SessionTimeoutError, TxndbError
from txndb.sql.session.timeouts import Bound
from txndb.sql.session.transactions import Transactions

T = TypeVar("T")
CANCEL_AGAIN_S: Final = 0.05


class Guard:
    """Runs the statements of one session, and ends them."""

    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._context = transactions.context
        self._task: asyncio.Task[Any] | None = None
        self._cancelled: TxndbError | None = None
        """Why the running statement is to end."""
        self._pressed = False
        """Whether its task was cancelled for that."""
        self._cancels = 0
        """How often its task had been cancelled before."""
        self._late: TxndbError | None = None
        """A cancel that found nothing running: a COPY, or a string of statements, may go on."""
        self._end: SessionTimeoutError | None = None
        self._wall_us = self._context.services.wall_us
        self.began_us = self.ended_us = 0
        """Of the last statement."""

    @property
    def runs(self) -> bool:
        """Whether a statement does."""
        return self._task is not None

    async def run(self, work: Awaitable[T], since_s: float = 0.0, *, goes_on: bool = False) -> T:
        """Run a statement so that `cancel` and the timeouts end it. `since_s`: when it began, by the loop's clock, if
        this is not its first part; `goes_on`: it is not the first of its string."""
        late, self._late = self._late, None
        if not (since_s or goes_on):
            late, self.began_us = None, self._wall_us()
        if (late := self._end or late) is not None:
            getattr(work, "close", lambda: None)()  # nobody will wait for it
            raise await self._transactions.failed(late)
        task = self._task = asyncio.current_task()
        assert task is not None
        self._cancels = task.cancelling()
        self._cancelled = None
        timer = None
        waits = self._context.waits
        if waits.statement_s or waits.transaction_s:
            bound = self.running_bound(since_s)
            if bound is not None:
                loop = asyncio.get_running_loop()
                timer = loop.call_later(max(bound[0], 0.0), self.interrupt, bound[1])
                if since_s and bound[0] <= 0:  # a part may be over before any timer has its turn
                    self.interrupt(bound[1])
        try:
            return await work
        except TxndbError as failure:
            self._context.identity.withhold(failure)
            raise
        except asyncio.CancelledError:
            error = self._cancelled
            if error is None or not self._pressed:
                raise
            task.uncancel()
            self._task = None  # what ends it is not interrupted
            if isinstance(error, SessionTimeoutError):
                await self._transactions.end()
                raise error from None
            raise await self._transactions.failed(error) from None
        finally:
            self._task = None
            self.ended_us = self._wall_us()
            if timer is not None:
                timer.cancel()

    def running_bound(self, since_s: float = 0.0) -> Bound | None:
        """How long the statement that began then, by the loop's clock (0: now), may go on, and what ends it."""
        running_s = asyncio.get_running_loop().time() - since_s if since_s else 0.0
        return self._context.waits.running(running_s, self._transaction_s())

    def idle_bound(self) -> Bound | None:
        """How long the caller may leave the session without a statement, and what ends it."""
        waits = self._context.waits
        if not waits.bounds_silence:
            return None
        return waits.idle(self._transactions.current is not None, self._transaction_s())

    def _transaction_s(self) -> float:
        """For how long there has been a transaction, as far as a timeout of it asks."""
        block = self._transactions.current
        if block is None or not self._context.waits.transaction_s:
            return 0.0
        now_s = asyncio.get_running_loop().time()
        if not block.seen_s:
            block.seen_s = now_s
        return now_s - block.seen_s

    def cancel(self) -> None:
        """From another task: the running statement ends with 57014, unless a commit that was sent succeeds."""
        error = QueryCanceledError("canceling statement due to user request")
        if self._task is None:
            self._late = error
        else:
            self.interrupt(error)

    def hold_off(self) -> None:
        """The running statement has had its effect: the little that is left of it is not interrupted."""
        self._task = None

    def end(self, error: SessionTimeoutError) -> None:
        """From another task: the running statement ends with this, and so does every later one."""
        self._end = error
        self.interrupt(error)

    def interrupt(self, error: TxndbError) -> None:
        """From another task: the running statement, if any, ends with this."""
        if self._task is not None and self._cancelled is None:
            self._cancelled = error
            self._pressed = False
            self._press(self._task, error)

    def _press(self, task: asyncio.Task[Any], error: TxndbError) -> None:
        """Cancel the statement until that is on its way. A commit that was sent holds it off, its own or one apart
        (M7); if it turns out lost, the statement would begin again."""
        if self._task is not task or self._cancelled is not error:
            return
        if not self._transactions.is_sealed and task.cancelling() <= self._cancels:
            self._pressed = True
            task.cancel()
        task.get_loop().call_later(CANCEL_AGAIN_S, self._press, task, error)
