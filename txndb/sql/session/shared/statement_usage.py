"""What statements have cost during a period, in a form that can be added up over periods and nodes.

The gateway counts a statement's executions, but a wait for a row lock is measured by the leaseholder, which knows only
the statement's id. Lock waits are therefore listed apart, and are matched with the executions of all nodes by that id.
"""

from __future__ import annotations

from heapq import nlargest
from operator import attrgetter, itemgetter

import msgspec

from txndb.sql.catalog.activity import StatementCounts, StatementKey


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """The executions of one statement. `calls` includes the failed ones. The rest is as in `StatementCounts`."""

    key: StatementKey
    calls: int = 0
    failures: int = 0
    rows: int = 0
    commits: int = 0
    ranges: int = 0
    total_us: int = 0
    longest_us: int = 0

    def plus(self, other: Usage, sign: int = 1) -> Usage:
        """Return the sum of both, or their difference if `sign` is -1. The longest time is the greater of the two."""
        return Usage(
            self.key,
            self.calls + sign * other.calls,
            self.failures + sign * other.failures,
            self.rows + sign * other.rows,
            self.commits + sign * other.commits,
            self.ranges + sign * other.ranges,
            self.total_us + sign * other.total_us,
            max(self.longest_us, other.longest_us),
        )


def usage_of(key: StatementKey, succeeded: StatementCounts, failed: StatementCounts) -> Usage:
    counts = StatementCounts()
    counts.add(succeeded)
    counts.add(failed)
    return Usage(
        key,
        counts.calls,
        failed.calls,
        counts.rows,
        counts.commits,
        counts.ranges,
        counts.total_us,
        counts.longest_us,
    )


class Workload(msgspec.Struct):
    """The executions and the lock waits of a period, each by statement id."""

    usages: dict[int, Usage] = {}
    lock_waits_us: dict[int, int] = {}
    omitted_calls: int = 0
    """The executions of the statements that `trim` has removed."""

    def __len__(self) -> int:
        return max(len(self.usages), len(self.lock_waits_us))

    def add_usage(self, statement_id: int, usage: Usage) -> None:
        earlier = self.usages.get(statement_id)
        self.usages[statement_id] = usage if earlier is None else earlier.plus(usage)

    def add_lock_wait(self, statement_id: int, wait_us: int) -> None:
        self.lock_waits_us[statement_id] = self.lock_waits_us.get(statement_id, 0) + wait_us

    def add(self, other: Workload) -> None:
        for statement_id, usage in other.usages.items():
            self.add_usage(statement_id, usage)
        for statement_id, wait_us in other.lock_waits_us.items():
            self.add_lock_wait(statement_id, wait_us)
        self.omitted_calls += other.omitted_calls

    def trim(self, count: int) -> None:
        """Keep the `count` longest lock waits, and the `count` statements that rank best by any one of total time,
        longest time and calls.
        """
        if len(self.lock_waits_us) > count:
            self.lock_waits_us = dict(nlargest(count, self.lock_waits_us.items(), key=itemgetter(1)))
        if len(self.usages) <= count:
            return
        usages = self.usages
        rankings = [
            sorted(usages, key=lambda statement_id: -measure(usages[statement_id]))
            for measure in map(attrgetter, ("total_us", "longest_us", "calls"))
        ]
        ranked = list(
            dict.fromkeys(statement_id for rank in zip(*rankings, strict=True) for statement_id in rank)
        )
        for statement_id in ranked[count:]:
            self.omitted_calls += usages.pop(statement_id).calls
