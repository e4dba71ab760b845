"""Limits on how long a DDL transaction waits for catalog leases."""

from __future__ import annotations

import asyncio
from typing import Final, TypeVar

from txndb.cluster.role import NodeRole
from txndb.exceptions import LockTimeoutError
from txndb.txn.coordinator import Transaction

T = TypeVar("T")

WAITED_FOR_USERS: Final = "The schema change waited for older transactions that use the current schema."


async def check_ddl_may_wait(node: NodeRole, ddl: Transaction, since_us: int) -> None:
    """Raise if a DDL that has waited since `since_us` has reached its lock timeout, or has lost its locks."""
    waited_us = node.env.time.monotonic_us() - since_us
    if ddl.waits.timeout_us and waited_us >= ddl.waits.timeout_us:
        raise LockTimeoutError(detail=WAITED_FOR_USERS)
    await ddl.check()


async def wait_briefly(reply: asyncio.Future[T], timeout_us: int) -> bool:
    """Wait for a reply or a timeout, and return whether the reply arrived."""
    loop = asyncio.get_running_loop()
    woken = loop.create_future()
    timer = loop.call_later(timeout_us / 1e6, _wake, woken)

    def on_reply(_: asyncio.Future[T]) -> None:
        _wake(woken)

    reply.add_done_callback(on_reply)
    try:
        await woken
    finally:
        timer.cancel()
        reply.remove_done_callback(on_reply)
    return reply.done()


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
