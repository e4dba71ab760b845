"""A replication connection's exclusive use of a slot (rule X17)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import OutcomeUnknownError, UnavailableError, best_effort, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.activity import SlotUse
from txndb.sql.catalog.slots import STOPPING, Slot, put_slot, read_slot
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.replication.slots import commit_alone, confirmed_up_to, lock_for_reading
from txndb.txn.api import KV, ReadView, Txn

STORE_INTERVAL_S: Final = 1.0
HEARTBEAT_US: Final = 60_000_000
"""A reader that confirms nothing still records this often that the slot is in use."""
RELEASE_TIMEOUT_S: Final = 2.0
CHECK_INTERVAL_S: Final = 5.0
UNREACHABLE_S: Final = 20.0


class Claim:
    """Claims a slot, stores the position that the consumer confirms, and releases the slot."""

    def __init__(self, kv: KV, info: SessionInfo, name: str) -> None:
        self._kv = kv
        self._info = info
        self._name = name
        self._is_own_temporary_slot = False
        self.use = SlotUse(run=0)
        self.sent_transactions = 0
        self.sent_bytes = 0

    async def acquire(self) -> Slot:
        """Claim the slot. Call `release` afterwards, even if this fails."""
        earlier_use = self._info.slots.get(self._name)

        async def claim(txn: Txn) -> Slot:
            self._unregister()  # An attempt that was aborted holds nothing.
            slot = await lock_for_reading(self._kv, self._info, self._name, txn)
            self._is_own_temporary_slot = earlier_use is not None and earlier_use.run == slot.run
            self.use = self._info.slots[self._name] = SlotUse(slot.run, "catchup")
            put_slot(txn, replace(slot, is_claimed=True))
            return slot

        slot = await commit_alone(self._kv, claim)
        self.sent_transactions = slot.sent_transactions
        self.sent_bytes = slot.sent_bytes
        return slot

    async def check(self) -> None:
        """Raise an error if the slot has become invalid, or is no longer this session's."""
        await self._read_own(self._kv.snapshot())

    async def keep_checking(self) -> None:
        """Raise 57P03 once this node is cut off, because its keepalives would keep the consumer from trying another."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            try:
                async with asyncio.timeout(UNREACHABLE_S):
                    await self.check()
            except TimeoutError:
                raise UnavailableError(
                    f'this node cannot reach replication slot "{self._name}": '
                    f"reading its state timed out after {UNREACHABLE_S:g} s"
                ) from None

    async def _read_own(self, view: ReadView) -> Slot:
        slot = await read_slot(view, self._name)
        if slot is None or not slot.is_held_by(self._info):
            raise sql_error(
                SqlState.OBJECT_IN_USE,
                f'replication slot "{self._name}" was taken over or dropped while this node could not be reached',
            )
        slot.check_valid()
        return slot

    async def keep_storing(self, stored: Slot) -> None:
        """Store the consumer's position about once a second, until the stream stops.

        A consumer may confirm what an earlier connection received. That is stored only once this stream has passed it,
        because the slot must protect the history that the stream still reads (rule X16).
        """
        heartbeat_us = min(HEARTBEAT_US, self._kv.limits.idle_slot_us // 4)
        while self.use.state != STOPPING:  # A commit that succeeds absorbs a cancellation.
            await asyncio.sleep(STORE_INTERVAL_S)
            is_due = self._kv.clock.time.now_us() - stored.read_us >= heartbeat_us
            position = min(self.use.flushed_lsn, self.use.sent_lsn)
            if is_due or position > stored.confirmed_lsn:
                with suppress(UnavailableError, OutcomeUnknownError):  # The next position includes this one.
                    stored = await commit_alone(self._kv, partial(self._store, position, is_claimed=True))

    async def _store(self, position: int, txn: Txn, *, is_claimed: bool) -> Slot:
        slot = replace(
            confirmed_up_to(self._kv, await self._read_own(txn), position),
            read_us=self._kv.clock.time.now_us(),
            is_claimed=is_claimed,
            sent_transactions=self.sent_transactions,
            sent_bytes=self.sent_bytes,
        )
        put_slot(txn, slot)
        return slot

    async def release(self) -> None:
        """Free the slot. If its last position cannot be stored, the next reader gets some changes again."""
        self.use.state = STOPPING
        try:
            if self.use.sent_lsn:
                with best_effort(TimeoutError):
                    async with asyncio.timeout(RELEASE_TIMEOUT_S):
                        await commit_alone(
                            self._kv,
                            partial(
                                self._store, self.use.flushed_lsn, is_claimed=self._is_own_temporary_slot
                            ),
                        )
        finally:
            self._unregister()

    def _unregister(self) -> None:
        if self._is_own_temporary_slot:
            self._info.slots[self._name] = SlotUse(self.use.run)
        elif self.use.run:
            self._info.slots.pop(self._name, None)
