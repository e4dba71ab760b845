"""The advisory locks of one session.

Invariants:
1. A lock is in the cluster's rows from before the function that took it has answered until after it was given back as
   often as it was taken, the transaction that took it has ended, or the session has.
2. What a batch of rows has asked for is done once, though the batch is evaluated anew after each call that had to wait
   (`NeedNumbers`): the answers are kept in order.
3. Nothing is committed by a session whose locks others may have by now, and nothing more is done by it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Any, Final, Literal, NamedTuple, Protocol

from txndb.errors import LockTimeoutError, SessionTimeoutError, sql_error
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.exec.context import NeedNumbers
from txndb.sql.session.advisory.table import Holder, LockTable, SessionHost, SessionId, Tenure
from txndb.sql.session.notifications import NO_DATABASE, Notification, Notifications

LOOK_AGAIN_S: Final = 1.0
"""So long a wait lasts before it looks for what nobody tells: a holder that has died, or a deadlock."""
HELD_MAX: Final = 10_000


Act = Literal["take", "try", "free", "free all", "work"]


class Call(NamedTuple):
    """What a function asks for."""

    act: Act
    name: bytes = b""
    shared: bool = False
    of_transaction: bool = False
    work: Callable[[], Awaitable[Any]] | None = None
    """Whatever else a function has to wait for."""


class NeedLock(NeedNumbers):
    """An advisory lock has to be taken or given back: done by the caller, then evaluated again."""

    def __init__(self, call: Call) -> None:
        super().__init__(0)
        self.message = "advisory locks cannot be taken here"
        self.call = call


class Services(Protocol):
    """What it needs of the node."""

    @property
    def locks(self) -> LockTable:
        """The rows."""

    @property
    def notifications(self) -> Notifications:
        """Who tells that a lock is free."""

    @property
    def host(self) -> SessionHost:
        """The node."""


class Waiter:
    """Is told that a lock is free."""

    def __init__(self) -> None:
        self.free = asyncio.Event()

    def take(self, one: Notification) -> None:
        """It is."""
        self.free.set()


class AdvisoryLocks:
    """One session's."""

    def __init__(self, services: Services, info: SessionInfo) -> None:
        self._services = services
        self._info = info
        self.warn: Callable[[str], None] = lambda text: None
        self._session: dict[tuple[bytes, bool], int] = {}
        """How often each (name, shared) was taken until it is given back."""
        self._transaction: dict[tuple[bytes, bool], int] = {}
        """How often until the transaction ends."""
        self.tenure: Tenure | None = None
        """Under which it holds locks."""
        self._me: SessionId | None = None
        self._numbers: dict[tuple[bytes, bool], int] = {}
        """Of the takings that are in the rows."""
        self.answers: list[Any] = []
        """To what the running statement has asked for."""
        self._calls: list[Call] = []
        self._next = 0
        self._first = 0
        """Of the batch that is evaluated."""
        self.wanted: tuple[bytes, bool] | None = None
        """What it waits for."""

    def held(self) -> list[tuple[bytes, bool]]:
        """(name, shared) of each."""
        return list(self._numbers)

    # --- what functions do

    def begin_statement(self) -> None:
        """What the last one asked for is nothing to this one."""
        self.answers.clear()
        self._calls.clear()
        self._next = self._first = 0

    async def take_back(self) -> None:
        """The statement is run again from its beginning, which would take its locks once more."""
        for call, answer in zip(list(self._calls), list(self.answers), strict=True):
            if answer is True and call.act in ("take", "try") and not call.of_transaction:
                await self._free(call)
        self.begin_statement()

    def evaluate_again(self, need: NeedNumbers) -> None:
        """A batch has to wait for something; then it begins anew."""
        if not need.again:
            self._first = len(self.answers)
        self._next = self._first

    def ask(self, call: Call) -> Any:
        """The answer to a call, if it has one already."""
        if self._next == len(self.answers):
            raise NeedLock(call)
        self._next += 1
        return self.answers[self._next - 1]

    async def serve(self, call: Call, lock_wait_us: int) -> None:
        """Do what a call asks for."""
        if call.work is not None:
            answer = await call.work()
        elif call.act == "free all":
            answer = await self.free_all()
        elif call.act == "free":
            answer = await self._free(call)
        else:
            answer = await self._take(call, lock_wait_us)
        self.answers.append(answer)
        self._calls.append(call)

    # --- taking

    async def _take(self, call: Call, lock_wait_us: int) -> bool:
        held = call.name, call.shared
        counts = self._transaction if call.of_transaction else self._session
        if held not in self._session and held not in self._transaction:
            if len(self._session) + len(self._transaction) >= HELD_MAX:
                raise sql_error("53200", f"a session may hold at most {HELD_MAX} advisory locks")
            if not await self._have(call, lock_wait_us):
                return False
        counts[held] = counts.get(held, 0) + 1
        if call.of_transaction and self._info.running is not None:
            self._info.running.locks = self
        return True

    async def _have(self, call: Call, lock_wait_us: int) -> bool:
        """Whether it is in the rows now. Whatever ends this early leaves nothing there."""
        table = self._services.locks
        if self._me is None:
            self.tenure = await table.join()
            self._me = SessionId(self._services.host.node, self.tenure.number, self._info.backend_pid)
        me, number = self._me, table.new_number()
        holder = Holder(me, call.shared, number, self._services.host.incarnation)
        waits = call.act == "take"
        try:
            free = not await table.take(call.name, holder, waits=False)
            if waits and not free:
                await self._wait(call, holder, lock_wait_us)
            if waits or free:
                self._numbers[call.name, call.shared] = number
                return True
            self._let_go()
            return False
        except BaseException:
            table.give_back([(call.name, number)])
            if waits:
                self._services.host.spawn(table.forget_wait(me), "advisory locks")
            self._let_go()
            raise

    async def _wait(self, call: Call, holder: Holder, lock_wait_us: int) -> None:
        table, notifications = self._services.locks, self._services.notifications
        clock = asyncio.get_running_loop().time
        until_s = clock() + lock_wait_us / 1e6 if lock_wait_us else math.inf
        waiter, waited = Waiter(), False
        self.wanted = call.name, call.shared
        notifications.begin(NO_DATABASE, call.name.hex(), waiter)
        try:
            while True:
                waiter.free.clear()
                in_the_way = await table.take(call.name, holder, waits=True, waited=waited)
                waited = True
                if not in_the_way:
                    return
                left_s = until_s - clock()
                if left_s <= 0:
                    raise LockTimeoutError
                try:
                    async with asyncio.timeout(min(left_s, LOOK_AGAIN_S)):
                        await waiter.free.wait()
                except TimeoutError:
                    if await table.must_give_way(holder.session, in_the_way):
                        raise sql_error("40P01", "deadlock detected") from None
                txn = self._info.running.txn if self._info.running is not None else None
                if txn is not None:
                    await txn.check()
        finally:
            self.wanted = None
            notifications.end(NO_DATABASE, call.name.hex(), waiter)

    # --- giving back

    async def _free(self, call: Call) -> bool:
        held = call.name, call.shared
        count = self._session.get(held, 0)
        if not count:
            kind = "ShareLock" if call.shared else "ExclusiveLock"
            self.warn(f"you don't own a lock of type {kind}")
            return False
        if count > 1:
            self._session[held] = count - 1
            return True
        del self._session[held]
        if held not in self._transaction:
            await self._give_back([held])
        return True

    async def free_all(self) -> str:
        """pg_advisory_unlock_all()."""
        held = [one for one in self._session if one not in self._transaction]
        self._session.clear()
        if held:
            await self._give_back(held)
        return ""

    def _give_back(self, held: list[tuple[bytes, bool]]) -> Awaitable[Any]:
        owed = self._services.locks.give_back([(one[0], self._numbers.pop(one)) for one in held])
        self._let_go()
        return owed

    def _let_go(self) -> None:
        """Without locks the session needs no tenure."""
        if self._me is not None and not self._session and not self._transaction:
            self._me = self.tenure = None
            self._services.locks.leave()

    def end_transaction(self) -> None:
        """It has ended, whichever way."""
        held = [one for one in self._transaction if one not in self._session]
        self._transaction.clear()
        if held:
            self._give_back(held)

    def close(self) -> None:
        """The session is over."""
        self._transaction.clear()
        held = list(self._session)
        self._session.clear()
        if held:
            self._give_back(held)

    # --- keeping

    def must_hold(self) -> None:
        """End the session if others may hold its locks by now."""
        if self.tenure is not None and self._services.locks.is_over(self.tenure):
            raise SessionTimeoutError(
                "57P01",
                "terminating connection: its advisory locks were lost",
                detail="Its node could not reach the cluster for too long.",
            )
