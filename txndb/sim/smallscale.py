"""Lowers internal size limits for some seeds, so that short runs reach the code meant for large transactions and
tables.

With these limits, a transaction's writes are prepared in several Raft entries and resolved piecemeal for waiting
readers, and locks on single keys are combined into span locks. Index backfills write directly, and dropped data is
removed with range deletions. Advisory lock leases are short enough to expire, and columnar copies are built in steps
and often compacted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from txndb.cluster.catalogleases import users
from txndb.cluster.columnar import copies, copy, stages, tasks
from txndb.cluster.feed import rounds, walsender
from txndb.cluster.members import failure_detector
from txndb.cluster.replicas import receiving, sending, snapshots
from txndb.cluster.replicas.store import ingest_writer
from txndb.primitives.ids import make_timestamp
from txndb.ranges.leaseholder import locking_reads
from txndb.sim.broken.variants import Variant
from txndb.sim.lock_races import HASTY_DROPS, LATE_ANSWERS
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.overload import overloaded
from txndb.sim.slowleases import SLOW_LEASES
from txndb.sim.suspicion import SUSPICIOUS
from txndb.sql.backup import archive, merges, restore
from txndb.sql.ddl.index_data import backfill, garbage
from txndb.sql.executor.constraints import child_search, foreign_keys, pending_checks
from txndb.sql.executor.modify import modify_table
from txndb.sql.job_types import concurrent_index
from txndb.sql.job_types.standby import changed_rows
from txndb.sql.replication import epochs, slots, sorting
from txndb.sql.session.advisory import table as advisory
from txndb.sql.session.running import streaming
from txndb.storage import changes, recent_changes, version_files
from txndb.storage import extent_map as extents
from txndb.txn.buffer import sorted_run, sorter, spilled, write_buffer
from txndb.txn.commit import committer, write_set
from txndb.txn.locks import escalation, locking
from txndb.txn.rounds import Rounds

SMALL: Final = (
    Variant(write_set, "ENTRY_WRITES_MAX", 1),
    Variant(escalation, "RECORDS_MAX", 2),
    Variant(modify_table, "WRITTEN_ROWS_MAX", 2),
    Variant(child_search, "KEYS_AT_ONCE", 2),
    Variant(pending_checks, "CHECKED_ROWS_MAX", 2),
    Variant(foreign_keys, "REMEMBERED_ROWS_MIN", 1),
    Variant(committer, "RENEWED_AFTER_US", 20_000),
    Variant(locking, "RUN_MIN", 2),
    Variant(locking_reads, "RUN_MIN", 2),
    Variant(backfill, "BUFFERED_ROWS_MAX", 1),
    Variant(backfill, "CHUNK_ROWS", 1),
    Variant(backfill, "SORTED_ROWS", 4),
    Variant(ingest_writer, "WAIT_S_MAX", 2),
    Variant(sorter, "RUN_WRITES_MAX", 3),
    Variant(garbage, "GARBAGE_CHUNK_KEYS", 2),
    Variant(concurrent_index, "STEP_ROWS", 2),
    Variant(changes, "PAGE_CHANGES_MAX", 2),
    Variant(users, "KEYS_PER_TURN", 8),
    Variant(recent_changes, "KEYS_MAX", 4),
    Variant(extents, "LISTED_BYTES_MAX", 2_000),
    Variant(extents, "EXTENT_BYTES", 1_000),
    Variant(extents, "ROUNDING_TS", make_timestamp(50_000)),
    Variant(sorting, "WINDOW_BYTES", 1_000),
    Variant(epochs, "EPOCHS_MAX", 2),
    Variant(copy, "STEP_VERSIONS", 2),
    Variant(copy, "INSERT_BYTES", 1),
    Variant(copy, "PENDING_VERSIONS_MIN", 4),
    Variant(copy, "COMPACT_VERSIONS_MIN", 4),
    Variant(copies, "HISTORY_US", 100_000),
    Variant(advisory, "LEASE_US", advisory.LEASE_US // 3),
    Variant(advisory, "JOINING_LEFT_US", advisory.JOINING_LEFT_US // 3),
    Variant(advisory, "RENEW_S", advisory.RENEW_S / 3),
)
PAGES: Final = (Variant(write_set, "ENTRY_WRITES_MAX", 2),)
"""Extra patches for half of the seeds that run with small limits.

Writes are prepared two per Raft entry, and a new leader rebuilds their locks per group of writes instead of per key.
"""
PIECES: Final = (
    Variant(snapshots, "CHUNK_BYTES", 1_000),
    Variant(receiving, "GATHERED_BYTES_MAX", 0),
    Variant(version_files, "FILE_BYTES", 400),
    Variant(sending, "RESUMED_CHUNKS_MIN", 1),
    Variant(sorted_run, "BLOCK_WRITES_MAX", 2),
    Variant(sorted_run, "PAGE_BLOCKS_MAX", 2),
    Variant(stages, "REPLIES_BYTES", 0),
    Variant(stages, "RESULT_REPLY_BYTES", 0),
    Variant(tasks, "PAGE_BYTES", 100),
    Variant(tasks, "LOAD_BYTES", 2_000),
    Variant(walsender, "FLUSH_BYTES", 100),
    Variant(walsender, "QUIET_S", 0.05),
    Variant(walsender, "SLEEP_SHARE", 10),
    Variant(rounds, "ROUND_S", 0.03),
    Variant(spilled, "MERGED_RUNS", 2),
    Variant(write_buffer, "SHORT_PAGE_KEYS", 2),
    Variant(streaming, "GATHERED_BYTES", 0),
)
"""Patches for odd seeds: snapshots have many chunks, are ingested as files, and resume after an interruption. Write
buffers are read in small pages, and their scratch files are merged often. Replication streams advance in short steps.
The tasks of distributed queries keep their output, which is pulled in small pages. A query's result is streamed from
its second row batch on.
"""
ONE_IN: Final = 3
"""One in this many seeds runs with the lowered limits in `SMALL`."""
FEW_PROBES: Final = (Variant(failure_detector, "PROBES", 1),)
"""A patch for half of the seeds: each node probes only one peer per round of failure detection.

A small cluster then depends on gossip as a large one does.
"""
SUSPICIOUS_ONE_IN: Final = 5
"""In one of this many seeds, leaseholders start recovering commits of live gateways (`txndb.sim.suspicion`)."""
SLOW_LEASES_ONE_IN: Final = 7
"""In one of this many seeds, some catalog leases are installed late (`txndb.sim.slowleases`)."""


_create_slot = slots.create_slot


async def _create_slot_late(*arguments: Any, **options: Any) -> Any:
    """Let commits fall between a new slot's first position and its creation (rule X15)."""
    await asyncio.sleep(0.5)
    return await _create_slot(*arguments, **options)


_store_piece = ingest_writer.IngestWriter._store_piece


async def _store_piece_late(writer: ingest_writer.IngestWriter, *arguments: Any) -> None:
    """Let ingests stay pending on some replicas while others go on, as if their files were large (rule Z8)."""
    if cast(VirtualLoop, asyncio.get_running_loop()).is_stressed:
        await asyncio.sleep((0, 0.02, 0.1, 1.5)[writer._env.rand.randrange(4)])
    await _store_piece(writer, *arguments)


SLOW_INGESTS: Final = (Variant(ingest_writer.IngestWriter, "_store_piece", _store_piece_late),)
QUICK_MERGES: Final = (
    Variant(merges, "PERIODS_US", (2_000_000, 6_000_000, 18_000_000)),
    Variant(merges, "DELAY_US", 200_000),
    Variant(archive, "INLINE_BYTES_MAX", 600),
    Variant(restore, "COMBINED_BYTES_MAX", 1_000),
    Variant(changed_rows, "BATCH_BYTES", 300),
)
"""Increments are merged while a standby still reads them, and many have data files."""


@contextmanager
def scaled(seed: int, stresses: tuple[str, ...] | None = None) -> Iterator[None]:
    """Apply the named stress patches, or else those that `seed` selects, for the duration of a `with` block."""
    choices = {
        "few_probes": (FEW_PROBES, seed % 4 < 2),
        "small": (SMALL, seed % ONE_IN == 0),
        "pages": (PAGES, seed % (2 * ONE_IN) == 0),
        "suspicious": (SUSPICIOUS, seed % SUSPICIOUS_ONE_IN == 2),
        "slow_leases": (SLOW_LEASES, seed % SLOW_LEASES_ONE_IN == 5),
        "slow_slots": ((Variant(slots, "create_slot", _create_slot_late),), seed % 4 == 3),
        "slow_ingests": (SLOW_INGESTS, seed % 5 < 2),
        "pieces": (PIECES, seed % 2 == 1),
        "rounds": ((Variant(Rounds, "admit_commit", lambda self: True),), seed % 7 < 3),
        "quick_merges": (QUICK_MERGES, seed % 11 < 7),
        "late_answers": (LATE_ANSWERS, False),
        "hasty_drops": (HASTY_DROPS, False),
        "overload": (overloaded(seed, always=True), bool(overloaded(seed))),
    }
    if stresses is None:
        stresses = tuple(name for name, (_, is_drawn) in choices.items() if is_drawn)
    undo = [variant.put() for name in stresses for variant in choices[name][0]]
    try:
        yield
    finally:
        for variant in reversed(undo):
            variant.put()
