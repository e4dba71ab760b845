"""Free memory goes back to the system."""

from __future__ import annotations

import asyncio

import pytest

from txndb.server import heap


def test_a_process_that_grew_is_looked_through(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = iter([100, 150, 100 + heap.GROWTH_BYTES, 120, 130, 99 + heap.GROWTH_BYTES])
    trimmed: list[int] = []

    async def run() -> None:
        monkeypatch.setattr(heap, "TRIM_INTERVAL_S", 0)
        monkeypatch.setattr(heap, "resident_bytes", lambda: next(sizes))
        monkeypatch.setattr(heap, "heap_trimmer", lambda: lambda: trimmed.append(0))
        with pytest.raises(RuntimeError):  # the sizes are used up
            await heap.trim_heap()

    asyncio.run(run())
    assert trimmed == [0]


def test_the_system_says_how_large_the_process_is() -> None:
    assert heap.resident_bytes() > 10_000_000
