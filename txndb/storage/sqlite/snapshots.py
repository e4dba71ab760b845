"""Reads the SQLite engine's database as of one commit, while another thread writes the next one.

apsw releases the GIL for each row that it fetches, and getting it back from a busy thread takes a whole switch
interval. Each query therefore returns a single row, in which SQLite has concatenated the keys and the values.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterator
from enum import Enum
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

import apsw
import msgspec

from txndb.storage.span_set import SpanSet
from txndb.storage.sqlite.schema import connect

SUPERSEDED_CACHE_BYTES: Final = 256 * 1024
"""The page cache of a snapshot that only older iterators still read."""


class Large(Enum):
    """Stands for a value that has not been loaded, because it is in the table `large_values`."""

    VALUE = "large value"


Row = tuple[bytes, bytes | Large]

_PACKED: Final = """
    SELECT CAST(group_concat(key, '') AS BLOB), json_group_array(length(key)),
           CAST(group_concat(value, '') AS BLOB), json_group_array(length(value))
    FROM (SELECT key, value FROM pairs WHERE {})
"""
_ASCENDING: Final = _PACKED.format("key >= ? AND key < ? ORDER BY key LIMIT ? + 0")
_DESCENDING: Final = _PACKED.format("key >= ? AND key < ? ORDER BY key DESC LIMIT ? + 0")
"""The sum keeps SQLite from planning the query again for each limit."""
_LISTED: Final = _PACKED.format("key IN carray(?)")
_VALUE: Final = (
    "SELECT coalesce(value, (SELECT value FROM large_values WHERE key = ?1)) FROM pairs WHERE key = ?1"
)
_WEIGHT: Final = """
    SELECT coalesce(sum(weight), 0) FROM pairs INDEXED BY samples WHERE weight IS NOT NULL AND key >= ? AND key < ?
"""
_decode_lengths: Final = msgspec.json.Decoder(list[int | None]).decode


class Snapshot:
    """An open read transaction. Its methods also see the rows in `deleted`, which the caller must skip."""

    def __init__(
        self, connection: apsw.Connection, deleted: SpanSet, report_failure: Callable[[apsw.Error], Exception]
    ) -> None:
        self.deleted = deleted
        self._connection = connection
        self._report_failure = report_failure
        self._lock = threading.Lock()

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._query(_VALUE, key)
        return value

    def find(self, keys: list[bytes]) -> Iterator[Row]:
        """Return the rows of those keys that exist. There must be at least one key."""
        return _unpack(*self._query(_LISTED, apsw.carray(tuple(keys))))

    def read(self, start: bytes, end: bytes, count_max: int, *, reverse: bool) -> Iterator[Row]:
        """Return the first rows of a span, or the last ones with `reverse`, in no particular order."""
        return _unpack(*self._query(_DESCENDING if reverse else _ASCENDING, start, end, count_max))

    def estimate_bytes(self, start: bytes, end: bytes) -> int:
        size_bytes: int = self._query(_WEIGHT, start, end)
        return size_bytes

    def shrink_cache(self) -> None:
        with self._lock:
            self._connection.pragma("cache_size", -SUPERSEDED_CACHE_BYTES // 1024)

    def _query(self, statement: str, *parameters: Any) -> Any:
        try:
            with self._lock:
                return self._connection.execute(statement, parameters).get
        except apsw.Error as error:
            raise self._report_failure(error) from error


def _unpack(keys: bytes | None, key_lengths: str, values: bytes | None, value_lengths: str) -> Iterator[Row]:
    if key_lengths == "[]":
        return iter(())
    all_keys = cast("list[bytes]", _split(keys or b"", key_lengths))
    return zip(all_keys, _split(values or b"", value_lengths), strict=True)


def _split(joined: bytes, encoded_lengths: str) -> list[bytes | Large]:
    lengths = _decode_lengths(encoded_lengths)
    ends = accumulate([length or 0 for length in lengths], initial=0)
    parts: list[bytes | Large] = [joined[start:end] for start, end in pairwise(ends)]
    if None in lengths:
        return [Large.VALUE if length is None else part for length, part in zip(lengths, parts, strict=True)]
    return parts


class _Lease(NamedTuple):
    """A connection that belongs to a snapshot for as long as anything refers to that snapshot."""

    connection: apsw.Connection
    snapshot: weakref.ref[Snapshot]
    in_use: threading.Lock


class Snapshots:
    """Opens the snapshots of a database, and ends those that are no longer used. One thread uses it at a time."""

    def __init__(
        self, path: Path, cache_bytes: int, report_failure: Callable[[apsw.Error], Exception]
    ) -> None:
        self._path = path
        self._cache_bytes = cache_bytes
        self._report_failure = report_failure
        self._leases: list[_Lease] = []
        self._spare: apsw.Connection | None = None

    def open(self, deleted: SpanSet) -> Snapshot:
        """Return a snapshot of the last commit. It takes over the page cache's budget from the previous one."""
        if self._leases and (previous := self._leases[-1].snapshot()) is not None:
            previous.shrink_cache()
        connection = self._spare or connect(self._path)
        self._spare = None
        snapshot = Snapshot(connection, deleted, self._report_failure)
        in_use = threading.Lock()
        in_use.acquire()
        self._leases = [
            *self._leases,
            _Lease(connection, weakref.ref(snapshot, lambda _: in_use.release()), in_use),
        ]
        connection.execute(
            f"PRAGMA cache_size = -{self._cache_bytes // 1024}; BEGIN; PRAGMA user_version"
        ).fetchall()
        return snapshot

    def is_older_in_use(self) -> bool:
        """Return whether any snapshot but the newest is still used. Any thread may call this."""
        return any(lease.in_use.locked() for lease in self._leases[:-1])

    def end_unused(self, wait_s: float = 0.0) -> bool:
        """End the snapshots that are no longer used, and return whether only the newest one is left.

        If only the previous one is in the way, wait up to `wait_s` for it, because most reads are short.
        """
        *older, newest = self._leases
        remaining: list[_Lease] = []
        for lease in older:
            if lease.in_use.acquire(timeout=wait_s if lease is older[-1] and not remaining else 0):
                lease.in_use.release()
                self._end(lease.connection)
            else:
                remaining.append(lease)
        self._leases = [*remaining, newest]
        return not remaining

    def _end(self, connection: apsw.Connection) -> None:
        if self._spare is None:
            connection.execute("ROLLBACK")
            connection.release_memory()
            self._spare = connection
        else:
            connection.close()

    def close(self) -> None:
        """End all snapshots. Reading one of them afterwards fails."""
        for lease in self._leases:
            lease.connection.close(force=True)
        if self._spare is not None:
            self._spare.close()
