"""Runs an asynchronous test on an event loop."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable
from typing import Any


def async_test(test: Callable[..., Any]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        asyncio.run(test(**fixtures))

    return run
