"""The catalog leases that a node holds in memory, and the limits that DDL has placed on them."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from itertools import repeat
from typing import Final, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.cluster.catalogleases.shares import HeldLease, UserLease
from txndb.exceptions import InternalError
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.uses import changed_keys

T = TypeVar("T")

NUMBER_MAX: Final = 1 << 62
"""A lease number above all real ones."""


class ObjectEnd(NamedTuple):
    """The limit on an object that DDL changes: leases up to `number` may use it only until the timestamp `at`."""

    number: int
    at: Timestamp


def _change_all(
    values: dict[LookupKey, T], keys: Collection[LookupKey], default: T, change: Callable[[T], T]
) -> None:
    """Change the values of some keys. DDL may have 100,000 keys, but they have few different values."""
    old = list(map(values.get, keys, repeat(default)))
    new = {value: change(value) for value in set(old)}
    values.update(zip(keys, map(new.__getitem__, old), strict=True))


class LeaseTable:
    """The leases of one node. Each is current, superseded by a lease on a newer catalog version, or revoked."""

    def __init__(self) -> None:
        self.current: HeldLease | None = None
        """The only lease that gets new users."""
        self._superseded: WeakKeyDictionary[HeldLease, dict[UserLease, None]] = WeakKeyDictionary()
        """Unexpired leases on earlier catalog versions, under which snapshot reads may still use unchanged objects
        (D9).

        No new transaction starts on them, so a weak reference drops each when its last `UserLease` is gone. Each value
        holds the lease's read-write transactions.
        """
        self._revoked: list[HeldLease] = []
        """Leases that are revoked but not yet ended: transactions may still commit, or choose a snapshot timestamp,
        under them.
        """
        self.installed_number = 0
        """The number of the latest acquisition that came into use."""
        self.is_revoked = False
        """Whether the node has given up its leases, including one that is still being acquired (D5)."""
        self._object_ends: dict[LookupKey, ObjectEnd] = {}
        """The limits on the objects that DDL changes. They also apply to a lease that is still being acquired (D5)."""

    def leases(self, up_to: int = NUMBER_MAX) -> list[HeldLease]:
        """Return the leases up to this number that may still be in use."""
        current = [] if self.current is None else [self.current]
        return [lease for lease in (*current, *self._revoked, *self._superseded) if lease.number <= up_to]

    # -- new and renewed leases ----------------------------------------------------------------------------

    def add(self, lease: HeldLease) -> None:
        """Make a new lease the current one, which supersedes the previous one."""
        previous = self.current
        self.current = lease
        self.installed_number = lease.number
        self._apply_object_ends(lease)
        if previous is not None:
            self._superseded[previous] = previous.users
            self._carry_over(previous, lease)

    def extend(self, lease: HeldLease, row: LeaseRow) -> None:
        """Give the current lease the number and expiry of its renewal."""
        lease.number = row.number
        lease.not_after = row.expiry
        self.installed_number = row.number
        self._apply_object_ends(lease)

    def _apply_object_ends(self, lease: HeldLease) -> None:
        """Restrict a newly installed lease for the objects that DDL has ended leases of its number for.

        A DDL's request can arrive before the lease that it concerns is installed, and must still apply (D5). Leases
        with higher numbers were acquired after the DDL and are unrestricted.
        """
        self._object_ends = {key: end for key, end in self._object_ends.items() if end.number >= lease.number}
        lease.ended = {key: end.at for key, end in self._object_ends.items()}

    def _carry_over(self, before: HeldLease, after: HeldLease) -> None:
        """Move each read-write transaction to the new lease, unless it uses an object that the new version changes
        (D9).

        Such transactions stay on the old lease, as do snapshot reads (S2).
        """
        for user in list(before.users):
            changed = changed_keys(before.catalog, after.catalog)
            if not user.uses(changed):
                user.move(after, changed)

    def forget_expired(self, earliest: Timestamp) -> None:
        """Forget the superseded leases that expired before `earliest`."""
        for lease in [lease for lease in self._superseded if lease.not_after < earliest]:
            del self._superseded[lease]

    # -- ending leases for some objects --------------------------------------------------------------------

    def close_objects(self, number: int, objects: Collection[LookupKey]) -> None:
        """Admit no new users of these objects under the leases up to `number`."""
        closed = ObjectEnd(number, TIMESTAMP_MAX)
        _change_all(
            self._object_ends, objects, closed, lambda end: ObjectEnd(max(end.number, number), end.at)
        )
        self._cap_objects(number, objects, TIMESTAMP_MAX)

    def end_objects(self, number: int, objects: Collection[LookupKey], used_ts: Timestamp) -> None:
        """Make the objects unusable after `used_ts` under the leases up to `number`.

        Call this after `close_objects`, once the last transaction that used them has ended.
        """
        ends = self._object_ends
        ended = ObjectEnd(number, used_ts)
        _change_all(
            ends,
            list(filter(ends.__contains__, objects)),
            ended,
            lambda end: ObjectEnd(end.number, min(end.at, used_ts)),
        )
        self._cap_objects(number, objects, used_ts)

    def _cap_objects(self, number: int, objects: Collection[LookupKey], at: Timestamp) -> None:
        for lease in self.leases(number):
            _change_all(lease.ended, objects, TIMESTAMP_MAX, partial(min, at))

    # -- ending whole leases -------------------------------------------------------------------------------

    def revoke(self) -> None:
        """Admit no new users to any lease."""
        self.is_revoked = True
        self._revoked = self.leases()
        self.current = None
        self._superseded.clear()

    def end_revoked(self, used_ts: Timestamp) -> None:
        """End the revoked leases at `used_ts` and forget them, once their last user has ended (D4)."""
        for lease in self._revoked:
            lease.not_after = min(lease.not_after, used_ts)
        self._revoked = []

    def validate(self) -> None:
        """Raise `InternalError` if the current lease was revoked, or still covers an object for which a DDL has ended
        it (invariant 1).
        """
        current = self.current
        if current is None:
            return
        if self.is_revoked:
            raise InternalError(
                f"catalog leases, invariant 1: lease {current.number} is used after its revocation"
            )
        for key, end in self._object_ends.items():
            if current.number <= end.number and key not in current.ended:
                raise InternalError(
                    f"catalog leases, invariant 1: a schema change revoked lease {current.number} for "
                    f"catalog object {key}, but the lease still allows that object to be used"
                )
