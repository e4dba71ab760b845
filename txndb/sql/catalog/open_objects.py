"""The large objects that a transaction has opened with `lo_open`, by the numbers of their descriptors."""

from __future__ import annotations

from typing import Final, NamedTuple

from txndb.memory.holdings import Charge
from txndb.sql.catalog.persistent import PersistentMap
from txndb.txn.api import ReadView


class OpenObject(NamedTuple):
    """One descriptor of a large object."""

    oid: int
    view: ReadView | None
    """The view of the statement that opened it for reading only. With None it may write, and sees later commits."""
    charge: Charge
    """Its memory. This also identifies the call of `lo_open`, since numbers are reused."""
    position: int = 0


OpenObjects = PersistentMap[int, OpenObject]
NONE_OPEN: Final[OpenObjects] = PersistentMap()


def after_rollback(current: OpenObjects, at_savepoint: OpenObjects) -> OpenObjects:
    """Close the descriptors that were opened since a savepoint. The others keep their positions, as in PostgreSQL."""
    closed = [
        number
        for number in current.differing_keys(at_savepoint)
        if number not in current
        or number not in at_savepoint
        or current[number].charge is not at_savepoint[number].charge
    ]
    return current.updated(dict.fromkeys(closed))
