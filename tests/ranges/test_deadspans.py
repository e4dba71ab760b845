"""Scans skip spans that are known to contain only deleted rows, and never miss a live row by doing so."""

from __future__ import annotations

import itertools
from random import Random

import pytest

from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import stamp
from tests.support.ranges.writes import start_range, write
from txndb.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.ranges.reading import DEAD_PAIRS_MIN
from txndb.storage import mvcc


def test_scan_for_the_head_of_a_queue_skips_the_deleted_rows() -> None:
    script = start_range()
    for number in range(3 * DEAD_PAIRS_MIN):
        write(script, b"k%06d" % number, b"job", stamp(1))
        write(script, b"k%06d" % number, None, stamp(2))
    for number in range(900_000, 900_003):
        write(script, b"k%06d" % number, b"job", stamp(3))
    holder = script.at.leaseholder
    head = api.Scan(make_txn("A", 1), b"", b"a", b"z", 1, 1, False, b"", 0)
    first = holder._reader.page(head, TIMESTAMP_MAX)
    assert first.rows == [(b"k900000", b"job")]
    (span,) = script.at.state.dead.spans
    assert (span.start, span.end) == (b"a", b"k900000")
    assert mvcc.scan(script.engine, span.end, head.end, limit=1).examined == 1
    assert holder._reader.page(head, TIMESTAMP_MAX) == first
    write(script, b"k900000", None, stamp(4))
    assert holder._reader.page(head, TIMESTAMP_MAX).rows == [(b"k900001", b"job")]
    write(script, b"k000007", b"again", stamp(5))
    assert holder._reader.page(head, TIMESTAMP_MAX).rows == [(b"k000007", b"again")]


@pytest.mark.parametrize("seed", range(20))
def test_scan_that_skips_deleted_spans_matches_a_plain_scan(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.ranges.reading.DEAD_PAIRS_MIN", 1)
    rng = Random(seed)
    script = start_range()
    holder, state = script.at.leaseholder, script.at.state
    keys = [b"k%02d" % number for number in range(30)]
    skips = 0
    for now in range(1, 400):
        if rng.random() < 0.5:
            write(script, rng.choice(keys), b"v%d" % now if rng.random() < 0.3 else None, stamp(now))
            continue
        low, high = sorted(rng.sample([b"a", *keys, b"z"], 2))
        at = rng.choice((TIMESTAMP_MAX, stamp(now), stamp(rng.randrange(1, now + 1))))
        limit, reverse = rng.randrange(1, 6), rng.random() < 0.2
        skips += state.dead.at(low, at) is not None and not reverse
        page = holder._reader.page(api.SnapshotScan(at, low, high, limit, reverse, b""), at)
        plain = mvcc.scan(script.engine, low, high, at, limit=limit, reverse=reverse)
        assert page.rows == plain.rows
        assert page.newest >= plain.max_version_ts
        assert bool(page.resume) == (plain.resume_key is not None) or not page.rows
        spans = state.dead.spans
        assert all(one.end <= other.start for one, other in itertools.pairwise(spans))
    assert skips > 10
