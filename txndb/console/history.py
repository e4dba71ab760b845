"""The recent history of a node, with one sample per second."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from itertools import accumulate
from typing import Final, NamedTuple

from txndb.cluster.node import Node
from txndb.sql.session.statement_stats import BOUNDS_US

SAMPLES: Final = 600


class Sample(NamedTuple):
    """The figures of one second. Durations are in milliseconds, and up to a quarter too high."""

    statements: float
    median: float
    p99: float
    elections: int
    leases_lost: int


def _quantile_ms(counts: list[int], share: float) -> float:
    sums = list(accumulate(counts))
    return BOUNDS_US[min(bisect_left(sums, share * sums[-1]), len(BOUNDS_US) - 1)] / 1000 if sums[-1] else 0


async def collect_samples(node: Node, samples: deque[Sample]) -> None:
    """Append a sample every second for as long as the node runs."""
    store, durations, now_s = (
        node.store,
        node.sql.services.statements.durations,
        asyncio.get_running_loop().time,
    )
    while True:
        before, won, lost, began_s = durations[:], store.elections_won, store.leases_lost, now_s()
        await asyncio.sleep(1)
        counts = [now - then for now, then in zip(durations, before, strict=True)]
        rate, median, p99 = (
            sum(counts) / (now_s() - began_s),
            _quantile_ms(counts, 0.5),
            _quantile_ms(counts, 0.99),
        )
        samples.append(Sample(rate, median, p99, store.elections_won - won, store.leases_lost - lost))
