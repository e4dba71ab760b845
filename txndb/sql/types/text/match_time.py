"""Runs searches of the `regex` module so that they do not hold up the node's other work.

A search cannot be paused, only ended by a timeout. So it is first given a moment, which nearly all searches fit in. One
that does not fit starts again with more time, after other tasks have had their turn, and finally in a worker thread.

A leaseholder can wait neither for its turn nor for a worker. It gives up early, and the gateway then evaluates the
filter itself (`txndb.txn.reads.refilter`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import is_bridged, wait
from txndb.sql.large_values import PAUSING, UNPAUSED_PIECE_STEPS, Pausing, check_room, pause
from txndb.text import regex

T = TypeVar("T")
Worker = Callable[[Callable[[], Any]], Awaitable[Any]]

MOMENT_S: Final = 0.005
MOMENT_STEPS: Final = 100
"""What a search counts as, if it may have taken up to a moment."""
LEASEHOLDER_S: Final = 0.015
"""The time for a search at a leaseholder."""
LEASEHOLDER_MOMENT_S: Final = 0.0005
"""A leaseholder may make hundreds of searches that end within this time, but only a few longer ones."""
TURN_S: Final = 0.2
"""The longest that a search runs on the event loop."""
MATCH_S_MAX: Final = 0.5
"""The limit on the processor time of one search."""
WORKER_FACTOR: Final = 2
"""A timeout counts the processor time of all threads, so a worker's also has to cover that of the event loop."""
STACK_BYTES_PER_S: Final = 1_000_000_000
"""How fast the memory can grow in which a search keeps its places for backtracking."""
MATCHES_AT_ONCE_MAX: Final = 512

WORKER: Final[ContextVar[Worker | None]] = ContextVar("worker", default=None)
"""Runs a call in the node's worker thread for long searches."""


def too_slow() -> SqlError:
    """Return the error for a match that timed out."""
    hint = "Write it without nested repetitions, or match shorter texts."
    return sql_error(SqlState.STATEMENT_TOO_COMPLEX, "regular expression takes too long to match", hint=hint)


def timed(search: Callable[..., T], extra_s: float = 0.0, stack_bytes: int = 0) -> T:
    """Call `search`, which takes the keywords `timeout` and `concurrent`. Raise 54001 if it takes too long.

    `stack_bytes` is the most memory that backtracking may need. Each attempt needs room for what its time allows.
    """
    try:
        can_pause = PAUSING.get() is not Pausing.SKIPPED
        pause(MOMENT_STEPS)
        try:
            return search(timeout=MOMENT_S if can_pause else LEASEHOLDER_MOMENT_S)
        except TimeoutError:
            if can_pause:
                return _search_longer(search, MATCH_S_MAX + extra_s, stack_bytes)
            pause(UNPAUSED_PIECE_STEPS)
            return search(timeout=LEASEHOLDER_S)
    except TimeoutError:
        raise too_slow() from None


def _search_longer(search: Callable[..., T], limit_s: float, stack_bytes: int) -> T:
    def admit(time_s: float) -> None:
        pause(STATEMENT_TURN_STEPS)
        check_room(min(stack_bytes, int(time_s * STACK_BYTES_PER_S)))

    worker = WORKER.get()
    if worker is None or not is_bridged():
        admit(limit_s)
        return search(timeout=limit_s)
    if stack_bytes > TURN_S / 4 * STACK_BYTES_PER_S:  # A shorter attempt needs less room.
        admit(TURN_S / 4)
        with suppress(TimeoutError):
            return search(timeout=TURN_S / 4)
    admit(TURN_S)
    try:
        found = search(timeout=TURN_S)
    except TimeoutError:
        admit(WORKER_FACTOR * limit_s)
        return wait(_in_worker(worker, partial(search, timeout=WORKER_FACTOR * limit_s, concurrent=True)))
    pause(STATEMENT_TURN_STEPS)
    return found


async def _in_worker(worker: Worker, search: Callable[[], T]) -> T:
    wanted = [search]
    try:
        found: T = await worker(lambda: next((one() for one in wanted), None))
        return found
    finally:
        wanted.clear()  # The worker skips the search of a statement that was canceled.


def all_matches(
    pattern: regex.Pattern[str], text: str, start: int = 0, extra_s: float = 0.0, stack_bytes: int = 0
) -> Iterator[regex.Match[str]]:
    """Like `finditer`, but find the matches in `timed` groups, so that the caller may pause between them."""
    count = 1
    skipped = 0
    while True:
        found = timed(partial(_some_matches, pattern, text, start, skipped, count), extra_s, stack_bytes)
        yield from found
        if len(found) < count:
            return
        pause(count)
        start = found[-1].end()
        skipped = int(found[-1].start() == start)  # The next group begins with this empty match again.
        count = min(4 * count, MATCHES_AT_ONCE_MAX)


def _some_matches(
    pattern: regex.Pattern[str], text: str, start: int, skipped: int, count: int, **options: Any
) -> list[regex.Match[str]]:
    return list(islice(pattern.finditer(text, start, **options), skipped, skipped + count))
