"""`KeyOrder` returns the keys that a transaction wrote in sorted order."""

from __future__ import annotations

from random import Random

import pytest

from txndb.txn.keyorder import RUN_KEYS, KeyOrder


@pytest.mark.parametrize("seed", range(4))
def test_keys_are_returned_sorted_and_without_duplicates(seed: int) -> None:
    rng = Random(seed)
    count = rng.randrange(4 * RUN_KEYS)
    keys = [b"%06d" % rng.randrange(2 * count + 1) for _ in range(count)]
    order = KeyOrder()
    for number, key in enumerate(keys):
        order.add(key)
        if number == count // 2:
            assert order.between(b"", b"~") == sorted(set(keys[: number + 1]))
    pieces = list(order.pieces())
    assert [key for piece in pieces for key in piece] == sorted(set(keys))
    assert all(len(piece) < 2 * RUN_KEYS for piece in pieces)
    low, high = sorted((b"%06d" % rng.randrange(count + 1), b"%06d" % rng.randrange(2 * count + 1)))
    assert order.between(low, high) == sorted({key for key in keys if low <= key < high})


def test_empty_key_order_returns_no_keys() -> None:
    assert list(KeyOrder().pieces()) == [] and KeyOrder().between(b"", b"~") == []
