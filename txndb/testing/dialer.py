"""Connects the driver to the nodes of a simulated cluster."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial

from txndb.client.dial import more_telling
from txndb.client.errors import Error, OperationalError, lost
from txndb.client.waiting import Waiter
from txndb.client.watchdog import PingResult, Watchdog
from txndb.client.wire import Wire
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.testing.clients import CURRENT_CLIENT
from txndb.testing.link import Link, LinkWaiter, SimulatedWire


class SimulatedDialer:
    """The driver's dialer for simulated nodes. It tries them in order, starting with the one that answered last."""

    def __init__(self, dial: Callable[[int], Link], order: list[int], user: str, database: str) -> None:
        self._dial = dial
        self._order = order
        self._user = user
        self._database = database

    @property
    def where(self) -> str:
        return f"{self._user}@node{self._order[0]}/{self._database}"

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        assert isinstance(waiter, LinkWaiter)
        with waiter.exclusive():
            return await self._open_first(settings, waiter)

    def _new_wire(self, node: int, waiter: LinkWaiter) -> SimulatedWire:
        link = self._dial(node)
        wire = SimulatedWire(link, partial(self._dial, node), waiter)
        if CURRENT_CLIENT.get() is not None:
            weakref.finalize(
                wire, link.close
            )  # A real socket closes when it is dropped, which releases its locks.
        return wire

    async def _open_first(self, settings: dict[str, str], waiter: LinkWaiter) -> Wire:
        failure: Error | None = None
        for node in list(self._order):
            try:
                wire = self._new_wire(node, waiter)
                await wire.start(self._user, "", {"database": self._database, **settings})
            except (OSError, TxndbError) as error:
                failure = more_telling(
                    failure,
                    lost(
                        f"cannot connect to node {node}: {error}",
                        SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
                    ),
                )
            except OperationalError as error:
                if error.sqlstate not in (
                    SqlState.CANNOT_CONNECT_NOW,
                    SqlState.ADMIN_SHUTDOWN,
                    SqlState.TOO_MANY_CONNECTIONS,
                ) and not error.sqlstate.startswith("08"):
                    raise
                failure = more_telling(failure, error)
            else:
                self._order.remove(node)
                self._order.insert(0, node)
                if others := self._order[1:]:
                    wire.watch(Watchdog(node, others, self._ping, self._try_last))
                return wire
        assert failure is not None
        await (
            waiter.before_request()
        )  # Time must pass, or a loop that reconnects would never see a node return.
        raise failure

    def _ping(self, node: int, process_id: int) -> PingResult:
        return self._dial(node).ping(process_id)

    def _try_last(self, node: int) -> None:
        self._order.remove(node)
        self._order.append(node)

    def share(self, database: str = "", user: str = "") -> SimulatedDialer:
        return SimulatedDialer(self._dial, list(self._order), user or self._user, database or self._database)

    def close(self) -> None:
        """Do nothing, because this dialer holds no resources."""
