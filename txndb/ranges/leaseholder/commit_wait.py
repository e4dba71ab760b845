"""Commit wait: an applied commit keeps its locks, and is not reported, until its timestamp is certainly past (T3).

Otherwise a transaction that starts after the response, on a node with a slower clock, could read below the commit
timestamp and miss the writes.
"""

from __future__ import annotations

import msgspec

from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.replies import respond
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import Handle, Outbox, WakeIn


class _WaitingCommit(msgspec.Struct):
    commit_ts: Timestamp
    entry: LockEntry | None
    handles: list[Handle]
    response: api.Response


class CommitWait:
    """Holds back the responses and locks of applied commits until their timestamps have passed on every clock."""

    def __init__(self, timestamps: Timestamps, locking: Locking, out: Outbox) -> None:
        self.waiting: list[_WaitingCommit] = []
        """The commits, in order of arrival. Callers only test whether there are any."""
        self._timestamps = timestamps
        self._locking = locking
        self._out = out

    def finish_when_past(
        self, commit_ts: Timestamp, entry: LockEntry | None, handles: list[Handle], response: api.Response
    ) -> None:
        """Once `commit_ts` is past, which may be now, send the response and release the locks of `entry`, if given."""
        wait_us = self._timestamps.commit_wait_us(commit_ts)
        if wait_us > 0:
            if isinstance(response, api.Outcome):
                response = msgspec.structs.replace(response, commit_wait_us=wait_us)
            self.waiting.append(_WaitingCommit(commit_ts, entry, handles, response))
            self._out.append(WakeIn(wait_us))
        else:
            self._finish(entry, handles, response)

    def finish_due(self) -> None:
        """Finish the commits whose timestamps have passed."""
        due = []
        remaining = []
        for commit in self.waiting:
            if self._timestamps.commit_wait_us(commit.commit_ts):
                remaining.append(commit)
            else:
                due.append(commit)
        self.waiting = remaining  # Finishing a commit dispatches requests, which may add to this list.
        for commit in due:
            self._finish(commit.entry, commit.handles, commit.response)

    def _finish(self, entry: LockEntry | None, handles: list[Handle], response: api.Response) -> None:
        respond(self._out, handles, response)
        if entry is not None:
            self._locking.end(entry)

    def set_timer(self) -> None:
        """Set a timer for the earliest of the waiting commits. There must be at least one."""
        wait_us = min(self._timestamps.commit_wait_us(commit.commit_ts) for commit in self.waiting)
        self._out.append(WakeIn(wait_us))

    def will_release(self, entry: LockEntry) -> bool:
        """Whether a waiting commit will release the entry's locks."""
        return any(commit.entry is entry for commit in self.waiting)

    def handles(self) -> list[Handle]:
        """Return the reply handles of all requests that are in commit wait."""
        return [handle for commit in self.waiting for handle in commit.handles]

    def clear(self) -> None:
        """Forget all commits, because the term is over."""
        self.waiting = []
