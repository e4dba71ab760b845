"""Resolves the participants of a decided attempt, and finds the outcome of an undecided one.

Used by the coordinator after its own decisions, and by a node for attempts whose gateway is gone (rules M5–M8, R3, R5).
A decided transaction is followed by key, never by range id: each answer names the interval it was applied to, and the
walk goes on until the intervals cover every span.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Awaitable, Callable
from itertools import chain

from txndb.errors import UnavailableError
from txndb.ids import AttemptId, RangeId, Timestamp
from txndb.ranges import api
from txndb.txn.gather import gather
from txndb.txn.routing import Sender

SpanPair = tuple[bytes, bytes]
"""(first key, last key) written at one participant, both included."""


def flatten(spans: list[SpanPair]) -> list[bytes]:
    """Encode the participants as a decision record holds them."""
    return list(chain.from_iterable(spans))


def unflatten(participants: list[bytes]) -> list[SpanPair]:
    """The inverse of `flatten`."""
    return list(zip(participants[::2], participants[1::2], strict=True))


async def walk(
    spans: list[SpanPair], covered: list[SpanPair], ask: Callable[[bytes], Awaitable[SpanPair | None]]
) -> None:
    """Call `ask` by key until the intervals it returns cover every span, whatever was split meanwhile (R3, R5).

    `covered` holds the intervals [start, end) that need no call, and is extended. `ask` returns None if the key moved.
    """
    for first, last in spans:
        key = first
        while key <= last:
            end = next((end for start, end in covered if start <= key < end), None)
            if end is not None:
                key = end
                continue
            answered = await ask(key)
            if answered is not None:
                covered.append(answered)


async def resolve(
    sender: Sender, attempt: AttemptId, at: Timestamp, spans: list[SpanPair], done: SpanPair, deadline_us: int
) -> None:
    """Make every participant apply (`at` > 0) or drop (0) its prepared writes. `done`: [start, end) already resolved.

    An unreachable participant delays only its own keys. Raises `UnavailableError` at the deadline; repeating
    it is harmless.
    """

    async def ask(key: bytes) -> SpanPair | None:
        response = await sender.send(key, api.Resolve(attempt, at, [key]), deadline_us)
        if isinstance(response, api.Moved):
            return None
        if not isinstance(response, api.Resolved):
            raise UnavailableError(f"a participant answered {type(response).__name__} to a resolve")
        return response.start, response.end

    covered = [done]
    ranges: dict[RangeId, list[SpanPair]] = {}
    for span in spans:
        ranges.setdefault((await sender.route(span[0], deadline_us)).range_id, []).append(span)
    await gather([walk(part, covered, ask) for part in ranges.values()])


async def ask_outcome(
    sender: Sender, attempt: AttemptId, anchor: bytes, deadline_us: int, *, force: bool = False
) -> api.Outcome:
    """The attempt's definite outcome: the recorded one, or one that is recorded now (M7). That is ABORTED, except for a
    parallel commit whose keys are all prepared. With `force` it is ABORTED even then (M8).

    Raises `UnavailableError` when no quorum answers before the deadline.
    """
    while True:
        response = await sender.send(anchor, api.Recover(attempt, anchor, force), deadline_us)
        if isinstance(response, api.Undecided):
            at = await fence(sender, attempt, response.keys, deadline_us)
            if at is None:
                force = True
                continue
            decide = api.Decide(response.txn, anchor, at, flatten([(key, key) for key in response.keys]))
            response = await sender.send(anchor, decide, deadline_us)
        if isinstance(response, api.Outcome):
            return response
        if not isinstance(response, api.Moved):
            raise UnavailableError(f"the anchor answered {type(response).__name__} to an outcome query")


async def fence(sender: Sender, attempt: AttemptId, keys: list[bytes], deadline_us: int) -> Timestamp | None:
    """Return the commit timestamp of a parallel commit whose ascending `keys` are all prepared. Returns None once a
    fence holds, so that they never will be (M8)."""
    at = Timestamp(0)
    while keys:
        count = bisect_left(keys, (await sender.route(keys[0], deadline_us)).end)
        response = await sender.send(keys[0], api.Fence(attempt, keys[:count]), deadline_us)
        if isinstance(response, api.Fenced):
            return None
        if isinstance(response, api.Prepared):
            at = max(at, response.bound)
            keys = keys[count:]
        elif not isinstance(response, api.Moved):
            raise UnavailableError(f"a participant answered {type(response).__name__} to a fence")
    return at


async def finish_decided(
    sender: Sender,
    attempt: AttemptId,
    anchor: bytes,
    at: Timestamp,
    spans: list[SpanPair],
    done: SpanPair,
    deadline_us: int,
) -> None:
    """Resolve every participant of a committed attempt, then let the record lose its participants (M5)."""
    await resolve(sender, attempt, at, spans, done, deadline_us)
    while True:
        response = await sender.send(anchor, api.Forget(attempt, anchor), deadline_us)
        if not isinstance(response, api.Moved):
            return


async def recover(
    sender: Sender, attempt: AttemptId, anchor: bytes, own: SpanPair, deadline_us: int
) -> api.Outcome:
    """Finish an abandoned prepared attempt, on behalf of the participant that holds `own`.

    M6: "too old" is no verdict for a client, but it is for a participant that is still prepared. A COMMITTED record
    lists its participants until each has acknowledged its resolve (M5), and is not collected before. So an attempt that
    has no record and is still prepared somewhere never committed. Nor will it: the anchor's own prepare record is gone
    for good (while it exists, an outcome is recorded, however old the attempt).
    """
    outcome = await ask_outcome(sender, attempt, anchor, deadline_us)
    if outcome.status == api.OutcomeStatus.COMMITTED:
        spans = unflatten(outcome.participants) or [own]
        await finish_decided(sender, attempt, anchor, outcome.at, spans, (b"", b""), deadline_us)
    else:
        await resolve(sender, attempt, Timestamp(0), [own], (b"", b""), deadline_us)
    return outcome
