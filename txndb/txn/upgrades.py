"""Predicts which reads will be followed by a write, so that they take an exclusive lock from the start.

Two transactions that each read a row and then update it deadlock when they upgrade their shared locks, and the younger
is aborted. Its retry then reads those keys with exclusive locks. The statements that read them also do so in later
transactions. A stronger lock is always correct, so a wrong prediction affects only performance.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from txndb.txn.api import Lock

KEYS_MAX: Final = 64
"""The most keys that one transaction tracks as read with a shared lock, in order to notice later upgrades."""
RETRIES_MAX: Final = 1024
"""The most aborted transactions whose upgraded keys a node remembers for their retries."""
CREDIT_MAX: Final = 8
_NO_KEYS: Final[frozenset[bytes]] = frozenset()

LostUpgrades = dict[bytes, frozenset[bytes]]
"""For each aborted transaction, the keys whose shared locks it had upgraded, keyed by an id that its retry shares."""


class UpgradeTracker:
    """Notes which shared locks a transaction upgrades to exclusive, so that its retry can lock those keys exclusively
    at once.
    """

    __slots__ = ("_age_id", "_expected_writes", "_lost_upgrades", "_shared_reads", "_upgraded")

    def __init__(self, lost_upgrades: LostUpgrades, age_id: bytes) -> None:
        self._lost_upgrades = lost_upgrades
        self._age_id = age_id
        self._shared_reads: dict[bytes, UpgradeHistory | None] = {}
        """The keys that were read with a shared lock and not yet upgraded, each with the `UpgradeHistory` of the
        statement that read it.
        """
        self._upgraded: list[tuple[bytes, UpgradeHistory | None]] = []
        self._expected_writes = lost_upgrades.pop(age_id, _NO_KEYS)
        """The keys that are read with an exclusive lock, because they will probably be written."""

    def choose_lock(self, keys: Sequence[bytes], requested: Lock) -> Lock:
        """Note that keys are about to be read, and return the lock to take on them."""
        if requested >= Lock.EXCLUSIVE:
            if self._shared_reads:
                self.note_writes(keys)
            return requested
        self.note_reads(keys)
        if self._expected_writes and not self._expected_writes.isdisjoint(keys):
            return Lock.EXCLUSIVE
        return requested

    def note_reads(self, keys: Sequence[bytes], history: UpgradeHistory | None = None) -> None:
        """Note that keys are read without the intent to write them."""
        if len(self._shared_reads) + len(keys) <= KEYS_MAX:
            for key in keys:
                self._shared_reads.setdefault(key, history)

    def expect_write(self, key: bytes) -> None:
        """Make reads of this key lock it exclusively."""
        if len(self._expected_writes) < KEYS_MAX:
            self._expected_writes |= {key}

    def note_writes(self, keys: Collection[bytes]) -> None:
        """Note that keys are about to be locked for a write."""
        if not self._shared_reads:
            return
        for key in filter(self._shared_reads.__contains__, keys):
            history = self._shared_reads.pop(key)
            self._upgraded.append((key, history))
            if history is not None and history.credit:
                history.credit = min(history.credit + 2, CREDIT_MAX)

    def note_abort(self) -> None:
        """Remember which keys the aborted transaction had upgraded from a shared to an exclusive lock.

        Its retry then reads those keys with exclusive locks, and so do later runs of the statements that read them.
        """
        lost_upgrades = self._lost_upgrades
        if self._upgraded or self._expected_writes:
            lost_upgrades[self._age_id] = self._expected_writes.union(key for key, _ in self._upgraded)
            if len(lost_upgrades) > RETRIES_MAX:
                del lost_upgrades[next(iter(lost_upgrades))]
        for _, history in self._upgraded:
            if history is not None:
                history.credit = CREDIT_MAX


class UpgradeHistory:
    """Predicts whether the rows that one statement reads are updated afterwards, and should be locked exclusively.

    It starts to predict updates when a transaction is aborted after upgrading one of the statement's shared locks. It
    keeps doing so while about half of the reads are followed by an update.
    """

    __slots__ = ("credit",)

    def __init__(self) -> None:
        self.credit = 0
        """How many more of the statement's reads will lock exclusively. Each read that is followed by a
        write adds two.
        """

    def before_read(self, tracker: UpgradeTracker, key: bytes) -> None:
        """Note that the statement is about to read `key`, and have it locked exclusively if an update is predicted."""
        tracker.note_reads((key,), self)
        if self.credit:
            self.credit -= 1
            tracker.expect_write(key)
