"""A sorter gives the same writes in key order, however often its runs are merged."""

import asyncio
from random import Random

import pytest

from txndb.exceptions import DiskFullError
from txndb.memory.budget import MemoryBudget, MemoryKind, MemoryScratch
from txndb.resources.limits import NodeLimits
from txndb.txn.buffer import sorted_run, sorter, spilled
from txndb.txn.buffer.sorter import Sorter


def random_writes(rng, count):
    keys = {b"\x10" + rng.randbytes(rng.randint(1, 6)) for _ in range(count)}
    return [(key, bytes(rng.choice((0, 5, 300)))) for key in rng.sample(sorted(keys), len(keys))]


async def sort(rng, budget, writes):
    sorting = Sorter(budget, None)
    position = 0
    while position < len(writes):
        count = rng.randrange(60)
        await sorting.add(writes[position : position + count])
        position += count
    result = [write for page in await sorting.finish() for write in page]
    sorting.close()
    return result


@pytest.fixture
def small_runs(monkeypatch):
    monkeypatch.setattr(sorter, "RUN_WRITES_MAX", 30)
    monkeypatch.setattr(sorted_run, "BLOCK_WRITES_MAX", 8)
    monkeypatch.setattr(spilled, "MERGED_RUNS", 3)


@pytest.mark.slow
@pytest.mark.usefixtures("small_runs")
def test_writes_leave_in_key_order_and_nothing_stays_behind():
    for seed in range(30):
        rng = Random(seed)
        budget = MemoryBudget(NodeLimits(write_buffer_bytes=rng.choice((1, 3_000, 1 << 20))))
        writes = random_writes(rng, rng.choice((0, 1, 25, 40, 1_000)))
        assert asyncio.run(sort(rng, budget, writes)) == sorted(writes)
        assert not budget.bytes and not budget.scratch_bytes


def test_few_writes_need_no_scratch_file_and_a_full_disk_fails_more(monkeypatch):
    def refuse(*_, **__):
        raise DiskFullError("no disk space is left for temporary files")

    monkeypatch.setattr(MemoryScratch, "write_now", refuse)
    rng = Random(2)
    budget = MemoryBudget()
    writes = random_writes(rng, 200)
    assert asyncio.run(sort(rng, budget, writes)) == sorted(writes)
    monkeypatch.setattr(sorter, "RUN_WRITES_MAX", 30)
    with pytest.raises(DiskFullError):
        asyncio.run(sort(rng, budget, writes))


def test_sorter_spills_when_others_have_pinned_nearly_all_memory():
    budget = MemoryBudget(working_bytes=2 << 20)
    budget.open(MemoryKind.SETTINGS, 1).pin(budget.working_bytes - 100_000)
    rng = Random(4)
    writes = random_writes(rng, 8_000)
    assert asyncio.run(sort(rng, budget, writes)) == sorted(writes)
    assert budget.spills and not budget.refusals
