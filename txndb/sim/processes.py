"""Keeps the simulator's worker processes from outliving the command that started them."""

from __future__ import annotations

import multiprocessing
import os
import threading


def exit_with_parent() -> None:
    """Make this worker exit as soon as its parent has ended, however that happens."""
    parent = multiprocessing.parent_process()
    assert parent is not None, "only a worker process has a parent to wait for"

    def wait_and_exit() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=wait_and_exit, name="exit with parent", daemon=True).start()
