"""Transactions must not leave their write buffers in reference cycles.

A node rarely runs Python's cyclic garbage collector, so the buffers must be freed by reference counting.
"""

from __future__ import annotations

import gc
from contextlib import suppress

import pytest

from tests.support.cluster.lease_world import leased
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import KeyExistsError
from txndb.txn.api import Lock
from txndb.txn.buffer.write_buffer import WriteBuffer

KEY = IndexLocation(9_000, 1).prefixes[0] + b"k"


@pytest.fixture
def world():
    cluster = leased()
    gc.collect()
    gc.disable()
    yield cluster
    gc.enable()


def instances(kind):
    return [value for value in gc.get_objects() if type(value) is kind]


def test_write_buffers_are_freed_after_successful_and_failed_commits(world):
    async def insert():
        txn = world.node(2).begin()
        await txn.claim([KEY], Lock.EXCLUSIVE, txn.start)
        assert len([page async for page in txn.scan(KEY, KEY + b"z")]) <= 1
        txn.expect_absent([KEY])
        txn.put(KEY, b"value")
        with suppress(KeyExistsError):
            return await txn.commit()

    assert world.run(insert())
    assert world.run(insert()) is None
    world.wait(1)
    assert [buffer for buffer in instances(WriteBuffer) if buffer.values_at(None, [KEY])] == []
