"""Splits requests at range boundaries, and splits and resends them when a boundary has moved.

The gateway's range cache may be stale. A leaseholder that does not contain all keys of a request does nothing, and
answers `Moved` with the current descriptors (rule R3). `Sender` corrects the cache, `expect` raises `RangeMoved`, and
`split_and_send` catches that and starts again for the affected keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from operator import itemgetter
from typing import TypeVar

from txndb.exceptions import UnavailableError
from txndb.primitives.ids import RangeId, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.resources.limits import CHECKED_LOCKS_MAX
from txndb.txn.api import Span
from txndb.txn.footprint import LockedSpan
from txndb.txn.gather import gather
from txndb.txn.routing import Sender, Transmissions

Item = TypeVar("Item")
Result = TypeVar("Result")
ResponseT = TypeVar("ResponseT", bound=api.Response)

Parts = Sequence[tuple[RangeDescriptor, Sequence[Item]]]
"""Keys, writes or spans, grouped by the range to which they are sent."""
_range_of = itemgetter(0)


class RangeMoved(Exception):
    """A range no longer contains the keys of a request."""


def expect(response: api.Response, expected: type[ResponseT]) -> ResponseT:
    """Return a response of the expected type. Otherwise raise `RangeMoved` or `UnavailableError`."""
    if isinstance(response, expected):
        return response
    raise unexpected_response(response, expected)


def unexpected_response(response: api.Response, expected: type[ResponseT]) -> Exception:
    """Return the exception for a response that is not of the expected type."""
    if isinstance(response, api.Moved):
        return RangeMoved()
    return UnavailableError(
        f"expected the response {expected.__name__} from a leaseholder, but got {type(response).__name__}"
    )


def unless_moved(response: api.Response) -> api.Response:
    """Return any response but `Moved`, for which this raises `RangeMoved`."""
    if isinstance(response, api.Moved):
        raise RangeMoved
    return response


def always(descriptor: RangeDescriptor) -> bool:
    """Return True. Pass this as `concurrent_if` to make `split_and_send` send to all ranges concurrently."""
    return True


async def split_and_send(
    sender: Sender,
    items: Sequence[Item],
    split: Callable[[Sender, Sequence[Item], int], Awaitable[Parts[Item]]],
    send: Callable[[RangeDescriptor, Sequence[Item]], Awaitable[Result]],
    *,
    deadline_us: int | None = None,
    concurrent_if: Callable[[RangeDescriptor], bool] | None = None,
) -> list[Result]:
    """Group `items` by range with `split`, call `send` for each group, and return the results.

    If `send` raises `RangeMoved`, that group's items are grouped and sent again in a further round. The groups of a
    round are sent one at a time, unless `concurrent_if` holds for one of their ranges. `deadline_us` limits the range
    look-ups; by default each round has a new deadline.
    """
    results: list[Result] = []
    while items:
        parts = await split(sender, items, deadline_us or sender.deadline_us())
        moved_items: list[Item] = []
        if len(parts) > 1 and concurrent_if and any(map(concurrent_if, map(_range_of, parts))):
            for remainder in await gather(
                [_send_part(send, descriptor, part, results) for descriptor, part in parts]
            ):
                moved_items += remainder
        else:
            for descriptor, part in parts:
                try:
                    results.append(await send(descriptor, part))
                except RangeMoved:
                    moved_items += part
        items = moved_items
    return results


async def _send_part(
    send: Callable[[RangeDescriptor, Sequence[Item]], Awaitable[Result]],
    descriptor: RangeDescriptor,
    part: Sequence[Item],
    results: list[Result],
) -> Sequence[Item]:
    """Send one range's items and add the result to `results`. Return the items to resend if the range has moved."""
    try:
        results.append(await send(descriptor, part))
    except RangeMoved:
        return part
    return ()


async def send_to_key(
    sender: Sender,
    key: bytes,
    request: api.Request,
    deadline_us: int | None = None,
    *,
    transmissions: Transmissions | None = None,
) -> api.Response:
    """Send a request about one key to the range that contains it, and return a response other than `Moved`."""

    async def send(descriptor: RangeDescriptor, keys: Sequence[bytes]) -> api.Response:
        return unless_moved(
            await sender.send(key, request, deadline_us or sender.deadline_us(), transmissions)
        )

    (response,) = await split_and_send(sender, [key], split_keys, send, deadline_us=deadline_us)
    return response


async def send_to_first_range(
    sender: Sender,
    span: Span,
    send: Callable[[RangeDescriptor, bytes, bytes], Awaitable[Result]],
    *,
    reverse: bool = False,
) -> Result:
    """Call `send` for the first range that a scan of `span` visits (the last range, with `reverse`).

    `send` gets the range's descriptor, and the start and end of the part of `span` that lies in the range.
    """
    start, end = span

    def send_clipped(descriptor: RangeDescriptor, spans: Sequence[Span]) -> Awaitable[Result]:
        return send(descriptor, max(start, descriptor.start), min(end, descriptor.end))

    (result,) = await split_and_send(sender, [span], _last_range if reverse else _first_range, send_clipped)
    return result


async def _first_range(sender: Sender, spans: Sequence[Span], deadline_us: int) -> Parts[Span]:
    ((start, _),) = spans
    return [(await sender.route(start, deadline_us), spans)]


async def _last_range(sender: Sender, spans: Sequence[Span], deadline_us: int) -> Parts[Span]:
    ((start, end),) = spans
    descriptor = await sender.route(start, deadline_us)
    while descriptor.end < end:
        descriptor = await sender.route(descriptor.end, deadline_us)
    return [(descriptor, spans)]


async def split_keys(sender: Sender, keys: Sequence[bytes], deadline_us: int) -> Parts[bytes]:
    """Group keys by range, in the order in which the ranges first occur."""
    if 0 < len(keys) <= CHECKED_LOCKS_MAX and (sole_range := sender.sole_range(keys)) is not None:
        return [(sole_range, keys)]
    parts: dict[RangeId, tuple[RangeDescriptor, list[bytes]]] = {}
    for first in range(0, len(keys), CHECKED_LOCKS_MAX):
        if first:
            await asyncio.sleep(0)
        page = keys[first : first + CHECKED_LOCKS_MAX]
        descriptor = await sender.route(page[0], deadline_us)
        if descriptor.start <= min(page) and max(page) < descriptor.end:
            parts.setdefault(descriptor.range_id, (descriptor, []))[1].extend(page)
            continue
        for key in page:
            if not descriptor.start <= key < descriptor.end:
                descriptor = await sender.route(key, deadline_us)
            parts.setdefault(descriptor.range_id, (descriptor, []))[1].append(key)
    return list(parts.values())


async def split_writes(sender: Sender, writes: Sequence[api.Write], deadline_us: int) -> Parts[api.Write]:
    """Group writes by the range of their keys."""
    keys = [key for key, _ in writes]
    first_range = await sender.route(keys[0], deadline_us)
    if first_range.start <= min(keys) and max(keys) < first_range.end:
        return [(first_range, writes)]
    values = dict(writes)
    parts = await split_keys(sender, keys, deadline_us)
    return [(descriptor, [(key, values[key]) for key in part]) for descriptor, part in parts]


async def split_locks(sender: Sender, spans: Sequence[LockedSpan], deadline_us: int) -> Parts[LockedSpan]:
    """Cut a transaction's locked spans at range boundaries, and group them by range and lock token."""
    parts: dict[tuple[RangeId, Token], tuple[RangeDescriptor, list[LockedSpan]]] = {}
    descriptor: RangeDescriptor | None = None
    for count, (start, end, token) in enumerate(spans, 1):
        if count % CHECKED_LOCKS_MAX == 0:
            await asyncio.sleep(0)
        while True:
            if descriptor is None or not descriptor.start <= start < descriptor.end:
                descriptor = await sender.route(start, deadline_us)
            _, part = parts.setdefault((descriptor.range_id, token), (descriptor, []))
            if end is None or end <= descriptor.end:
                part.append((start, end, token))
                break
            part.append((start, descriptor.end, token))
            start = descriptor.end
    return list(parts.values())
