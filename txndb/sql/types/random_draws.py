"""A session's random numbers and bytes.

A shortcut that gives a statement up has often drawn values already, and they may be the reason: one has violated a
constraint. New values would hide that violation. So the shortcut puts its values back, and the next calls get them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NoReturn

from txndb.exceptions import InternalError

Recording = list[float | bytes]


def _no_source(*_: int) -> NoReturn:
    raise InternalError("this evaluation context has no source of randomness")


class RandomDraws:
    """Hands out the values of two sources in their order, and those that were put back before new ones."""

    __slots__ = ("_byte_source", "_number_source", "_recording", "_returned", "is_seeded")

    def __init__(
        self,
        number_source: Callable[[], float] = _no_source,
        byte_source: Callable[[int], bytes] = _no_source,
    ) -> None:
        self._number_source = number_source
        self._byte_source = byte_source
        self._returned: deque[float | bytes] = deque()
        self._recording: Recording | None = None
        self.is_seeded = False

    def seed(self, number_source: Callable[[], float]) -> None:
        """Take all further numbers from this source."""
        self._number_source = number_source
        self._returned.clear()
        if self._recording is not None:
            self._recording.clear()
        self.is_seeded = True

    def next_number(self) -> float:
        """Return a number that is at least 0, and below 1."""
        if self._returned and isinstance(number := self._returned[0], float):
            self._returned.popleft()
        else:
            number = self._number_source()
        if self._recording is not None:
            self._recording.append(number)
        return number

    def next_bytes(self, count: int) -> bytes:
        data = self._returned.popleft() if self._returned and isinstance(self._returned[0], bytes) else None
        if not isinstance(data, bytes) or len(data) != count:
            data = self._byte_source(count)
        if self._recording is not None:
            self._recording.append(data)
        return data

    def record(self) -> Recording:
        """Return a list that gets all values from now on, until `stop_recording` or the next `record`."""
        self._recording = []
        return self._recording

    def put_back(self, recording: Recording) -> None:
        """Offer the recorded values to the next calls again. No client may have seen them."""
        self._returned.extendleft(reversed(recording))
        recording.clear()

    def stop_recording(self) -> None:
        self._recording = None
