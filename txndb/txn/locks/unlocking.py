"""Downgrades the locks taken since a savepoint or, at READ COMMITTED, releases them (rule K2).

A leaseholder merges the locked spans of one transaction, and may lock many neighboring keys as one span. It therefore
cannot tell which locks were taken after a savepoint. So the gateway lists the spans to release, and leaves out every
key and span that the transaction had locked in the same mode before the savepoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain

from txndb.exceptions import reasons
from txndb.primitives.ids import Timestamp, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN, SHARED
from txndb.resources.limits import GET_KEYS_MAX
from txndb.txn.api import LockMark, Span
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import split_and_send, split_locks, unless_moved
from txndb.txn.footprint import LockedSpan, Locks, as_spans
from txndb.txn.gateway import Gateway
from txndb.txn.locks import held_locks, withdrawal
from txndb.txn.routing import Sender


async def downgrade_since(
    gateway: Gateway, attempt: Attempt, mark: LockMark, *, is_unused: bool = False
) -> None:
    """Weaken the locks taken since the savepoint `mark`, after a rollback to it (`Txn.downgrade_locks`).

    Exclusive key locks become shared. At READ COMMITTED, the locks are released instead, but in a migration only if
    nothing that they protect has been used (rule D11).
    """
    sender = gateway.sender
    footprint = attempt.footprint
    releases = attempt.waits.releases_reads or (is_unused and attempt.waits.no_wound)
    exclusive = footprint.undo_since(mark, EXCLUSIVE)
    shared = footprint.undo_since(mark, SHARED) if releases else {}
    keys = {lock: token for lock, token in (exclusive | shared).items() if isinstance(lock, bytes)}
    points = [(key, None, token) for key, token in keys.items() if key not in footprint.exclusive]
    still_read = {key for key in keys if not releases or key in footprint.shared}
    if releases:
        del footprint.spans[mark.spans :]
    elif attempt.waits.no_wound:  # A later release of unused locks must leave these in place.
        for lock, token in exclusive.items():
            (footprint.shared if isinstance(lock, bytes) else footprint.exclusive)[lock] = token
    with _failing_if_interrupted(attempt):
        await _send_downgrades(sender, attempt, points, still_read=still_read)
        if releases:
            await _send_downgrades(sender, attempt, _spans_by_token(exclusive, footprint.exclusive))
            await _send_downgrades(
                sender, attempt, _spans_by_token(shared, footprint.shared), span_mode=SHARED
            )


async def release_abandoned(sender: Sender, attempt: Attempt) -> None:
    """Release whatever the attempt's abandoned requests have got (rule K14).

    The gateway does not know which locks those are. So it releases all locks in their spans that it has not recorded.
    """
    footprint = attempt.footprint
    spans = footprint.abandoned
    footprint.abandoned = ()
    for start, end, token in await withdrawal.withdraw(sender, attempt, spans):
        assert end is not None
        in_any_mode = chain(footprint.all_locks(), as_spans(footprint.shared))
        for mode, recorded in ((EXCLUSIVE, as_spans(footprint.exclusive)), (SHARED, in_any_mode)):
            kept = sorted((low, high or low + b"\0") for low, high, _ in recorded)
            unrecorded = [(low, high, token) for low, high in _subtract([(start, end)], kept)]
            with _failing_if_interrupted(attempt):
                await _send_downgrades(sender, attempt, unrecorded, span_mode=mode, sweeps=True)


async def release_unused_since(gateway: Gateway, attempt: Attempt, mark: LockMark) -> None:
    """Implement `Txn.release_unused_locks`."""
    if attempt.waits.no_wound:
        await downgrade_since(gateway, attempt, mark, is_unused=True)
        return
    footprint = attempt.footprint
    later_spans = footprint.spans[mark.spans :]
    keys = {
        lock: token
        for lock, token in footprint.undo_since(mark, EXCLUSIVE).items()
        if isinstance(lock, bytes)
    }
    keys.update((start, token) for start, end, token in later_spans if end is None)
    if not keys:
        return
    read_earlier = {start for start, end, _ in footprint.spans[: mark.spans] if end is None and start in keys}
    points = [(key, None, token) for key, token in keys.items() if key not in footprint.exclusive]
    footprint.spans[mark.spans :] = [
        (start, end, token) for start, end, token in later_spans if end is not None
    ]
    with _failing_if_interrupted(attempt):
        await _send_downgrades(gateway.sender, attempt, points, still_read=read_earlier)
    footprint.forget_empty_entries()


async def release_held(sender: Sender, attempt: Attempt, keys: Container[bytes]) -> None:
    """Release a companion's locks on `keys`, after confirming that it has held them until now (rule K17)."""
    footprint = attempt.footprint
    points = [locked for locked in footprint.spans if locked[0] in keys]
    with _failing_if_interrupted(attempt):
        attempt.check_not_wounded()
        await held_locks.validate_reads(sender, attempt, points, Timestamp(0))
        footprint.spans = [locked for locked in footprint.spans if locked[0] not in keys]
        for key, _, _ in points:
            footprint.exclusive.pop(key, None)
            footprint.shared.pop(key, None)
        await _send_downgrades(sender, attempt, points)
        if footprint.abandoned:
            await release_abandoned(sender, attempt)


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
    locks: Sequence[LockedSpan],
    *,
    span_mode: int = EXCLUSIVE,
    still_read: Container[bytes] = (),
    sweeps: bool = False,
) -> None:
    """Ask the leaseholders to release `locks`, but to keep a shared lock on the single keys in `still_read`.

    The spans are locked in `span_mode`. The footprint must have forgotten all these locks already (rule Y3). See
    `api.DowngradeLocks` for `sweeps`.
    """
    footprint = attempt.footprint
    waits = attempt.waits

    async def send(descriptor: RangeDescriptor, part: Sequence[LockedSpan]) -> None:
        routing_key, _, token = part[0]
        if routing_key not in still_read:  # The range's entry may be left without a lock.
            footprint.add_stray(routing_key)
        for first in range(0, len(part), GET_KEYS_MAX):
            waits.request_count += 1
            request = api.DowngradeLocks(
                attempt.meta,
                token,
                number=waits.request_count,
                shared=[],
                freed=[],
                spans=[],
                sweeps=sweeps,
            )
            for start, end, _ in part[first : first + GET_KEYS_MAX]:
                if end is not None:
                    request.spans.append((start, end, span_mode))
                elif start not in still_read:
                    request.freed.append(start)
                else:
                    request.shared.append(start)
            unless_moved(await sender.send(routing_key, request, sender.deadline_us()))
            await asyncio.sleep(0)

    await split_and_send(sender, locks, split_locks, send)


def _spans_by_token(undone: Locks, retained: Locks) -> list[LockedSpan]:
    """Apply `spans_to_release` to the locks of each lock table entry."""
    undone_by_token = _by_token(undone)
    if not any(len(locks) >= RUN_MIN or tuple in map(type, locks) for locks in undone_by_token.values()):
        return []
    retained_by_token = _by_token(retained)
    return [
        (start, end, token)
        for token, locks in undone_by_token.items()
        for start, end in spans_to_release(locks, retained_by_token.get(token, ()))
    ]


def _by_token(locks: Locks) -> dict[Token, list[bytes | Span]]:
    groups: dict[Token, list[bytes | Span]] = {}
    for lock, token in locks.items():
        groups.setdefault(token, []).append(lock)
    return groups


def spans_to_release(undone: Sequence[bytes | Span], retained: Iterable[bytes | Span]) -> list[Span]:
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
