"""The lock requests that wait at one range, indexed by key, so that a grant does not scan the queues of hot rows."""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Generic, Protocol, TypeVar

from txndb.ranges.lockitems import Item

Age = tuple[int, bytes]
_order_of = attrgetter("order")


class Aged(Protocol):
    age: Age


class Request(Protocol):
    items: list[Item]
    order: Age


R = TypeVar("R", bound=Request)


def _only_key(request: Request) -> bytes | None:
    (key, end, _), *others = request.items
    return key if end is None and not others else None


class WaitersByKey(Generic[R]):
    """The waiting lock requests, indexed by key. Requests for spans or several keys are stored under the key None."""

    def __init__(self) -> None:
        self._by_key: dict[bytes | None, list[R]] = {}
        """Each list is in order of age, and not empty."""

    def add(self, request: R) -> None:
        insort(self._by_key.setdefault(_only_key(request), []), request, key=_order_of)

    def remove(self, request: R) -> None:
        key = _only_key(request)
        self._by_key[key].remove(request)
        if not self._by_key[key]:
            del self._by_key[key]

    def __iter__(self) -> Iterator[R]:
        return (request for requests in self._by_key.values() for request in requests)

    def may_want(self, keys: Sequence[bytes]) -> bool:
        """Whether a request waits for one of these keys, or for any span."""
        if not self._by_key.keys().isdisjoint(keys):
            return True
        wanted = set(keys) if None in self._by_key else ()
        others = self._by_key.get(None, ())
        return any(
            end is not None or start in wanted for request in others for start, end, _ in request.items
        )

    def not_behind_older(self, exclusive: Mapping[bytes, Aged]) -> list[R]:
        """Return the waiting requests that might make progress, oldest transaction first.

        A request for a single key that an older transaction holds exclusively is left out, because it can neither be
        granted nor wound the holder.
        """
        candidates: list[R] = []
        for key, requests in self._by_key.items():
            holder = None if key is None else exclusive.get(key)
            if holder is None:
                candidates += requests
                continue
            for request in requests:
                if request.order > holder.age:
                    break
                candidates.append(request)
        candidates.sort(key=_order_of)
        return candidates
