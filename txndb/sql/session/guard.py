"""Admission, cancellation and timeouts for a session's statements. A commit that was sent is never interrupted.

One statement runs at a time, in the caller's task. To interrupt it, the guard records the reason and cancels the task,
then raises the reason in place of the cancellation. A separate commit inside a statement, such as a sequence
allocation, ignores cancellation while its outcome is open, so the guard cancels repeatedly. A statement in a batch has
no task, and is interrupted through its batch.

Invariants:
1. Nothing is interrupted once the deciding commit request is sent: the caller learns the recorded outcome (rule M7).
2. A reason that ends the session leaves no transaction behind.
3. A cancel ends the statement that it was meant for, or none. It also applies between two chunks of a COPY, and between
   two statements of a query string.
4. A statement is refused only before its first step (rule Q3), and only if it is the first query or DML of its
   transaction (rule Q4).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from txndb.errors import ClientGoneError, OverloadedError, QueryCanceledError, SessionTimeoutError, TxndbError
from txndb.sql.session.planning.source import Source
from txndb.sql.session.statement_kinds import PLANNED, TRANSACTION_CONTROL
from txndb.sql.session.timeouts import Bound
from txndb.sql.session.transactions import Transactions
from txndb.sqlstate import SqlState

T = TypeVar("T")
CANCEL_AGAIN_S: Final = 0.05


class Guard:
    """Runs and interrupts the statements of one session."""

    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._context = transactions.context
        self._scheduler = self._context.services.scheduler
        self._job = self._context.job
        self._job.holds_locks = transactions.holds_locks
        self._task: asyncio.Task[Any] | None = None
        self._cancelled: TxndbError | None = None
        """The reason for interrupting the running statement."""
        self._pressed = False
        """Whether the task was cancelled for that reason."""
        self._cancels = 0
        """The task's cancellation count before the statement began."""
        self._late: TxndbError | None = None
        """A cancel that arrived while nothing was running. It applies if a COPY or a query string continues."""
        self._end: SessionTimeoutError | None = None
        self._interrupt_batched: Callable[[TxndbError], None] | None = None
        """This is set while the statement is in a batch, where it has no task."""
        self._batched_timer: asyncio.TimerHandle | None = None
        self.batched_since_s = 0.0
        """The loop time at which that statement began, if it has a timeout."""
        self._wall_us = self._context.services.wall_us
        self.began_us = self.ended_us = 0
        """The start and end times of the latest statement."""

    @property
    def runs(self) -> bool:
        """Whether a statement is running."""
        return self._task is not None or self._interrupt_batched is not None

    @property
    def is_ending(self) -> bool:
        """Whether the session may run no more statements."""
        return self._end is not None

    def begin_batched(self, interrupt: Callable[[TxndbError], None]) -> None:
        """Begin a statement in a batch, which `interrupt` can end."""
        self._late, self.began_us, self._interrupt_batched = None, self._wall_us(), interrupt
        self.batched_since_s = 0.0
        if self._context.waits.statement_s and (bound := self.running_timeout()) is not None:
            loop = asyncio.get_running_loop()
            self.batched_since_s, self._batched_timer = (
                loop.time(),
                loop.call_later(bound[0], interrupt, bound[1]),
            )

    def end_batched(self) -> None:
        self._interrupt_batched, self.ended_us = None, self._wall_us()
        if self._batched_timer is not None:
            self._batched_timer.cancel()
            self._batched_timer = None

    async def run(
        self,
        work: Awaitable[T],
        since_s: float = 0.0,
        *,
        goes_on: bool = False,
        new: Source | None = None,
        ends: bool = False,
    ) -> T:
        """Run a statement in its tenant's turn, so that `cancel` and the timeouts can end it. When a statement
        continues, `since_s` is its start in loop time. `goes_on` means that it is not the first statement of its query
        string. `new` is the statement that `work` begins, which may be refused. `ends` means that `work` serves
        the end of a transaction, which never waits."""
        late = self._late
        self._late = None
        if not (since_s or goes_on):
            late = None
            self.began_us = self._wall_us()
        late = self._end or late
        is_behind = not self._scheduler.may_run(self._job.tenant)
        must_wait = is_behind and not ends
        if must_wait and new is not None and late is None:
            must_wait = not self._is_one_of(new, TRANSACTION_CONTROL)
            late = self._refusal(new)
        if late is not None:
            getattr(work, "close", lambda: None)()  # it will never be awaited
            raise await self._transactions.failed(late)
        task = self._task = asyncio.current_task()
        assert task is not None
        self._cancels = task.cancelling()
        self._cancelled = None
        waits = self._context.waits
        timer = self._start_timer(since_s) if waits.statement_s or waits.transaction_s else None
        try:
            if is_behind and not must_wait and not self._has_started():
                # If the BEGIN and ROLLBACK around a refusal were charged, retries would starve their tenant.
                return await work
            return await self._scheduler.run(self._job, work, waits=must_wait)
        except TxndbError as failure:
            self._context.identity.withhold(failure)
            raise
        except asyncio.CancelledError:
            error = self._cancelled
            if error is None or not self._pressed:
                raise
            task.uncancel()
            self._task = None  # the cleanup must not be interrupted
            if isinstance(error, SessionTimeoutError):
                await self._transactions.end()
                raise error from None
            raise await self._transactions.failed(error) from None
        finally:
            self._task = None
            self.ended_us = self._wall_us()
            if timer is not None:
                timer.cancel()

    def _start_timer(self, since_s: float) -> asyncio.TimerHandle | None:
        bound = self.running_timeout(since_s)
        if bound is None:
            return None
        timer = asyncio.get_running_loop().call_later(max(bound[0], 0.0), self.interrupt, bound[1])
        if since_s and bound[0] <= 0:  # this part could finish before the timer fires
            self.interrupt(bound[1])
        return timer

    def _refusal(self, source: Source) -> OverloadedError | None:
        """Return the error for a statement that its tenant's queue has no room for."""
        if not (self._scheduler.is_full(self._job.tenant) and self._may_refuse(source)):
            return None
        self._scheduler.refused_count += 1
        return OverloadedError(
            "the node is overloaded, and the statement was not started",
            detail="Its queue has reached txndb.max_queue_length or txndb.max_queue_delay.",
            hint="Retry the transaction after a pause, or run fewer statements at once.",
        )

    def _has_started(self) -> bool:
        """Whether the session holds locks, or its transaction has run a query or DML."""
        block = self._transactions.current
        return self._job.holds_locks() or (block is not None and block.started)

    def _may_refuse(self, source: Source) -> bool:
        """Whether a statement is the first query or DML of its transaction. Others always wait: a client may send
        BEGIN or SET together with the next statement, which must not run without them."""
        block = self._transactions.current
        if self._has_started() or (block is not None and block.failed):
            return False
        return self._context.services.plans.get(source.text) is not None or self._is_one_of(source, PLANNED)

    def _is_one_of(self, source: Source, kinds: tuple[type, ...]) -> bool:
        """Test a statement's kind, if it has been parsed before."""
        parsed = self._context.services.syntax.get(source.text)
        return isinstance(source.node or (parsed[0] if parsed else None), kinds)

    def running_timeout(self, since_s: float = 0.0) -> Bound | None:
        """Return the time left and the timeout error for a statement that began at loop time `since_s` (0: now)."""
        running_s = asyncio.get_running_loop().time() - since_s if since_s else 0.0
        return self._context.waits.running(running_s, self._transaction_s())

    def idle_timeout(self) -> Bound | None:
        """Return how long the session may stay idle, and the timeout error."""
        waits = self._context.waits
        if not waits.has_idle_timeout:
            return None
        return waits.idle(self._transactions.current is not None, self._transaction_s())

    def _transaction_s(self) -> float:
        """Return the transaction's age in seconds, or 0 if there is no transaction timeout."""
        block = self._transactions.current
        if block is None or not self._context.waits.transaction_s:
            return 0.0
        now_s = asyncio.get_running_loop().time()
        if not block.seen_s:
            block.seen_s = now_s
        return now_s - block.seen_s

    def cancel(self, *, client_gone: bool = False) -> None:
        """Cancel the running statement with 57014 from another task, unless a commit in flight succeeds."""
        error = (ClientGoneError if client_gone else QueryCanceledError)(
            "canceling statement due to user request"
        )
        if not self.runs:
            self._late = error
        else:
            self.interrupt(error)

    def cancel_reason(self) -> TxndbError | None:
        """Return the cancel request or timeout that interrupts the statement, or None if its session is ending."""
        error = self._cancelled
        return (
            None
            if error is None or isinstance(error, ClientGoneError) or error.code == SqlState.ADMIN_SHUTDOWN
            else error
        )

    def defer_interrupts(self) -> None:
        """Protect the rest of the running statement from interruption, because it has already taken effect."""
        self._task = None

    def end(self, error: SessionTimeoutError) -> None:
        """Fail the running statement and all later ones with `error`. Called from another task."""
        self._end = error
        self.interrupt(error)

    def interrupt(self, error: TxndbError) -> None:
        """Fail the running statement, if any, with `error`. Called from another task."""
        if self._interrupt_batched is not None:
            self._interrupt_batched(error)
        elif self._task is not None and self._cancelled is None:
            self._cancelled = error
            self._pressed = False
            self._cancel_repeatedly(self._task, error)

    def _cancel_repeatedly(self, task: asyncio.Task[Any], error: TxndbError) -> None:
        """Cancel the statement's task repeatedly until it ends. A commit in flight, its own or a separate one, defers
        the cancellation (M7); if that commit fails, the statement would otherwise be retried."""
        if self._task is not task or self._cancelled is not error:
            return
        if not self._transactions.is_sealed and task.cancelling() <= self._cancels:
            self._pressed = True
            task.cancel()
        task.get_loop().call_later(CANCEL_AGAIN_S, self._cancel_repeatedly, task, error)
