"""Values that are built from files, and rebuilt on the next use after the files change."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Generic, TypeVar

from txndb.text.files import FileError, stamp

T = TypeVar("T")
RETRY_S: Final = 1.0
"""The delay before files that failed to load are tried again, even if they have not changed.

Unchanged files can become valid, for example when a certificate reaches the start of its validity period.
"""


class ReloadingFile(Generic[T]):
    """A value built from files. Invalid files raise `FileError` at start-up. Later they are logged once, and the last
    valid value stays in force."""

    def __init__(
        self, what: str, paths: Sequence[Path], make: Callable[[], T], event: Callable[[str], None]
    ) -> None:
        self._what = what
        self._paths = paths
        self._make = make
        self._event = event
        self._stamps = [stamp(path) for path in paths]
        self._value = make()
        self._last_error = ""
        self._retry_s = 0.0

    def now(self) -> T:
        stamps = [stamp(path) for path in self._paths]
        if stamps != self._stamps or (self._last_error and time.monotonic() > self._retry_s):
            self._load(stamps)
        return self._value

    def reload(self) -> str:
        """Read the files even if they seem unchanged. Return what is wrong with them, or ""."""
        self._last_error = ""
        self._load([stamp(path) for path in self._paths])
        return self._last_error and f"{self._last_error}; keeping the previous {self._what}"

    def _load(self, stamps: list[tuple[int, ...]]) -> None:
        self._stamps = stamps
        try:
            self._value = self._make()
        except FileError as error:
            if error.message != self._last_error:
                self._event(f"{error.message}; keeping the previous {self._what}")
            self._last_error = error.message
            self._retry_s = time.monotonic() + RETRY_S
        else:
            self._last_error = ""
            self._event(f"reloaded the {self._what}")
