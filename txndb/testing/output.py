"""Lets an exploration choose which of its runs' logs and printed output the test runner shows."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

PutBack = Callable[[], None]
"""Returns some output to the test runner's report."""
TAKE_OUTPUT: Final[ContextVar[Callable[[], PutBack]]] = ContextVar("txndb_take_output")
"""The pytest plugin sets this during a test."""


def take_output() -> PutBack:
    """Remove the output that the test runner has captured so far. Without the pytest plugin, this does nothing."""
    take = TAKE_OUTPUT.get(None)
    return (lambda: None) if take is None else take()
