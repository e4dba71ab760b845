"""A transaction's write buffer behaves like a dict that is copied at each savepoint. Overwritten values count toward
the transaction size limit only while a savepoint needs them.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest
from msgspec.structs import replace

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import DiskFullError, LimitError, TxndbError
from txndb.memory.budget import MemoryBudget, MemoryScratch
from txndb.resources.limits import NodeLimits
from txndb.txn.buffer import sorted_run, spilled, write_buffer
from txndb.txn.buffer.key_set import KeySet
from txndb.txn.buffer.write_buffer import WriteBuffer

pytestmark = pytest.mark.slow

KEYS = sorted(b"k" * (1 + number % 3) + b"%02d" % number for number in range(30))


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(sorted_run, "BLOCK_WRITES_MAX", 3)
    monkeypatch.setattr(sorted_run, "PAGE_BLOCKS_MAX", 2)
    monkeypatch.setattr(spilled, "MERGED_RUNS", 3)
    monkeypatch.setattr(write_buffer, "PAGE_KEYS", 4)


class Files(list):
    """A factory of in-memory scratch files, which is also the list of the files that it has created."""

    def __call__(self):
        self.append(MemoryScratch())
        return self[-1]


def new_buffer(open_scratch=MemoryScratch, **limits):
    budget = MemoryBudget(NodeLimits(**limits), open_scratch)
    return WriteBuffer(budget.limits, budget, None), budget


def scan(buffer, start, end, savepoint, *, reverse):
    writes = []
    while start < end:
        (low, high), page = buffer.first_page((start, end), savepoint, reverse=reverse)
        writes += sorted(page.items(), reverse=reverse)
        start, end = (start, low) if reverse else (high, end)
    return writes


def check_reads(rng, buffer, savepoint, expected):
    keys = rng.sample(KEYS, rng.choice((1, 4, len(KEYS))))
    assert buffer.values_at(savepoint, keys) == {key: expected[key] for key in keys if key in expected}
    start, end = sorted(rng.sample(KEYS, 2))
    in_span = sorted(write for write in expected.items() if start <= write[0] < end)
    assert scan(buffer, start, end, savepoint, reverse=False) == in_span
    assert scan(buffer, start, end, savepoint, reverse=True) == in_span[::-1]
    assert buffer.first_key(start, end, savepoint) == (in_span[0][0] if in_span else None)


@pytest.mark.parametrize("memory_bytes", [1, 700, 4000, 1_000_000])
@pytest.mark.parametrize("seed", range(8))
def test_W1_buffer_can_be_read_at_or_rolled_back_to_a_savepoint(seed, memory_bytes):
    rng = Random(seed)
    files = Files()
    buffer, budget = new_buffer(files, write_buffer_bytes=memory_bytes)
    contents = {}
    copies = []
    for _ in range(300):
        (action,) = rng.choices(("put", "put all", "savepoint", "rollback", "release"), (8, 2, 4, 1, 1))
        if action == "put":
            key = rng.choice(KEYS)
            contents[key] = rng.choice((None, rng.randbytes(rng.randrange(9))))
            buffer.put(key, contents[key])
        elif action == "put all":
            writes = {key: rng.randbytes(3) for key in rng.sample(KEYS, 5)}
            contents.update(writes)
            buffer.put_all(writes)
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
        check_reads(rng, buffer, *rng.choice([(None, contents), *enumerate(copies)]))
        assert buffer.has_writes == bool(contents)
        assert budget.spillable_bytes <= memory_bytes
        if not copies and not files:
            assert buffer.size_bytes == sum(len(key) + len(value or b"") for key, value in contents.items())
    assert bool(files) == (memory_bytes < 1_000_000)
    buffer.close()
    assert budget.bytes == 0
    assert not any(file.content for file in files)


def test_W1_write_buffer_merges_its_spill_files_to_keep_their_number_small():
    files = Files()
    buffer, _ = new_buffer(files, write_buffer_bytes=500)
    rng = Random(1)
    for _ in range(3000):
        buffer.put(rng.randbytes(8).hex().encode(), b"value")
    assert len(files) > 1000
    assert sum(bool(file.content) for file in files) < 30


@pytest.mark.quick
def test_W1_damaged_scratch_file_is_an_error():
    files = Files()
    buffer, _ = new_buffer(files, write_buffer_bytes=1)
    buffer.put(b"account", b"100")
    files[0].content[:] = files[0].content.replace(b"100", b"900")
    with pytest.raises(TxndbError, match="wrong checksum") as caught:
        buffer.values_at(None, [b"account"])
    assert caught.value.code == "XX001"


@pytest.mark.quick
def test_W1_full_disk_loses_no_write_from_before_a_savepoint():
    class FullFile(MemoryScratch):
        def write_now(self, data):
            raise DiskFullError("no disk space is left for temporary files")

    buffer, _ = new_buffer(FullFile, write_buffer_bytes=1000)
    buffer.put(b"a", b"kept")
    savepoint = buffer.savepoint()
    with pytest.raises(DiskFullError):
        buffer.put(b"a", bytes(2000))
    buffer.rollback_to(savepoint)
    assert list(buffer.pages()) == [{b"a": b"kept"}]


@pytest.mark.quick
@pytest.mark.parametrize("limit", [{"transaction_keys": len(KEYS)}, {"transaction_bytes": 105 * len(KEYS)}])
def test_spilled_key_counts_once_toward_the_transaction_limits(limit):
    buffer, _ = new_buffer(write_buffer_bytes=1000, **limit)
    for key in KEYS * 5:
        buffer.put(key, bytes(100))
    asyncio.run(buffer.enforce_limits())
    buffer.put(b"one too many", bytes(100))
    with pytest.raises(LimitError):
        asyncio.run(buffer.enforce_limits())


@pytest.mark.parametrize("seed", range(5))
def test_key_set_finds_the_first_repeated_key(seed):
    rng = Random(seed)
    key_set = KeySet(MemoryBudget(NodeLimits(write_buffer_bytes=2000)), None)
    added = []
    for _ in range(60):
        keys = [b"%d" % rng.randrange(2000) for _ in range(8)]
        repeated = [position for position, key in enumerate(keys) if key in added + keys[:position]]
        assert key_set.add_distinct(keys) == min(repeated, default=None)
        added += keys
    assert [key for page in key_set.sorted_pages() for key in page] == sorted(set(added))


@pytest.mark.parametrize("seed", range(8))
def test_key_set_of_mostly_ascending_keys_matches_a_set(seed, monkeypatch):
    monkeypatch.setattr(write_buffer, "APPENDED_KEYS_MIN", 4)
    rng = Random(seed)
    budget = MemoryBudget(NodeLimits(write_buffer_bytes=2000))
    key_set = KeySet(budget, None)
    added = set()
    last = 0
    for _ in range(120):
        first = rng.choice((last + 1, last + 1, last + 2, last, rng.randint(0, last)))
        numbers = sorted(rng.choice((rng.sample, rng.choices))(range(first, first + 9), k=rng.randint(1, 8)))
        last = max(last, *numbers)
        keys = [b"%05d" % number for number in numbers]
        if len(keys) == 1:
            key_set.add(keys[0])
        elif rng.random() < 0.2:
            key_set.add_all(keys)
        else:
            repeated = [
                position for position, key in enumerate(keys) if key in added or key in keys[:position]
            ]
            assert key_set.add_distinct(keys) == min(repeated, default=None)
        added.update(keys)
        assert budget.spillable_bytes <= 2000
    assert set(key_set.among([b"%05d" % number for number in range(last + 2)])) == added
    assert [key for page in key_set.sorted_pages() for key in page] == sorted(added)


def test_values_retained_for_savepoints_count_toward_the_size_limit():
    buffer, _ = new_buffer(transaction_bytes=250)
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
