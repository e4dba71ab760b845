"""Tests of returning free heap memory to the operating system."""

from __future__ import annotations

import asyncio
import gc
import sys
import weakref

import pytest

from txndb.server import heap


@pytest.mark.parametrize(("interval_s", "memory_bytes"), [(0, 1 << 40), (20, 1000)], ids=["due", "urgent"])
def test_free_heap_memory_is_released_only_after_resident_size_grows_by_the_threshold(
    interval_s: int,
    memory_bytes: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sizes = iter([100, 150, 100 + heap.GROWTH_BYTES, 120, 130, 99 + heap.GROWTH_BYTES])
    trimmed: list[int] = []

    monkeypatch.setattr(heap, "TRIM_INTERVAL_S", interval_s)
    monkeypatch.setattr(heap, "resident_bytes", lambda: next(sizes))
    monkeypatch.setattr(heap, "heap_trimmer", lambda: lambda: trimmed.append(0))
    keeper = heap.HeapKeeper(memory_bytes)
    for _ in range(4):
        if run := keeper.trim_if_due():
            asyncio.run(run)
    assert trimmed == [0]


def test_resident_bytes_reports_a_plausible_size() -> None:
    assert heap.resident_bytes() > 10_000_000


def test_cycles_of_the_oldest_generation_are_collected_once_the_heap_has_stayed_larger() -> None:
    class Plan:
        pass

    plan = Plan()
    plan.cycle = plan
    reference = weakref.ref(plan)
    gc.collect()
    keeper = heap.HeapKeeper(1 << 40)
    plan.rows = [float(number) for number in range(sys.getallocatedblocks() // 3)]
    del plan
    for _ in range(heap.GROWN_SAMPLES):
        assert reference() is not None
        keeper.collect_old_garbage()
    assert reference() is None
