"""Holds on old versions: an increment needs all that were written since the backup before it.

A hold is a row that leaders read before they collect. Nothing is lost where one is missed or has run out: the range
then refuses the increment.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from txndb.encoding.keys import decode_table_prefix, prefix_end
from txndb.ids import Timestamp
from txndb.sql.catalog.store import HOLDS
from txndb.txn.api import KV, Txn
from txndb.txn.run import run

_ADDRESS_BYTES: Final = 16


class ProtectedTimestamp(msgspec.Struct, frozen=True):
    """Versions from `at` on are kept, but for those of the tables `spared`."""

    at: Timestamp
    spared: tuple[int, ...]

    def covers(self, start: bytes, end: bytes) -> bool:
        """Whether a range may have something that is held."""
        first, last = decode_table_prefix(start), decode_table_prefix(end)
        return first is None or last is None or first[0] != last[0] or first[0] not in self.spared


_decode: Final = msgspec.msgpack.Decoder(ProtectedTimestamp).decode


async def read_holds(kv: KV) -> list[ProtectedTimestamp]:
    """Of all locations."""
    return [
        _decode(value) async for page in kv.snapshot().scan(HOLDS, prefix_end(HOLDS)) for _, value in page
    ]


class Holds:
    """Those of one location."""

    def __init__(self, kv: KV, address: str) -> None:
        self._kv = kv
        self._prefix = HOLDS + hashlib.sha256(address.encode()).digest()[:_ADDRESS_BYTES]

    async def add(self, hold: ProtectedTimestamp) -> None:
        async def write(txn: Txn) -> None:
            txn.put(self._prefix + hold.at.to_bytes(8, "big"), msgspec.msgpack.encode(hold))
            await txn.commit()

        await run(self._kv, write)

    async def release(self, first: int, last: int, *, expired: int = 0) -> None:
        """Those from one timestamp to another; and of any location those before `expired`."""

        async def delete(txn: Txn) -> None:
            async for page in txn.scan(HOLDS, prefix_end(HOLDS)):
                for key, value in page:
                    at = _decode(value).at
                    if at < expired or (key.startswith(self._prefix) and first <= at <= last):
                        txn.delete(key)
            await txn.commit()

        await run(self._kv, delete)
