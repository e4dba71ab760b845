"""A transaction's write buffer behaves like a dict that is copied at each savepoint. Overwritten values count toward
the transaction size limit only while a savepoint needs them.
"""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from tests.support.cluster.lease_world import LeaseWorld
from txndb.errors import LimitError
from txndb.limits import NodeLimits
from txndb.txn.write_buffer import WriteBuffer

KEYS = [b"a", b"bb", b"ccc", b"dddd"]


@pytest.mark.parametrize("seed", range(20))
def test_buffer_can_be_read_at_or_rolled_back_to_a_savepoint(seed):
    rng = Random(seed)
    buffer = WriteBuffer(NodeLimits())
    contents = {}
    copies = []
    for _ in range(100):
        action = rng.choice(("put", "put", "savepoint", "rollback", "release"))
        if action == "put":
            key = rng.choice(KEYS)
            contents[key] = rng.choice((None, rng.randbytes(rng.randrange(9))))
            buffer.put(key, contents[key])
        elif action == "savepoint" or not copies:
            assert buffer.savepoint() == len(copies)
            copies.append(dict(contents))
        elif action == "rollback":
            del copies[rng.randrange(len(copies)) + 1 :]
            buffer.rollback_to(len(copies) - 1)
            contents = dict(copies[-1])
        else:
            del copies[rng.randrange(len(copies)) :]
            buffer.release(len(copies))
        assert buffer.writes == contents
        assert [buffer.values_at(savepoint, KEYS) for savepoint in range(len(copies))] == copies
        if not copies:
            assert buffer.size_bytes == sum(len(key) + len(value or b"") for key, value in contents.items())


def test_values_retained_for_savepoints_count_toward_the_size_limit():
    buffer = WriteBuffer(NodeLimits(transaction_bytes=250))
    for _ in range(2):
        buffer.put(b"k", bytes(100))
        buffer.savepoint()
    with pytest.raises(LimitError):
        buffer.put(b"k", bytes(100))


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_rewritten_row_counts_once_toward_the_transaction_size_limit(level):
    world = LeaseWorld()
    world.at(1, "CREATE TABLE doc (id int PRIMARY KEY, n int, body text)")
    world.node(1).limits = replace(world.node(1).limits, transaction_bytes=50_000)
    loop = """DO $$ BEGIN FOR i IN 1..20 LOOP
        INSERT INTO doc VALUES (1, 1, repeat('x', 10000)) ON CONFLICT (id) DO UPDATE SET n = doc.n + 1;
        BEGIN UPDATE doc SET n = n + 1; PERFORM 1 / (i % 2); EXCEPTION WHEN division_by_zero THEN END;
    END LOOP; END $$"""
    assert world.at(1, f"BEGIN ISOLATION LEVEL {level}", loop, "COMMIT", "SELECT n FROM doc") == [(30,)]
