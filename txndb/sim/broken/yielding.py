"""Readers that yield (rule K10): deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec.structs import replace

from txndb.cluster.catalogleases.shares import UserLease
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.sim.broken.variants import Variant
from txndb.sql.session.blocks.catalog_use import CatalogUse
from txndb.txn.attempt import Attempt
from txndb.txn.coordinator import Transaction
from txndb.txn.footprint import LockFootprint
from txndb.txn.gateway import Gateway
from txndb.txn.locks import yielding

_forbid_yield = Transaction.forbid_yield


async def _read_newest(
    gateway: Gateway, attempt: Attempt, key: bytes, request: api.LockingRequest
) -> api.Response:
    """Read the current rows in place of a request that was in flight, as if its answer had been kept."""
    await yielding.wait_until_valid(attempt)
    read = replace(yielding.as_snapshot_read(attempt, request), at=gateway.clock.latest())
    return await gateway.sender.send(key, read, gateway.sender.deadline_us())


def _resume_locking(self: Transaction) -> None:
    """Let a transaction that has released its read locks write, as if it had never read."""
    attempt = self.attempt
    if (
        attempt.yielding.read_ts
        and attempt.yielding.validation is not None
        and attempt.yielding.validation.done()
    ):
        attempt.yielding.read_ts = Timestamp(0)
        attempt.footprint = LockFootprint()
        self._gateway.register(attempt)
    _forbid_yield(self)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "K10": [Variant(yielding, "validate", lambda gateway, attempt: asyncio.sleep(0))],
    "K10-answer": [Variant(yielding, "read_again", _read_newest)],
    "K10-catalog": [
        Variant(UserLease, "pin", UserLease.note_use),
        Variant(CatalogUse, "has_yielded", property(lambda self: False)),
    ],
    "K10-write": [Variant(Transaction, "forbid_yield", _resume_locking)],
}
