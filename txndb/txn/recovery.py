"""Completes two-phase commits: determines a transaction's outcome, and applies it in the ranges that prepared.

A gateway uses this for its own commits, and a leaseholder for transactions whose gateway is gone (rule M7).
Participants are addressed by key and never by range id, because ranges split and merge. Each response names the key
interval that it applies to, and requests are sent until those intervals cover every written span (rule R3).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Awaitable, Callable
from itertools import chain

from txndb.exceptions import UnavailableError
from txndb.primitives.ids import AttemptId, RangeId, Timestamp
from txndb.ranges import api
from txndb.txn.dispatch import expect, send_to_key
from txndb.txn.gather import gather
from txndb.txn.routing import Sender

SpanPair = tuple[bytes, bytes]
"""The first and the last key (both inclusive) that a transaction wrote in one participant range."""


def flatten(spans: list[SpanPair]) -> list[bytes]:
    """Turn the participants' (first key, last key) pairs into the flat list of keys that a decision record stores."""
    return list(chain.from_iterable(spans))


def unflatten(participants: list[bytes]) -> list[SpanPair]:
    """Turn a decision record's flat list of keys back into one (first key, last key) pair per participant."""
    return list(zip(participants[::2], participants[1::2], strict=True))


async def group_by_range(sender: Sender, spans: list[SpanPair], deadline_us: int) -> list[list[SpanPair]]:
    """Group spans by the range of their first key."""
    groups: dict[RangeId, list[SpanPair]] = {}
    for span in spans:
        descriptor = await sender.route(span[0], deadline_us)
        groups.setdefault(descriptor.range_id, []).append(span)
    return list(groups.values())


async def cover_spans(
    spans: list[SpanPair], covered: list[SpanPair], send: Callable[[bytes], Awaitable[SpanPair]]
) -> None:
    """Call `send` once for each range that overlaps `spans`, however the ranges have split (R3, R5).

    `send(key)` contacts the range that holds `key`, and returns that range's interval [start, end). Each interval is
    appended to `covered`, and keys within an interval of `covered` are skipped.
    """
    for first, last in spans:
        key = first
        while key <= last:
            covered_end = next((end for start, end in covered if start <= key < end), None)
            if covered_end is None:
                low, high = await send(key)
                # A range answers once for each part of a large transaction, with an interval that keeps growing.
                covered[:] = [(start, end) for start, end in covered if start < low or end > high]
                covered.append((low, high))
            else:
                key = covered_end


async def resolve(
    sender: Sender,
    attempt: AttemptId,
    commit_ts: Timestamp,
    spans: list[SpanPair],
    resolved: SpanPair,
    deadline_us: int,
    *,
    is_from_gateway: bool = False,
) -> None:
    """Tell every participant range of a committed transaction to apply its prepared writes at `commit_ts`.

    The key interval `resolved` is skipped, because it is already done. An unreachable participant delays only its own
    keys. This raises `UnavailableError` at the deadline, and can be repeated safely.
    """

    async def send(key: bytes) -> SpanPair:
        request = api.Resolve(attempt, commit_ts, [key], is_from_gateway)
        response = expect(await send_to_key(sender, key, request, deadline_us), api.Resolved)
        return response.start, response.end

    covered = [resolved]
    await gather(
        [cover_spans(group, covered, send) for group in await group_by_range(sender, spans, deadline_us)]
    )


async def drop_prepared(
    sender: Sender,
    attempt: AttemptId,
    spans: list[SpanPair],
    deadline_us: int,
    *,
    is_from_gateway: bool = False,
) -> None:
    """Tell every participant range of an aborted transaction to discard its prepared writes.

    This is sent as a `Resolve` request with the commit timestamp 0.
    """
    await resolve(
        sender, attempt, Timestamp(0), spans, (b"", b""), deadline_us, is_from_gateway=is_from_gateway
    )


async def ask_outcome(
    sender: Sender,
    attempt: AttemptId,
    anchor: bytes,
    deadline_us: int,
    *,
    force: bool = False,
    is_from_gateway: bool = False,
) -> api.Outcome:
    """Return whether a transaction attempt committed, recording the outcome first if there is none yet (M7).

    A newly recorded outcome is ABORTED, except for a parallel commit whose keys are all prepared. With `force` it is
    ABORTED even then (M8). Raises `UnavailableError` if no quorum answers before the deadline.
    """
    while True:
        response = await sender.send(
            anchor, api.Recover(attempt, anchor, force, is_from_gateway), deadline_us
        )
        if isinstance(response, api.Undecided):
            commit_ts = await fence(sender, attempt, response.keys, deadline_us)
            if commit_ts is None:
                force = True
                continue
            decide = api.Decide(
                response.txn, anchor, commit_ts, flatten([(key, key) for key in response.keys])
            )
            response = await sender.send(anchor, decide, deadline_us)
        if isinstance(response, api.Outcome):
            return response
        if not isinstance(response, api.Moved):
            raise UnavailableError(f"unexpected response to an outcome query: {type(response).__name__}")


async def fence(sender: Sender, attempt: AttemptId, keys: list[bytes], deadline_us: int) -> Timestamp | None:
    """Find out whether a parallel commit has succeeded, by checking that all its written `keys` (sorted) are prepared.

    If they are, return its commit timestamp. Otherwise prevent one missing key from ever being prepared, so that the
    transaction cannot commit, and return None (M8).
    """
    commit_ts = Timestamp(0)
    while keys:
        count = bisect_left(keys, (await sender.route(keys[0], deadline_us)).end)
        response = await sender.send(keys[0], api.Fence(attempt, keys[:count]), deadline_us)
        if isinstance(response, api.Fenced):
            return None
        if isinstance(response, api.Prepared):
            commit_ts = max(commit_ts, response.bound)
            keys = keys[count:]
        elif not isinstance(response, api.Moved):
            raise UnavailableError(f"unexpected response to a Fence request: {type(response).__name__}")
    return commit_ts


async def finish_decided(
    sender: Sender,
    attempt: AttemptId,
    anchor: bytes,
    commit_ts: Timestamp,
    spans: list[SpanPair],
    deadline_us: int,
) -> None:
    """Apply a committed transaction's writes in every participant range, and then drop the participant list from its
    decision record.
    """
    await resolve(sender, attempt, commit_ts, spans, (b"", b""), deadline_us)
    await forget(sender, attempt, anchor, deadline_us)


async def forget(sender: Sender, attempt: AttemptId, anchor: bytes, deadline_us: int) -> None:
    """Remove the participants from a decision record, after all of them have resolved (rule M5)."""
    await send_to_key(sender, anchor, api.Forget(attempt, anchor), deadline_us)


async def recover(
    sender: Sender, attempt: AttemptId, anchor: bytes, own: SpanPair, deadline_us: int
) -> api.Outcome:
    """Look up or decide the outcome of a prepared transaction whose gateway is gone, and apply that outcome.

    The caller is the participant that prepared the key span `own`. `anchor` is the key whose range stores the outcome.

    For a participant that is still prepared, the outcome "too old to know" means aborted (M6). A COMMITTED record lists
    its participants until each has acknowledged its resolve (M5), and is not garbage-collected before then. So a
    transaction that has no record and is still prepared somewhere never committed. It cannot commit later either: that
    needs the prepare record in the anchor's range, and while that record exists, a definite outcome is recorded however
    old the transaction is.
    """
    outcome = await ask_outcome(sender, attempt, anchor, deadline_us)
    if outcome.status == api.OutcomeStatus.COMMITTED:
        spans = unflatten(outcome.participants) or [own]
        await finish_decided(sender, attempt, anchor, outcome.at, spans, deadline_us)
    else:
        await drop_prepared(sender, attempt, [own], deadline_us)
    return outcome
