"""The kinds of transaction that the executor writes through.

A statement usually has a full `Txn`. One that shares a transaction with other sessions' statements (a batch) has only a
`PointTxn`, which accesses rows by key. Code that needs more narrows the type with `full_txn`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Container, Mapping, Sequence
from typing import Protocol

from txndb.errors import InternalError
from txndb.primitives.ids import Timestamp
from txndb.txn.api import Lock, LockMark, Txn
from txndb.txn.coordinator import Transaction


class PointSnapshot(Protocol):
    """Reads current values by key, without locks."""

    @property
    def timestamp(self) -> Timestamp | None:
        """The timestamp above which the caller must order its commit, if any."""

    def get(self, keys: Sequence[bytes]) -> Awaitable[list[bytes | None]]: ...


class PointTxn(Protocol):
    """The part of `Txn` that suffices for a statement that accesses rows only by key (`by_key.is_by_key`)."""

    @property
    def no_wound(self) -> bool: ...
    def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> Awaitable[list[bytes | None]]: ...
    def unlocked_view(self) -> PointSnapshot: ...
    async def lock(self, keys: Sequence[bytes]) -> None: ...
    async def try_lock(self, keys: Sequence[bytes]) -> bool: ...
    async def prefetch(self, keys: Sequence[bytes], parents: Sequence[bytes] = ()) -> bool: ...
    async def lock_parents(self, keys: Sequence[bytes]) -> Container[bytes]: ...
    def has_locked_row(self, key: bytes) -> bool: ...
    def lock_mark(self) -> LockMark: ...
    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...
    def put_all(self, writes: Mapping[bytes, bytes | None]) -> None: ...
    def buffered(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]: ...


def full_txn(txn: PointTxn) -> Txn:
    """Narrow the transaction's type to one that supports scans, or raise `InternalError`."""
    if not isinstance(txn, Transaction):
        raise InternalError(
            f"the statement needs a transaction that can scan, but got a {type(txn).__name__}"
        )
    return txn
