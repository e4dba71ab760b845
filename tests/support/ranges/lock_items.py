"""Constructors and Hypothesis strategies for the keys and key spans in a lock request."""

from __future__ import annotations

from hypothesis import strategies as st

from txndb.ranges.lockitems import (
    EXCLUSIVE,
    SHARED,
)

key = st.binary(max_size=2) | st.sampled_from([bytes([letter]) for letter in b"abcdefgh"])
mode = st.sampled_from([SHARED, EXCLUSIVE])
point = st.builds(lambda k, m: (k, None, m), key, mode)
span = st.tuples(key, key, mode)  # This includes empty and reversed spans.
items = st.lists(st.one_of(point, span), max_size=6)


def row(number: int) -> bytes:
    return b"table\x01%08d" % number
