"""Counts what a session keeps between its statements, such as prepared statements and settings (rule A5).

The kept object refers to a `Charge`, so its memory counts for exactly as long as anything refers to the object.
"""

from __future__ import annotations

from txndb.memory.budget import MemoryBudget, MemoryKind, Reservation
from txndb.memory.shortage import Owner


class Charge:
    """A part of a reservation's pinned memory, which is released with the last reference to this object."""

    __slots__ = ("__weakref__", "_reservation", "bytes")

    def __init__(self, reservation: Reservation) -> None:
        self._reservation = reservation
        self.bytes = 0

    def resize(self, size: int, *, may_refuse: bool = True) -> None:
        """Set the size. Growth may raise 53200, unless it is too late to refuse the memory."""
        reservation = self._reservation
        reservation.pin(reservation.pinned_bytes + size - self.bytes, may_refuse=may_refuse)
        self.bytes = size

    def __del__(self) -> None:
        if self.bytes:
            self.resize(0)


class Holdings:
    """The reservations of one session, one for each kind of memory."""

    def __init__(self, budget: MemoryBudget, owner: Owner = None) -> None:
        self.budget = budget
        self._owner = owner
        self._reservations: dict[MemoryKind, Reservation] = {}

    @property
    def bytes(self) -> int:
        return sum(one.pinned_bytes + one.spillable_bytes for one in self._reservations.values())

    def set_owner(self, owner: Owner) -> None:
        self._owner = owner
        for reservation in self._reservations.values():
            reservation.owner = owner

    def reservation(self, kind: MemoryKind) -> Reservation:
        reservation = self._reservations.get(kind)
        if reservation is None:
            reservation = self._reservations[kind] = self.budget.open(kind, self._owner)
        return reservation

    def charge(self, kind: MemoryKind, size: int = 0, *, may_refuse: bool = True) -> Charge:
        """Count `size` bytes for as long as the result exists. Raises 53200."""
        charge = Charge(self.reservation(kind))
        if size:
            charge.resize(size, may_refuse=may_refuse)
        return charge
