"""On cluster versions that cannot delete a whole key span at once, garbage collection deletes the rows of a dropped
table in chunks.
"""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.encoding.keys import TABLES
from txndb.releases.versions import Since
from txndb.sql.ddl.index_data import garbage
from txndb.txn.coordinator import Transaction

ROWS = 95
CHUNK = 10


def test_each_garbage_collection_chunk_starts_after_the_keys_already_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Garbage collection must not scan again over the rows of a dropped table that it has already deleted.

    If each chunk were scanned from the table's first key, it would reread the tombstones of all earlier chunks, and the
    total time would be quadratic.
    """
    monkeypatch.setattr(garbage, "GARBAGE_CHUNK_KEYS", CHUNK)
    scan_starts: list[bytes] = []
    deleted: list[bytes] = []
    real_scan = Transaction.scan
    real_delete = Transaction.delete

    def scan(txn, start, end, **options):
        if start >= TABLES:
            scan_starts.append(start)
            assert sum(start <= key < end for key in deleted) <= 1
        return real_scan(txn, start, end, **options)

    def delete(txn, key):
        deleted.append(key)
        real_delete(txn, key)

    async def run() -> None:
        db = Database(version=Since.RANGE_DELETIONS - 1)
        session = await db.session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY)")
        await session.execute(f"INSERT INTO t SELECT generate_series(1, {ROWS})")
        await session.execute("DROP TABLE t")
        monkeypatch.setattr(Transaction, "scan", scan)
        monkeypatch.setattr(Transaction, "delete", delete)
        assert await garbage.collect_garbage(db.kv) == ROWS

    run_async(run())
    assert len(deleted) >= ROWS
    assert ROWS // CHUNK < len(scan_starts) <= 2 * (ROWS // CHUNK + 1)


def test_garbage_collection_resumes_where_the_previous_run_hit_its_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(garbage, "GARBAGE_CHUNK_KEYS", CHUNK)

    async def run() -> list[int]:
        db = Database(version=Since.RANGE_DELETIONS - 1)
        session = await db.session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY)")
        await session.execute(f"INSERT INTO t SELECT generate_series(1, {ROWS})")
        await session.execute("DROP TABLE t")
        return [await garbage.collect_garbage(db.kv, 6) for _ in range(3)]

    assert run_async(run()) == [6 * CHUNK, ROWS - 6 * CHUNK, 0]
