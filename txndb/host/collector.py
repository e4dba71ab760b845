"""Pauses Python's cyclic garbage collector for work that creates many lasting objects and little garbage."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def collector_paused() -> Iterator[None]:
    """Run a block without collections, and then move the young objects to the oldest generation unexamined."""
    if not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        if not gc.get_freeze_count():  # Objects that the program has frozen must stay frozen.
            gc.freeze()
            gc.unfreeze()
        gc.enable()
