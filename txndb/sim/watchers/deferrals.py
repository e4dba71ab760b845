"""Checks that no deferred step holds up something that waits for it (rules B9 and M9).

A timer ends each deferral soon, so a client would notice such a bug only as latency.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from txndb.raft.core import Raft
from txndb.raft.types import NEVER_US
from txndb.ranges import api
from txndb.ranges.command import CloseCommand, Command, FreezeCommand, MergeCommand, SplitCommand
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.locks import EntryState


def judge_waits(holder: Leaseholder, is_parallel: Callable[[bytes], bool]) -> Iterator[str]:
    """Report the parallel commits that a lock request or a snapshot read waits for, unless they were hurried."""
    locks = holder.locks
    awaited = [entry for waiter in locks.queue for entry in locks.holders(waiter)]
    awaited += [
        locks.entries[attempt]
        for attempt, waits in holder._waits.by_attempt.items()
        if attempt in locks.entries
        and any(isinstance(request, api.SnapshotRequest) for _, (_, request) in waits)
    ]
    for entry in awaited:
        if entry.state is EntryState.PREPARED and not entry.is_hurried and is_parallel(entry.attempt):
            yield f"a request waits for the commit {entry}, whose gateway was not told"


def judge_proposal(raft: Raft, command: Command) -> Iterator[str]:
    """Report a leader that still withholds entries after it has proposed one that its followers need soon."""
    is_urgent = isinstance(command, CloseCommand | SplitCommand | FreezeCommand | MergeCommand)
    if is_urgent and raft.bulk_due_us != NEVER_US:
        yield f"a {type(command).__name__} is withheld from a follower"
