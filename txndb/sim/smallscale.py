"""Small limits that let a short run reach the code for large transactions.

They cause writes to be prepared in parts and bounded last, parts to be resolved early for their readers, and pages to
be locked as spans. They also trigger direct index backfills and range deletions. Advisory lock leases are short
enough to expire, and columnar copies are built in steps and often compacted.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from txndb.cluster.columnar import copies, copy
from txndb.cluster.members import failure_detector
from txndb.cluster.replicas import receiving, sending, snapshots
from txndb.ranges import locks
from txndb.ranges.leaseholder import locking_reads
from txndb.sim.broken.variants import Variant
from txndb.sim.overload import overloaded
from txndb.sim.slowleases import SLOW_LEASES
from txndb.sim.suspicion import SUSPICIOUS
from txndb.sql.commands import concurrent_index
from txndb.sql.ddl import backfill, garbage
from txndb.sql.session.advisory import table as advisory
from txndb.txn.commit import write_set

SMALL: Final = (
    Variant(write_set, "ENTRY_WRITES_MAX", 1),
    Variant(locks, "POINTS_MAX", 1),
    Variant(locking_reads, "RUN_MIN", 2),
    Variant(backfill, "BUFFERED_ROWS_MAX", 1),
    Variant(backfill, "CHUNK_ROWS", 1),
    Variant(garbage, "GARBAGE_CHUNK_KEYS", 2),
    Variant(concurrent_index, "STEP_ROWS", 2),
    Variant(copy, "STEP_VERSIONS", 2),
    Variant(copy, "INSERT_BYTES", 1),
    Variant(copy, "PENDING_VERSIONS_MIN", 4),
    Variant(copy, "COMPACT_VERSIONS_MIN", 4),
    Variant(copies, "HISTORY_US", 100_000),
    Variant(advisory, "LEASE_US", advisory.LEASE_US // 3),
    Variant(advisory, "JOINING_LEFT_US", advisory.JOINING_LEFT_US // 3),
    Variant(advisory, "RENEW_S", advisory.RENEW_S / 3),
)
PAGES: Final = (
    Variant(write_set, "ENTRY_WRITES_MAX", 2),
    Variant(locks, "POINTS_MAX", 0),
)
"""Extra patches for every second small-scale seed: writes are prepared two at a time, and a new leader locks them as
pages.
"""
PIECES: Final = (
    Variant(snapshots, "CHUNK_BYTES", 1_000),
    Variant(receiving, "GATHERED_BYTES_MAX", 0),
    Variant(sending, "RESUMED_CHUNKS_MIN", 1),
)
"""Patches for odd seeds: snapshots have many chunks, are written in place, and resume after an interruption."""
ONE_IN: Final = 3
"""One in this many seeds runs at the small scale."""
FEW_PROBES: Final = (Variant(failure_detector, "PROBES", 1),)
"""Applied to half of the seeds, so that a small cluster depends on gossip as a large one does."""
SUSPICIOUS_ONE_IN: Final = 5
"""In one of this many seeds, leaseholders do not wait for a missed heartbeat (`txndb.sim.suspicion`)."""
SLOW_LEASES_ONE_IN: Final = 7
"""In one of this many seeds, some catalog leases are installed late (`txndb.sim.slowleases`)."""


@contextmanager
def scaled(seed: int) -> Iterator[None]:
    """Run the `with` block at the scale that the seed selects."""
    small = SMALL if seed % ONE_IN == 0 else ()
    pages = PAGES if seed % (2 * ONE_IN) == 0 else ()
    suspicious = SUSPICIOUS if seed % SUSPICIOUS_ONE_IN == 2 else ()
    slow = SLOW_LEASES if seed % SLOW_LEASES_ONE_IN == 5 else ()
    pieces = PIECES if seed % 2 else ()
    probes = FEW_PROBES if seed % 4 < 2 else ()
    variants = (*probes, *small, *pages, *suspicious, *slow, *pieces, *overloaded(seed))
    undo = [variant.put() for variant in variants]
    try:
        yield
    finally:
        for variant in reversed(undo):
            variant.put()
