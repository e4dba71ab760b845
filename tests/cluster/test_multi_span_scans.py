"""Scanning several key spans in one call returns and locks the same keys as separate scans, with fewer requests."""

from __future__ import annotations

import random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import LockTimeoutError
from txndb.ranges import api, reading
from txndb.ranges.leaseholder import Leaseholder
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.txn.api import Lock, ScanOptions
from txndb.txn.coordinator import Transaction
from txndb.txn.reads.multispan import one_by_one
from txndb.txn.reads.readahead import _some_pages
from txndb.txn.reads.snapshots import SnapshotReads


def key(number):
    return b"\x20%03d" % number


def _world():
    world = LeaseWorld()

    async def load():
        node = world.node(1)
        txn = Transaction(node, None)
        for number in range(0, 300, 2):
            txn.put(key(number), b"v%d" % number)
        await txn.commit()
        for cut in (100, 200):
            await node.split_queue.split(key(cut))

    world.run(load())
    return world


async def _flat(batches):
    return [one async for batch in batches for one in zip(*batch, strict=True)]


@pytest.mark.slow
def test_multi_span_scan_returns_and_locks_the_same_keys_as_separate_scans(monkeypatch):
    world, rng = _world(), random.Random(1)
    monkeypatch.setattr(reading, "SCAN_PAGE_ROWS_MAX", 7)

    async def read(spans, options, many):
        txn = Transaction(world.node(2), None)
        txn.put(key(51), b"own")
        txn.delete(key(150))
        found = []
        for view in (SnapshotReads(world.node(3), None), txn.unlocked_view(), txn):
            found.append(
                await _flat(
                    view.scan_spans(spans, options) if many else one_by_one(view.scan, spans, options)
                )
            )
        locked = {
            n
            for start, end, _ in txn.attempt.footprint.spans
            for n in range(300)
            if end and start <= key(n) < end
        }
        exclusive = set(txn.attempt.footprint.exclusive)
        await txn.rollback()
        return found, locked, exclusive

    for _ in range(8):
        starts = rng.sample(range(290), 20)
        spans = [(key(start), key(start + rng.choice([1, 4, 30]))) for start in starts]
        options = ScanOptions(
            rng.choice([Lock.SHARED, Lock.UPDATE]), rng.choice([0, 1, 9]), rng.random() < 0.5
        )
        assert world.run(read(spans, options, True)) == world.run(read(spans, options, False))


@pytest.mark.slow
def test_multi_span_scan_sends_one_request_per_range(monkeypatch):
    world, seen = _world(), []
    spans = [(key(start), key(start + 2)) for start in range(0, 300, 10)]
    view = SnapshotReads(world.node(2), None)
    world.run(_flat(view.scan_spans(spans, ScanOptions())))  # Fill the range cache.
    handle = Leaseholder.handle
    monkeypatch.setattr(Leaseholder, "handle", lambda *args: seen.append(args[1]) or handle(*args))
    assert len(world.run(_flat(view.scan_spans(spans, ScanOptions())))) == 30
    assert sum(isinstance(one, api.SnapshotScan) and one.start >= key(0) for one in seen) == 3


def test_multi_span_scan_locks_empty_spans_but_not_the_gaps_between_them():
    world = _world()

    async def scenario():
        reader = Transaction(world.node(2), None)
        assert not await _flat(reader.scan_spans([(key(1), key(2)), (key(11), key(12))], ScanOptions()))
        writer = Transaction(world.node(2), None)
        writer.waits.timeout_us = 50_000
        await writer.lock([key(7)])
        with pytest.raises(LockTimeoutError):
            await writer.lock([key(11)])

    world.run(scenario())


def test_a_long_scan_that_reads_ahead_survives_a_split(monkeypatch):
    world = _world()
    monkeypatch.setattr(reading, "SCAN_PAGE_ROWS_MAX", 7)

    async def scenario():
        keys = []
        async for page in SnapshotReads(world.node(3), None).scan(key(0), key(300)):
            if not keys:
                await world.node(1).split_queue.split(key(251))
            keys += [one for one, _ in page]
        return keys

    assert world.run(scenario()) == [key(number) for number in range(0, 300, 2)]


@pytest.mark.slow
def test_the_default_of_an_added_column_is_not_sent_once_for_each_row(monkeypatch):
    world, sizes = LeaseWorld(), []
    world.at(1, "CREATE TABLE w (k int PRIMARY KEY, v int)")
    world.at(1, "INSERT INTO w SELECT generate_series(1, 500)")
    world.at(1, "ALTER TABLE w ADD wide text DEFAULT repeat('x', 10000)")
    page = reading.ReplicaReader.page

    def measured(*args):
        found = page(*args)
        sizes.extend(len(value) for _, value in found.rows)
        return found

    monkeypatch.setattr(reading.ReplicaReader, "page", measured)
    assert world.at(2, "SELECT wide FROM w") == [("x" * 10000,)] * 500
    assert max(sizes) < SCAN_PAGE_BYTES_MAX


def test_key_bytes_count_towards_the_read_ahead_limit():
    async def read(start, end):
        return api.Rows(b"", [(bytes(SCAN_PAGE_BYTES_MAX // 2), b"")], 0, start + b"\0")

    pages, _ = LeaseWorld().run(_some_pages(read, key(0), key(1)))
    assert len(pages) == 2
