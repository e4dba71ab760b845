"""Splits the ranges that a large transaction is about to fill (rule W4).

This must happen before the first part is staged, because a range does not split while it holds many parts.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from txndb.encoding.keys import TABLES
from txndb.exceptions import UnavailableError
from txndb.txn.buffer.write_buffer import WriteBuffer
from txndb.txn.gateway import Gateway

SPLIT_TIMEOUT_S: Final = 10.0
FILL_PERCENT: Final = 60
"""How full the new ranges are planned to be. Stored versions are larger than writes, and rows may be there already."""
SAMPLES_AT_ONCE: Final = 512

Sample = tuple[bytes, int]
"""A written key, and the approximate bytes of the writes from it to the next sample."""


async def split_ranges_for(gateway: Gateway, buffer: WriteBuffer) -> None:
    """Split every range that would receive more than its maximum size. A split that times out is left for later."""
    async for samples in _samples_by_range(gateway, buffer):
        first_key, _ = samples[0]
        with suppress(TimeoutError, UnavailableError):
            # From right to left, each split divides the original range, which has a leader already.
            for key in reversed(choose_split_keys(samples, gateway.range_bytes_max(first_key))):
                async with asyncio.timeout(SPLIT_TIMEOUT_S):
                    await gateway.split_range(key)


async def _samples_by_range(gateway: Gateway, buffer: WriteBuffer) -> AsyncIterator[list[Sample]]:
    sender = gateway.sender
    samples: list[Sample] = []
    range_end = TABLES
    for count, (key, size_bytes) in enumerate(buffer.sizes(), 1):
        if key >= range_end:
            if samples:
                yield samples
            samples = []
            range_end = (await sender.route(key, sender.deadline_us())).end
        if key >= TABLES:
            samples.append((key, size_bytes))
        if count % SAMPLES_AT_ONCE == 0:
            await asyncio.sleep(0)
    if samples:
        yield samples


def choose_split_keys(samples: Sequence[Sample], range_bytes_max: int) -> list[bytes]:
    """Return the keys at which to split the range that receives these writes, in ascending order."""
    if sum(size_bytes for _, size_bytes in samples) <= range_bytes_max:
        return []
    split_keys = []
    filled_bytes = 0
    for key, size_bytes in samples:
        if 100 * filled_bytes >= FILL_PERCENT * range_bytes_max:
            split_keys.append(key)
            filled_bytes = 0
        filled_bytes += size_bytes
    return split_keys
