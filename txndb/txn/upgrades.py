"""Takes an exclusive lock at once where a shared one would have to be upgraded.

Two transactions that each read a row and then update it deadlock on the upgrade, and the younger loses. The loser's
keys are remembered for its retry, and the statements that read them remember it for later transactions. A stronger lock
is always correct, so all of this is a matter of cost.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

KEYS_MAX: Final = 64
"""The most shared reads that one transaction remembers."""
RETRIES_MAX: Final = 1024
"""The most lost transactions that one node remembers."""
CREDIT_MAX: Final = 8

LostUpgrades = dict[bytes, frozenset[bytes]]
"""By the id in a transaction's age, the keys that it had upgraded when it lost."""


class Upgrading:
    """The base of a transaction that tracks its upgrades. Most never read with a shared lock, and pay nothing."""

    _read_by: dict[bytes, UpgradeHistory | None] | None = None
    """The keys that it has read with a shared lock and not yet upgraded, each with the statement that read it."""
    _upgraded: tuple[tuple[bytes, UpgradeHistory | None], ...] = ()
    _foreseen: frozenset[bytes] = frozenset()
    """The keys that it reads with an exclusive lock, since it will probably write them."""

    def note_read(self, keys: Sequence[bytes], history: UpgradeHistory | None = None) -> None:
        """Note that keys are read without the intent to write them."""
        if self._read_by is None:
            self._read_by = {}
        if len(self._read_by) + len(keys) <= KEYS_MAX:
            for key in keys:
                self._read_by.setdefault(key, history)

    def foresee(self, key: bytes) -> None:
        """Have reads of this key lock it exclusively."""
        if len(self._foreseen) < KEYS_MAX:
            self._foreseen |= {key}

    def _note_upgrades(self, keys: Collection[bytes]) -> None:
        """Note that keys are about to be locked for a write."""
        read_by = self._read_by or {}
        for key in keys:
            if key in read_by:
                history = read_by.pop(key)
                self._upgraded += ((key, history),)
                if history is not None and history.credit:
                    history.credit = min(history.credit + 2, CREDIT_MAX)

    def _note_loss(self, lost: LostUpgrades, age_id: bytes) -> None:
        """Remember the upgrades of an attempt that has lost its locks."""
        if self._upgraded or self._foreseen:
            lost[age_id] = self._foreseen.union(key for key, _ in self._upgraded)
            if len(lost) > RETRIES_MAX:
                del lost[next(iter(lost))]
        for _, history in self._upgraded:
            if history is not None:
                history.credit = CREDIT_MAX


class UpgradeHistory:
    """Whether the rows that one statement reads are updated afterwards. It counts only after a transaction has lost
    over that, and as long as at least about half of them are."""

    __slots__ = ("credit",)

    def __init__(self) -> None:
        self.credit = 0
        """How many more reads lock exclusively, unless upgrades follow."""

    def before_read(self, txn: Upgrading, key: bytes) -> None:
        """Note that the statement is about to read a key with a shared lock."""
        txn.note_read((key,), self)
        if self.credit:
            self.credit -= 1
            txn.foresee(key)
