"""Keeps a SQLite store from being opened twice, or in a process that was forked while a store was open.

SQLite keeps the state of its file locks in global variables, and protects others with global mutexes. A forked child
inherits that state without the locks, and the mutexes without the threads that hold them. It could damage a store or
wait forever, so it must neither open a store nor close an inherited one.
"""

from __future__ import annotations

import fcntl
import os
import threading
from pathlib import Path
from typing import Final

from txndb.exceptions import StoreError
from txndb.host import platform


class StoreLocks:
    """The directories that this process has locked."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._owners: dict[Path, tuple[int, object]] = {}
        """The descriptor of each directory's lock file, and the engine that uses the directory."""
        self._was_forked_while_open = False
        platform.after_fork_in_child(self._inherit)

    def check_usable(self, path: str) -> None:
        if self._was_forked_while_open:
            raise StoreError(
                f"cannot open {path}: this process was forked while its parent used an embedded database on disk; "
                'start workers with multiprocessing.get_context("spawn"), or before the parent connects'
            )

    def acquire(self, directory: Path, owner: object) -> None:
        """Lock a directory, whose path must be resolved. A forked child does not inherit this kind of lock."""
        self.check_usable(str(directory))
        with self._mutex:
            if directory not in self._owners:
                descriptor = os.open(directory / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
                try:
                    fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except OSError:
                    os.close(descriptor)
                else:
                    self._owners[directory] = (descriptor, owner)
                    return
        raise StoreError(
            f"the data directory {directory} is in use by another process",
            hint="Stop the other node or choose another directory.",
        )

    def release(self, directory: Path) -> None:
        with self._mutex:
            descriptor, _ = self._owners.pop(directory)
            os.close(descriptor)

    def _inherit(self) -> None:
        self._mutex = threading.Lock()
        if self._owners:
            self._was_forked_while_open = True
            platform.never_free(self._owners)


STORE_LOCKS: Final = StoreLocks()
