"""Runs coroutines concurrently, and leaves none of them running when one fails."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any


async def gather(work: list[Coroutine[Any, Any, Any]]) -> list[Any]:
    """Run the coroutines concurrently, wait for all of them, and return their results in order.

    If any failed, raise the error of the first such coroutine in the list. A single coroutine is awaited without a
    task.
    """
    if len(work) == 1:
        return [await work[0]]
    results = await asyncio.gather(*work, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return results
