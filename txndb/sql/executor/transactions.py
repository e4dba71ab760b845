"""The kinds of transaction that the executor writes through.

A statement usually has a full `Txn`. One that shares a transaction with other sessions' statements (a batch) has only a
`PointTxn`, which accesses rows by key. One with data-modifying CTEs has a `CteWriteBuffer`. Code that needs more than a
`PointTxn` narrows the type with `locking_txn` or `full_txn`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Protocol

from txndb.errors import InternalError
from txndb.ids import Timestamp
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
    def lock_mark(self) -> LockMark: ...
    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...


class CteWriteBuffer:
    """Wraps a transaction for a statement with data-modifying CTEs, and holds back its writes until `write` is called.

    So no part of the statement scans rows that another part has written.
    """

    def __init__(self, txn: Txn) -> None:
        self._txn = txn
        self.unlocked_view = txn.unlocked_view
        self.claim = txn.claim
        self.lock = txn.lock
        self.no_wound = txn.no_wound
        self.nowait_scope = txn.nowait_scope
        self.try_lock = txn.try_lock
        self.lock_mark = txn.lock_mark
        self.downgrade_locks = txn.downgrade_locks
        self._written: dict[bytes, bytes | None] = {}

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> list[bytes | None]:
        """Read keys, with the buffered writes applied."""
        values = await self._txn.get(keys, lock)
        written = self._written
        return [written.get(key, value) for key, value in zip(keys, values, strict=True)]

    def put(self, key: bytes, value: bytes) -> None:
        self._written[key] = value

    def delete(self, key: bytes) -> None:
        self._written[key] = None

    def write(self) -> None:
        """Pass the buffered writes to the transaction."""
        for key, value in self._written.items():
            if value is None:
                self._txn.delete(key)
            else:
                self._txn.put(key, value)


LockingTxn = Txn | CteWriteBuffer


def locking_txn(txn: PointTxn) -> LockingTxn:
    """Narrow the transaction's type to one that supports NOWAIT, SKIP LOCKED and lock downgrades.

    Raise `InternalError` if it does not.
    """
    return txn if isinstance(txn, CteWriteBuffer) else full_txn(txn)


def full_txn(txn: PointTxn) -> Txn:
    """Narrow the transaction's type to one that supports scans, or raise `InternalError`."""
    if not isinstance(txn, Transaction):
        raise InternalError(
            f"the statement needs a transaction that can scan, but got a {type(txn).__name__}"
        )
    return txn
