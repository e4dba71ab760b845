"""The search for the first repeated key agrees with a plain set, however little memory it has."""

import asyncio
from itertools import count
from random import Random

import pytest

from txndb.memory.budget import MemoryBudget
from txndb.resources.limits import NodeLimits
from txndb.txn.buffer import repeated_keys
from txndb.txn.buffer.repeated_keys import first_repeated


def search(keys, budget):
    pages = ((keys[at : at + 37], count(at)) for at in range(0, len(keys), 37))
    return asyncio.run(first_repeated(pages, budget, None))


@pytest.mark.slow
@pytest.mark.parametrize("memory_bytes", [500, 5_000, 1 << 20])
def test_first_repeated_key_is_found_and_nothing_stays_behind(monkeypatch, memory_bytes):
    monkeypatch.setattr(repeated_keys, "HELD_BYTES_MIN", 0)
    for seed in range(12):
        rng = Random(seed)
        keys = [rng.randbytes(rng.randint(6, 20)) for _ in range(rng.choice((1, 40, 600)))]
        for _ in range(seed % 4):
            keys.insert(rng.randrange(len(keys) + 1), rng.choice(keys))
        expected = next((at for at, key in enumerate(keys) if keys.index(key) < at), None)
        budget = MemoryBudget(NodeLimits(write_buffer_bytes=memory_bytes))
        assert search(keys, budget) == expected
        assert not budget.bytes and not budget.scratch_bytes


def test_keys_with_equal_hashes_are_checked_in_memory(monkeypatch):
    monkeypatch.setattr(repeated_keys, "HELD_BYTES_MIN", 0)
    monkeypatch.setattr(repeated_keys, "crc32", lambda key: 7)
    keys = [b"%d" % (number % 90) for number in range(100)]
    assert search(keys, MemoryBudget(NodeLimits(write_buffer_bytes=1))) == 90
