"""Choose range split points that interfere with running transactions, by looking at a node's lock tables.

A split at a random key hardly ever hits a transaction in the few milliseconds that matter. One such window is between
the transaction's prepare and its end (rules R3 and R4). The other is just before it commits, so that its commit and the
split are adjacent in the Raft log (rules C1 and R1).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from txndb.cluster.replicas.store import Store
from txndb.encoding.keys import META_END
from txndb.primitives.ids import RangeId
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import EntryState, LockEntry


def of_prepared(store: Store) -> bytes:
    """Return a split key that puts a prepared transaction's writes in one half, and one of its locks in the other.

    Return b"" if no range that this node leads has such a transaction.
    """
    for _, entry in _entries(store):
        if entry.state is EntryState.PREPARED and entry.writes:
            first = min(entry.writes)
            last = max(entry.writes)
            if any(start < first for start in (*entry.points, *(start for start, _, _ in entry.spans))):
                return first
            cut = min((key for key in entry.points if key > last), default=b"")
            if cut:
                return cut
    return b""


def of_writing(store: Store) -> bytes:
    """Return a split key that a running transaction has locked for writing, or b"" if there is none to split at."""
    for range_id, entry in _entries(store):
        if entry.state is EntryState.ACTIVE:
            cut = min((key for key, mode in entry.points.items() if mode == EXCLUSIVE), default=b"")
            state = store.slots[range_id].replica.state
            if state is not None and cut >= META_END and cut > state.descriptor.start:
                return cut
    return b""


def _entries(store: Store) -> Iterator[tuple[RangeId, LockEntry]]:
    for replica in store.leaders():
        if replica.leaseholder is not None:
            for entry in replica.leaseholder.locks.entries.values():
                yield replica.range_id, entry


CUTS: Final[dict[str, Callable[[Store], bytes]]] = {
    "split_prepared": of_prepared,
    "split_writing": of_writing,
}
"""For each kind of targeted split, the function that finds a key to split at."""
