"""Waits for a condition on real server processes."""

import time
from contextlib import suppress

import psycopg


def wait_until(condition):
    deadline_s = time.monotonic() + 60
    while True:
        with suppress(OSError, psycopg.OperationalError):
            if condition():
                return
        assert time.monotonic() < deadline_s
