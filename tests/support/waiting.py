"""Waits for a condition on real server processes."""

import time
from contextlib import suppress

import psycopg

PAUSE_S = 0.02
"""The pause between two checks, which leaves the processor to the servers."""


def wait_until(condition, bound_s=60):
    deadline_s = time.monotonic() + bound_s
    while True:
        with suppress(OSError, psycopg.OperationalError):
            if condition():
                return
        assert time.monotonic() < deadline_s
        time.sleep(PAUSE_S)


async def do_nothing(*_):
    """Stands in for background work that a test turns off."""
