"""Rolling back to a savepoint releases the spans locked after it, except where they overlap earlier locks."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from txndb.ranges.lockitems import SHARED
from txndb.ranges.spans import HeldSpans
from txndb.txn.locks.unlocking import spans_to_release

KEYS = [bytes([n]) for n in range(12)]
keys = st.sampled_from(KEYS)
spans = st.tuples(keys, keys).filter(lambda span: span[0] < span[1])


@given(st.lists(keys | spans, max_size=5), st.lists(spans, max_size=5))
def test_rollback_to_a_savepoint_keeps_exactly_the_earlier_locks(earlier, later) -> None:
    def held_by(locks) -> HeldSpans:
        return HeldSpans((*(one if isinstance(one, tuple) else (one, one + b"\0")), SHARED) for one in locks)

    before, held = held_by(earlier), held_by(earlier + later)
    for start, end in spans_to_release(later, dict.fromkeys(earlier)):
        held.remove(start, end, SHARED)
    for key in KEYS:
        assert held.covers(key, None, SHARED) == before.covers(key, None, SHARED)
    assert all(held.covers(*span) for span in before)
