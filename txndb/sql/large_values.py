"""Makes work on large values count against the node's memory budget, and lets other tasks run meanwhile.

A value cannot spill, so a function that is about to build a large one first checks that there is room, and the value
then counts for as long as it is in use. Functions get no context argument for this: the budget and the session are
those of the running task.

A loop over the parts of a value calls `pause`, usually through `paced` or `Progress`. That is a yield point (see
`bridge`), so it also raises a cancel or a timeout.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Sized
from contextvars import ContextVar
from enum import Enum, auto
from functools import lru_cache, partial, wraps
from heapq import merge
from itertools import chain, islice
from math import inf
from sys import getsizeof
from typing import Any, AnyStr, Final, TypeVar, cast

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import SMALL_BYTES, MemoryKind, Reservation
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import CannotWaitError, interruptible, is_bridged, yield_point

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

FEW_PARTS: Final = 64
"""A value with at most this many parts is processed without any accounting."""
CHUNK_PARTS: Final = 1024
MANY_PARTS: Final = 4096
SORTED_PARTS: Final = 16_384
PART_BYTES: Final = 64
"""The typical memory of one part of a value as a Python object, without its text."""
COPIED_BYTES_PER_STEP: Final = 2048
LONG_INPUT_LENGTH: Final = 64 * 1024
"""A parameter or literal of this length is parsed on a greenlet."""
PIECE_LENGTH: Final = 64 * 1024
ESCAPES_MAX: Final = 4 * 1024 * 1024
ESCAPED_PARTS: Final = f"{{1,{2 * ESCAPES_MAX + 1}}}+"
"""A quantifier for the escapes and the plain runs of one quoted element, which are matched in one step."""
CACHED_LENGTH_MAX: Final = 16 * 1024
CACHED_TOTAL_MAX: Final = 16 * CACHED_LENGTH_MAX
UNPAUSED_PIECE_STEPS: Final = 2 * STATEMENT_TURN_STEPS
"""What a slow search of one string counts as, if it cannot pause."""
UNPAUSED_STEPS_MAX: Final = 10 * UNPAUSED_PIECE_STEPS
"""A leaseholder gives up a filter that needs more work than this between two looks at the clock."""


class Pausing(Enum):
    """What `pause` does."""

    YIELDS = auto()
    SKIPPED = auto()
    """The caller must not be suspended, as when a leaseholder evaluates a filter."""
    REFUSED = auto()
    """Long work raises `CannotWaitError`, so that a batched statement starts again alone."""


class Allowance:
    """How much more work the running call may do while its pauses are skipped. Such calls never overlap."""

    __slots__ = ("steps",)

    def __init__(self) -> None:
        self.steps = inf

    def spend(self, steps: int) -> None:
        self.steps -= steps
        if self.steps < 0:
            raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "the filter takes too long for a leaseholder")


UNPAUSED: Final = Allowance()
PAUSING: Final = ContextVar("pausing", default=Pausing.YIELDS)
CHARGED: Final[ContextVar[Reservation | None]] = ContextVar("charged", default=None)
"""A reservation whose budget and owner are charged for the values that the running task builds."""


def pause(steps: int = 1) -> None:
    """Count steps of work, each of a few microseconds, and let other tasks run when they are due."""
    pausing = PAUSING.get()
    if pausing is Pausing.YIELDS:
        yield_point(steps)
    elif pausing is Pausing.SKIPPED:
        UNPAUSED.spend(steps)
    elif steps >= STATEMENT_TURN_STEPS // 4:
        raise CannotWaitError("a large value cannot be processed in a batch")


def must_be_interruptible() -> None:
    """Raise `CannotWaitError` unless yield points work. The caller then parses its long input on a greenlet."""
    if not is_bridged():
        raise CannotWaitError("a large value cannot be parsed here")


def check_room(size: int) -> None:
    """Raise 53200 if the node has no room for a value of `size` bytes."""
    if size >= SMALL_BYTES and (charged := CHARGED.get()) is not None:
        charged.budget.admit(charged.owner, size)


def check_length(value: Sized, length_max: int, what: str) -> None:
    """Raise 54000 for a value that is too long to be processed in one step."""
    if len(value) > length_max:
        detail = f"Its length is {len(value)}, and the limit is {length_max}."
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, f"{what} is too long", detail=detail)


def check_escapes(text: str) -> None:
    """Raise 54000 if a text has too many escapes for one step, and so may also fail to match `ESCAPED_PARTS`."""
    if text.count("\\") > ESCAPES_MAX:
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, f"an element can have at most {ESCAPES_MAX} escapes")


def character_bytes(text: str | bytes) -> int:
    """Return the memory of each character of a string, which its widest character determines."""
    if not isinstance(text, str) or text.isascii():
        return 1
    if len(text) > CHUNK_PARTS:
        return min(4, getsizeof(text) // len(text))
    widest = max(text)
    return 1 + (widest > "\xff") + 2 * (widest > "\uffff")


def tracked(value: T, size: int) -> T:
    """Count `size` bytes for as long as the value is in use, and return it. Raises 53200."""
    if size >= SMALL_BYTES and (charged := CHARGED.get()) is not None:
        charged.budget.track(value, size, charged.owner)
    return value


def counted(value: Any) -> Any:
    """Count the result of a function, if it is a large string or array, and return it."""
    if isinstance(value, list):
        if len(value) <= FEW_PARTS and not (value and type(value[0]) is list):
            return value
    elif (type(value) is not str and type(value) is not bytes) or len(value) < CACHED_LENGTH_MAX:
        return value
    size = estimated_bytes(value)
    tracked(value, size)
    pause(size // COPIED_BYTES_PER_STEP)
    return value


def estimated_bytes(value: Any) -> int:
    """Estimate the memory of a string or array. The median of three elements stands for all, unless they are shared."""
    size = getsizeof(value)
    if not isinstance(value, list) or not value:
        return size
    if type(value[0]) is list:
        return size + len(value) * estimated_bytes(value[0])
    sample = (value[0], value[len(value) // 2], value[-1])
    return size if sample[0] is sample[1] else size + len(value) * sorted(map(getsizeof, sample))[1]


def _chunks(parts: Iterable[T], count: int = CHUNK_PARTS) -> Iterator[list[T]]:
    remaining = iter(parts)
    while chunk := list(islice(remaining, count)):
        pause(len(chunk) // 2)
        yield chunk


def paced(parts: Collection[T], part_bytes: int = 0) -> Iterable[T]:
    """Iterate over the parts of a value with pauses. `part_bytes` is the memory that the caller needs for each."""
    if len(parts) <= FEW_PARTS:
        return parts
    return _paced(parts, tracked(object(), len(parts) * part_bytes))


def _paced(parts: Iterable[T], tracked_until_the_end: object) -> Iterator[T]:
    yield from chain.from_iterable(_chunks(parts))


def paced_sort(parts: Collection[T], key: Any = None) -> list[T]:
    """Like `sorted`, with pauses."""
    if len(parts) <= SORTED_PARTS:
        return sorted(parts, key=key)
    runs = [sorted(chunk, key=key) for chunk in _chunks(parts, SORTED_PARTS)]
    return list(chain.from_iterable(_chunks(merge(*runs, key=key))))


def has_many_parts(values: Sequence[Any]) -> bool:
    """Return whether there are many values, counting each element of an array."""
    total = 0
    for value in islice(values, MANY_PARTS):
        count = 1
        inner = value
        while isinstance(inner, list) and inner:
            count *= len(inner)
            inner = inner[0]
        total += count
    return total >= MANY_PARTS


async def paced_call(function: Callable[[Any], T], values: Sequence[Any]) -> T:
    """Return `function(values)`. If they have many parts, it runs on a greenlet, so that its pauses take effect."""
    return await interruptible(partial(function, values)) if has_many_parts(values) else function(values)


def joined(separator: AnyStr, parts: Iterable[AnyStr]) -> AnyStr:
    """Like `join`, with pauses, within the budget, and without holding an object for each part."""
    pieces = []
    pending = []
    size = 0
    progress = None
    for part in parts:
        pending.append(part)
        size += len(part) + len(separator)
        if size >= SMALL_BYTES or len(pending) >= CHUNK_PARTS:
            pause(len(pending) // 2)
            progress = progress or Progress()
            progress.add(2 * size)  # The last join copies everything.
            pieces.append(separator.join(pending))
            pending = []
            size = 0
    if progress is None:
        return separator.join(pending)
    if pending:
        pieces.append(separator.join(pending))
    # One wide character widens the whole result, and the copies in which callers put brackets around it.
    length = sum(map(len, pieces))
    progress.add(3 * (max(map(character_bytes, pieces)) - 1) * length)
    whole = separator.join(pieces)
    pause(length // COPIED_BYTES_PER_STEP)
    return whole


def converted(convert: Callable[[str], str], text: str) -> str:
    """Apply a function that converts each character by itself, in pieces, with pauses and within the budget."""
    if len(text) <= PIECE_LENGTH:
        return convert(text)

    def convert_piece(start: int) -> str:
        pause(CHUNK_PARTS // 2)
        return convert(text[start : start + PIECE_LENGTH])

    return joined("", map(convert_piece, range(0, len(text), PIECE_LENGTH)))


def substituted(pattern: re.Pattern[str], replace: Callable[[re.Match[str]], str], text: str) -> str:
    """Like `pattern.sub`, with pauses and within the budget."""
    if len(text) <= CACHED_LENGTH_MAX:
        return pattern.sub(replace, text)

    def parts() -> Iterator[str]:
        end = 0
        for match in pattern.finditer(text):
            yield text[end : match.start()]
            yield replace(match)
            end = match.end()
        yield text[end:]

    return joined("", parts())


class Progress:
    """Counts the memory of a value while it is built part by part, and pauses in proportion to it.

    The memory is released when the last reference to this object is dropped.
    """

    __slots__ = ("_pinned", "_unreported_bytes", "bytes")

    def __init__(self) -> None:
        self.bytes = 0
        self._unreported_bytes = 0
        self._pinned: _Pinned | None = None

    def add(self, size: int) -> None:
        """Count a part of `size` bytes. Raises 53200."""
        self._unreported_bytes += size
        if self._unreported_bytes < CHUNK_PARTS * PART_BYTES:
            return
        self.bytes += self._unreported_bytes
        self._unreported_bytes = 0
        if self._pinned is None and (charged := CHARGED.get()) is not None:
            self._pinned = _Pinned(charged.budget.open(MemoryKind.VALUE, charged.owner))
        if self._pinned is not None:
            self._pinned.reservation.pin(self.bytes)
        pause(CHUNK_PARTS // 2)

    def finish(self, value: T) -> T:
        """Count the memory for as long as the finished value is in use, and return the value."""
        self._pinned = None
        return tracked(value, self.bytes)


class _Pinned:
    def __init__(self, reservation: Reservation) -> None:
        self.reservation = reservation

    def __del__(self) -> None:
        self.reservation.close()


def text_cache(entries: int, weight_of: Callable[[Any], int] | None = None) -> Callable[[F], F]:
    """Like `lru_cache`, for a function whose first argument is a user's text. It keeps at most one long text.

    A result may take a hundred times the memory of its text, so the cache is also emptied whenever it has taken in
    `CACHED_TOTAL_MAX` characters. `weight_of` returns further characters to count for a result.
    """

    def decorate(function: F) -> F:
        total = 0

        @lru_cache(maxsize=entries)
        @wraps(function)
        def cached(text: str, *others: Any) -> Any:
            nonlocal total
            if len(text) > CACHED_LENGTH_MAX or total > CACHED_TOTAL_MAX:
                cached.cache_clear()
                total = 0
            result = function(text, *others)
            total += min(len(text), CACHED_LENGTH_MAX) + (0 if weight_of is None else weight_of(result))
            return result

        return cast(F, cached)

    return decorate
