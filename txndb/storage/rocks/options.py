"""Changes the options of an open RocksDB database.

A change syncs three small files, and rocksdict holds the GIL meanwhile. Changes therefore wait for the engine's next
sync, and are made only when that has just shown that the disk works.

Before version 9.11, a flush or compaction that ends puts back the options with which it began. A change that was made
beside one is therefore made again once RocksDB is idle.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from rocksdict import Rdict

_WORK: Final = (
    "rocksdb.num-immutable-mem-table",
    "rocksdb.compaction-pending",
    "rocksdb.num-running-compactions",
)


def is_working(db: Rdict) -> bool:
    """Return whether a flush or a compaction is running or due."""
    return any(map(db.property_int_value, _WORK))


class OptionChanges:
    """The changes that one database has yet to get, or may have lost."""

    def __init__(self, db: Rdict) -> None:
        self._db = db
        self._pending: dict[str, str] = {}
        self._revertible: dict[str, str] = {}

    def request(self, name: str, value: int) -> None:
        self._pending[name] = str(value)

    def are_due(self) -> bool:
        return bool(self._pending) or (bool(self._revertible) and not is_working(self._db))

    def make_one(self) -> None:
        """Make a change that is due. This blocks."""
        name, value = (self._pending or self._revertible).popitem()
        self._revertible.pop(name, None)
        if is_working(self._db):
            self._revertible[name] = value
        with suppress(Exception):  # No data depends on it, and a broken disk fails the next write.
            self._db.set_options({name: value})
