"""Measures for how long nobody commits when the server that takes the writes fails."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import pairwise
from typing import NamedTuple

from bench.peers.systems import System
from bench.support.application import ACCOUNTS, TABLES, Observed, application, check_totals, combined
from bench.support.processor import settle
from bench.support.rounds import alternate
from bench.support.transactions import execute

OUTAGE_S_MAX = 60
COMMITS_MIN = 100
"""A failure lasts until the clients have made this many commits."""
EVENTS: dict[str, Callable[[System], AbstractContextManager[None]]] = {
    "Its process is killed": lambda system: system.killed("transfers"),
    "Its machine freezes": lambda system: system.frozen("transfers"),
}
"""Each transfer is recorded in the table `transfers`, so its leaseholder is needed as much as a primary."""


class Failover(NamedTuple):
    pause_s: float
    failed_transactions: int


def _observe(system: System, event: str) -> Observed:
    settle(system.pids(), quiet_s=2, bound_s=30)
    with application(system.urls) as seen, EVENTS[event](system):
        failed_s = time.monotonic()
        wanted = COMMITS_MIN + sum(len(part.commits_s) for _, part in seen)
        while sum(len(part.commits_s) for _, part in seen) < wanted:
            if time.monotonic() > failed_s + OUTAGE_S_MAX:
                raise SystemExit(f"{system.name} did not recover within {OUTAGE_S_MAX} s: {event}")
            time.sleep(0.1)
    return combined([part for _, part in seen])


def _summarize(observed: Observed) -> Failover:
    pause_s = max(later - earlier for earlier, later in pairwise(observed.commits_s))
    return Failover(pause_s, sum(error != "refused" for error in observed.errors))


def compare_failovers(systems: Sequence[System], rounds: int) -> Iterator[tuple[str, list[list[Failover]]]]:
    """Yield each event with the rounds of each system. Exit if a system has lost money or a commit."""
    for system in systems:
        execute(system.urls[0], *TABLES)
        system.split("accounts", [ACCOUNTS // 2])
        system.analyze("accounts")
    totals = [Observed() for _ in systems]
    for event in EVENTS:
        observations = alternate(systems, rounds, lambda system, _, event=event: _observe(system, event))
        totals = [combined([total, *parts]) for total, parts in zip(totals, observations, strict=True)]
        yield event, [list(map(_summarize, parts)) for parts in observations]
    for system, total in zip(systems, totals, strict=True):
        check_totals(system.urls[0], total)
