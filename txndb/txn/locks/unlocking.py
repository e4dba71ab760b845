"""Downgrades the locks taken since a savepoint or, at READ COMMITTED, releases them (rule K2).

A leaseholder merges the locked spans of one transaction, and may lock many neighboring keys as one span. It therefore
cannot tell which locks were taken after a savepoint. So the gateway lists the spans to release, and leaves out every
key and span that the transaction had locked in the same mode before the savepoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager

from txndb.errors import reasons
from txndb.ranges import api
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN, SHARED
from txndb.releases.versions import Since
from txndb.resources.limits import GET_KEYS_MAX
from txndb.txn.api import LockMark, Span
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import split_locks
from txndb.txn.footprint import NO_TOKEN, Locks
from txndb.txn.gateway import Gateway
from txndb.txn.routing import Sender


async def downgrade_since(
    gateway: Gateway, attempt: Attempt, mark: LockMark, *, is_unused: bool = False
) -> None:
    """Weaken the locks taken since the savepoint `mark`, after a rollback to it (`Txn.downgrade_locks`).

    Exclusive key locks become shared. At READ COMMITTED, the locks are released instead, but in a migration only if
    nothing that they protect has been used (rule D11).
    """
    if gateway.version_in_use < Since.LOCK_DOWNGRADES:
        return
    sender = gateway.sender
    footprint = attempt.footprint
    releases = attempt.waits.releases_reads or (is_unused and attempt.waits.no_wound)
    exclusive = footprint.undo_since(mark, EXCLUSIVE)
    shared = footprint.undo_since(mark, SHARED)
    keys = dict.fromkeys(lock for lock in exclusive + shared if isinstance(lock, bytes))
    points = [(key, None) for key in keys if key not in footprint.exclusive]
    still_read = {key for key in keys if not releases or key in footprint.shared}
    with _failing_if_interrupted(attempt):
        await _send_downgrades(sender, attempt, points, still_read=still_read)
        if releases and gateway.version_in_use >= Since.WAIT_POLICIES:
            await _send_downgrades(sender, attempt, spans_to_release(exclusive, footprint.exclusive))
            await _send_downgrades(
                sender, attempt, spans_to_release(shared, footprint.shared), span_mode=SHARED
            )
    if releases:
        del footprint.spans[mark.spans :]


async def release_unused_since(gateway: Gateway, attempt: Attempt, mark: LockMark) -> None:
    """Implement `Txn.release_unused_locks`."""
    if attempt.waits.no_wound:
        await downgrade_since(gateway, attempt, mark, is_unused=True)
        return
    footprint = attempt.footprint
    later_spans = footprint.spans[mark.spans :]
    keys = dict.fromkeys(lock for lock in footprint.undo_since(mark, EXCLUSIVE) if isinstance(lock, bytes))
    keys.update((start, None) for start, end, _ in later_spans if end is None)
    if not keys:
        return
    read_earlier = {start for start, end, _ in footprint.spans[: mark.spans] if end is None and start in keys}
    points = [(key, None) for key in keys if key not in footprint.exclusive]
    with _failing_if_interrupted(attempt):
        await _send_downgrades(gateway.sender, attempt, points, still_read=read_earlier)
    footprint.spans[mark.spans :] = [
        (start, end, token) for start, end, token in later_spans if end is not None
    ]
    footprint.forget_empty_entries()


@contextmanager
def _failing_if_interrupted(attempt: Attempt) -> Iterator[None]:
    try:
        yield
    except BaseException:
        # An abandoned request might release locks that the attempt takes later.
        attempt.fail(reasons.RELEASE_INTERRUPTED)
        raise


async def _send_downgrades(
    sender: Sender,
    attempt: Attempt,
    locks: Sequence[api.Span],
    *,
    span_mode: int = EXCLUSIVE,
    still_read: Container[bytes] = (),
) -> None:
    """Ask the leaseholders to release `locks`, but to keep a shared lock on the single keys in `still_read`.

    The spans are locked in `span_mode`. A request is not resent if its range has split or merged, because keeping a
    lock that is stronger than necessary is safe.
    """
    footprint = attempt.footprint
    waits = attempt.waits
    spans = [(start, end, NO_TOKEN) for start, end in locks]
    for descriptor, part in await split_locks(sender, spans, sender.deadline_us()):
        routing_key, _, _ = part[0]
        if routing_key not in still_read:  # The range's entry may be left without a lock.
            footprint.add_stray(routing_key)
        for first in range(0, len(part), GET_KEYS_MAX):
            waits.request_count += 1
            request = api.DowngradeLocks(
                attempt.meta,
                footprint.token_for(descriptor),
                number=waits.request_count,
                shared=[],
                freed=[],
                spans=[],
            )
            for start, end, _ in part[first : first + GET_KEYS_MAX]:
                if end is not None:
                    request.spans.append((start, end, span_mode))
                elif start not in still_read:
                    request.freed.append(start)
                else:
                    request.shared.append(start)
            await sender.send(routing_key, request, sender.deadline_us())
            await asyncio.sleep(0)


def spans_to_release(undone: Sequence[bytes | Span], retained: Locks) -> list[Span]:
    """Return the key spans to release after a rollback to a savepoint has undone the locks `undone`.

    If many single keys are undone, the span around them is included, because a leaseholder may have locked them as one
    span. The keys and spans in `retained`, which were locked before the savepoint, are cut out.
    """
    spans = [lock for lock in undone if isinstance(lock, tuple)]
    keys = [lock for lock in undone if isinstance(lock, bytes)]
    if len(keys) >= RUN_MIN:
        spans.append((min(keys), max(keys) + b"\0"))
    if not spans:
        return []
    return _subtract(
        sorted(spans), sorted(lock if isinstance(lock, tuple) else (lock, lock + b"\0") for lock in retained)
    )


def _subtract(spans: Iterable[Span], holes: Sequence[Span]) -> list[Span]:
    """The parts of `spans` that lie in none of `holes`. Both are sorted."""
    remainder: list[Span] = []
    hole_index = 0
    reached = b""
    for start, end in spans:
        reached = max(reached, start)
        while hole_index < len(holes) and holes[hole_index][0] < end:
            if reached < holes[hole_index][0]:
                remainder.append((reached, holes[hole_index][0]))
            reached = max(reached, holes[hole_index][1])
            hole_index += 1
        if reached < end:
            remainder.append((reached, end))
            reached = end
    return remainder
