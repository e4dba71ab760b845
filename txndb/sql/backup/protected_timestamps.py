"""Protected timestamps, which keep garbage collection from removing the versions that the next incremental backup
needs.

Each is a row that leaders read before they collect garbage. If a leader misses one, or it has expired, the range
refuses the incremental backup's read, so no data is silently lost.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from txndb.encoding.keys import decode_group_prefix, decode_table_prefix, prefix_end
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.catalog.store import HOLDS
from txndb.txn.api import KV, Txn
from txndb.txn.run import run

_ADDRESS_BYTES: Final = 16


class ProtectedTimestamp(msgspec.Struct, frozen=True):
    """Protects the versions from `at` on against garbage collection, except in the tables `spared`."""

    at: Timestamp
    spared: tuple[int, ...]
    job_id: int = 0
    """The id of the job that reads these versions, or 0. A job's protected timestamp never expires, and is removed when
    the job ends (rule J6).
    """

    def is_in_force(self, expired_below: Timestamp) -> bool:
        return bool(self.job_id) or self.at >= expired_below

    def covers(self, start: bytes, end: bytes) -> bool:
        """Whether the span may contain protected versions. Its bounds do not name the tables in a group (N4)."""
        if decode_group_prefix(start) is not None or decode_group_prefix(end) is not None:
            return True
        first = decode_table_prefix(start)
        last = decode_table_prefix(end)
        return first is None or last is None or first[0] != last[0] or first[0] not in self.spared


_decode: Final = msgspec.msgpack.Decoder(ProtectedTimestamp).decode


def job_protected_timestamp_key(job_id: int) -> bytes:
    return HOLDS + b"job" + job_id.to_bytes(8, "big")


async def read_protected_timestamps(kv: KV) -> list[ProtectedTimestamp]:
    """Read the protected timestamps of all backup locations and jobs."""
    return [
        _decode(value) async for page in kv.snapshot().scan(HOLDS, prefix_end(HOLDS)) for _, value in page
    ]


async def read_protections_in_force(kv: KV) -> list[ProtectedTimestamp]:
    """Read the protected timestamps of backup locations and jobs that have not expired."""
    expired_below = make_timestamp(max(0, kv.clock.time.now_us() - kv.limits.backup_hold_us))
    return [one for one in await read_protected_timestamps(kv) if one.is_in_force(expired_below)]


class ProtectedTimestamps:
    """The protected timestamps of one backup location, or of the snapshots that one node's sessions share."""

    def __init__(self, kv: KV, address: str) -> None:
        self._kv = kv
        self._prefix = HOLDS + hashlib.sha256(address.encode()).digest()[:_ADDRESS_BYTES]

    async def add(self, protected: ProtectedTimestamp) -> None:
        async def write(txn: Txn) -> None:
            txn.put(self._prefix + protected.at.to_bytes(8, "big"), msgspec.msgpack.encode(protected))
            await txn.commit()

        await run(self._kv, write)

    async def release(self, first: int, last: int, *, expired: int = 0) -> None:
        """Delete this location's protected timestamps from `first` to `last`. Also delete those of any location that
        are older than `expired`, unless they belong to a job.
        """

        async def delete(txn: Txn) -> None:
            async for page in txn.scan(HOLDS, prefix_end(HOLDS)):
                for key, value in page:
                    protected = _decode(value)
                    is_own = key.startswith(self._prefix) and first <= protected.at <= last
                    if is_own or (protected.at < expired and not protected.job_id):
                        txn.delete(key)
            await txn.commit()

        await run(self._kv, delete)
