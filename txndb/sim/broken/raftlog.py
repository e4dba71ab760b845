"""The Raft log: deliberately broken variants that tests must detect."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, ParamSpec, TypeVar

from txndb.sim.broken.variants import Variant
from txndb.storage.disk import File
from txndb.storage.raftlog import PendingFlush, RaftLog, ReplicaLog, format, recovery

P = ParamSpec("P")
T = TypeVar("T")

_begin_flush: Final = RaftLog.begin_flush


def _during(function: Callable[P, T], variant: Variant) -> Callable[P, T]:
    """Wrap a function so that a broken variant is in place while it runs."""

    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        whole = variant.put()
        try:
            return function(*args, **kwargs)
        finally:
            whole.put()

    return run


def _no_sync(pending: PendingFlush, file: File) -> None:
    """Skip the file sync, so that written data stays in the page cache and is not durable."""


def _begin_flush_without_sync(log: RaftLog, *, attest: bool = False) -> PendingFlush | None:
    """Report flushes as durable without syncing them. The flush that recovery writes is still synced."""
    pending = _begin_flush(log, attest=attest)
    if pending is not None:
        vars(pending)["_sync"] = lambda file: None
    return pending


VARIANTS: Final[dict[str, list[Variant]]] = {
    "P1": [Variant(RaftLog, "begin_flush", _begin_flush_without_sync)],
    "P2": [Variant(ReplicaLog, "rewrite_state", lambda replica, below: None)],
    "P6": [Variant(RaftLog, "_begin", _during(RaftLog._begin, Variant(PendingFlush, "_sync", _no_sync)))],
    "P8": [Variant(RaftLog, "oldest_segment_within", lambda log, size: 0)],
    "torn-tail": [
        Variant(
            recovery,
            "_find_head",
            _during(recovery._find_head, Variant(format, "body_matches", lambda header, head, body: True)),
        )
    ],
}
