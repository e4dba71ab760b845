"""Lets a function return the result that it had before a correction (`binder.scalar.compat`)."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from txndb.primitives.datum import Datum

UNCORRECTED: Final = ContextVar("uncorrected", default=False)
"""Whether the running call belongs to a definition that was stored before its function was corrected."""


def call_uncorrected(function: Callable[..., Datum], *values: Datum) -> Datum:
    token = UNCORRECTED.set(True)
    try:
        return function(*values)
    finally:
        UNCORRECTED.reset(token)
