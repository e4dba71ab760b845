"""Passes the engine's writes to the components that watch their key spans (rule X1)."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from txndb.storage.engine import DELETE_RANGE, Op, WriteBatch


class SpanWatcher(Protocol):
    """Receives the writes to the engine keys from `start` to below `end`, and every range deletion."""

    start: bytes
    end: bytes

    def record(self, op: Op) -> None: ...


class _Group(NamedTuple):
    watchers: list[SpanWatcher]
    starts: list[bytes]
    after_write: Callable[[], None]


class WriteDispatcher:
    """The watchers of one engine, grouped by the component that owns them."""

    def __init__(self) -> None:
        self.groups: dict[object, _Group] = {}

    def set_watchers(
        self, owner: object, watchers: Iterable[SpanWatcher], after_write: Callable[[], None]
    ) -> None:
        """Replace an owner's watchers, whose spans must not overlap. `after_write` follows each batch."""
        if ordered := sorted(watchers, key=lambda watcher: watcher.start):
            self.groups[owner] = _Group(ordered, [watcher.start for watcher in ordered], after_write)
        else:
            self.groups.pop(owner, None)

    def is_watched(self, start: bytes, end: bytes, ignored_owner: object = None) -> bool:
        """Return whether any watcher has keys of this span."""
        return any(
            (count := bisect_left(starts, end)) and watchers[count - 1].end > start
            for owner, (watchers, starts, _) in self.groups.items()
            if owner is not ignored_owner
        )

    def dispatch(self, batch: WriteBatch) -> None:
        for watchers, starts, after_write in self.groups.values():
            first = starts[0]
            for op in batch.ops:
                kind, key, _ = op
                if kind == DELETE_RANGE:
                    for watcher in watchers:
                        watcher.record(op)
                elif key >= first and key < (watcher := watchers[bisect_right(starts, key) - 1]).end:
                    watcher.record(op)
            after_write()
