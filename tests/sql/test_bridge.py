"""Synchronous code that runs on a greenlet keeps the context variables of its asyncio task."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from functools import partial

from txndb.sql.bridge import bridged, on_new_stack, uninterruptible, wait

OWNER: ContextVar[str] = ContextVar("owner", default="nobody")


def test_greenlets_and_their_tasks_inherit_context_variables() -> None:
    async def owner() -> str:
        return OWNER.get()

    async def statement() -> list[str]:
        wait(asyncio.sleep(0))
        look = partial(OWNER.get)
        return [look(), on_new_stack(look), uninterruptible(look), await asyncio.create_task(owner())]

    async def session() -> list[str]:
        OWNER.set("session")
        return await bridged(statement())

    assert asyncio.run(session()) == ["session"] * 4
