"""Lets synchronous code, such as a compiled expression, the parser or the planner, await coroutines.

Expressions are plain Python functions, but nextval(), an advisory lock or a user's function may have to wait. So a
statement with such calls runs on a greenlet (`bridged`), on which plain code can `wait` for a coroutine. Whatever the
coroutine yields is passed to the statement's task, and whatever resumes the task, including a cancellation, is passed
back. Nothing is evaluated twice, no thread or task is added, and other statements pay nothing.

    task ── _relay ──┬─ greenlet: wait(statement) → expression → function → wait(its statement) → …
                     └─ greenlet: … goes on here, on an empty stack (`on_new_stack`)

Parsing, planning and compiling never wait, but on a long statement they take longer than a leader's lease lasts. They
run `interruptible` and call `yield_point` as they go, much as PostgreSQL calls CHECK_FOR_INTERRUPTS: the event loop
gets a turn there, and a cancel or a timeout is raised there. Steps are counted and not timed, so that simulator runs
are reproducible.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from functools import partial
from types import coroutine
from typing import Any, TypeVar, cast

from greenlet import getcurrent, greenlet

from txndb.exceptions import FeatureNotSupportedError
from txndb.resources.limits import STATEMENT_TURN_STEPS

T = TypeVar("T")
G = TypeVar("G", bound=greenlet)


class CannotWaitError(FeatureNotSupportedError):
    """Raised when a SQL function has to wait, but its statement is not running on a greenlet that allows `wait`."""


class _BridgeGreenlet(greenlet):
    """A greenlet on which `wait` and `yield_point` work.

    It switches to its parent, `_relay`, with either a value for the asyncio task to yield, or a `partial` to run on a
    new greenlet.
    """

    steps = 0
    requirements = 0
    next_turn = STATEMENT_TURN_STEPS


def _share_context(new: G) -> G:
    """Give a new greenlet the task's context variables, which the statement's trace and the simulator need."""
    new.gr_context = getcurrent().gr_context
    return new


def is_bridged() -> bool:
    """Return whether the caller is running on a bridge greenlet, and so may call `wait`."""
    return type(getcurrent()) is _BridgeGreenlet


def _switch_to_parent(value: Any) -> Any:
    parent = getcurrent().parent
    assert parent is not None
    return parent.switch(value)


def wait(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine from synchronous code and return its result. The node's other tasks run meanwhile."""
    if not is_bridged():
        work.close()
        raise CannotWaitError("functions that may block cannot be used here")
    try:
        yielded = work.send(None)
        while True:
            try:
                _switch_to_parent(yielded)
            except BaseException as error:  # noqa: BLE001 - a cancel is forwarded too
                yielded = work.throw(error)
            else:
                yielded = work.send(None)
    except StopIteration as end:
        return cast(T, end.value)


def yield_point(steps: int = 1) -> None:
    """Count `steps` units of work, and let other tasks run after every `STATEMENT_TURN_STEPS` of them.

    This does nothing unless the caller runs under `interruptible` or `bridged`.
    """
    current = getcurrent()
    if type(current) is _BridgeGreenlet:
        current.steps += steps
        if current.steps >= current.next_turn:
            current.next_turn = current.steps + STATEMENT_TURN_STEPS
            _switch_to_parent(None)  # This is what asyncio.sleep(0) yields.


def with_yield_points(items: Iterable[T], steps: int) -> Iterator[T]:
    """Iterate over items, the work on each of which counts as `steps`."""
    for item in items:
        yield_point(steps)
        yield item


def popped(stack: list[T]) -> Iterator[T]:
    """Pop the items of a stack until it is empty, for a walk over a tree. Only a large tree has yield points."""
    while True:
        for _ in range(STATEMENT_TURN_STEPS):
            if not stack:
                return
            yield stack.pop()
        yield_point(STATEMENT_TURN_STEPS)


def steps_taken() -> int:
    """Return the work that `yield_point` has counted on the running greenlet."""
    current = getcurrent()
    return current.steps if type(current) is _BridgeGreenlet else 0


def require_yield_points() -> None:
    """Note, while a plan is being compiled, that its code calls `yield_point`, and so must run on a greenlet."""
    current = getcurrent()
    if type(current) is _BridgeGreenlet:
        current.requirements += 1


def requirement_count() -> int:
    """Return how often `require_yield_points` was called on the running greenlet."""
    current = getcurrent()
    return current.requirements if type(current) is _BridgeGreenlet else 0


def uninterruptible(work: partial[T]) -> T:
    """Run a function with its `yield_point` calls disabled, even if the caller is on a bridge greenlet."""
    return cast(T, _share_context(greenlet(work)).switch())


def on_new_stack(work: partial[T]) -> T:
    """Run a function on a new greenlet with an empty stack, so that the caller's depth does not count toward the
    recursion limit.
    """
    return cast(T, _switch_to_parent(work))


@coroutine
def _relay(work: partial[T]) -> Generator[Any, None, T]:
    greenlets = [_share_context(_BridgeGreenlet(work))]
    resume: Callable[[], Any] = greenlets[0].switch
    while True:
        try:
            greenlets[-1].parent = getcurrent()  # the event loop may run on a different greenlet each time
            value = resume()
            if greenlets[-1].dead:
                greenlets.pop()
                if not greenlets:
                    return cast(T, value)
                resume = partial(greenlets[-1].switch, value)
                continue
            if isinstance(value, partial):
                greenlets.append(_share_context(_BridgeGreenlet(value)))
            else:
                yield value
            resume = greenlets[-1].switch
        except BaseException as error:
            if greenlets[-1].dead:
                greenlets.pop()
            if not greenlets:
                raise
            resume = partial(greenlets[-1].throw, type(error), error, error.__traceback__)


async def interruptible(work: partial[T]) -> T:
    """Run a synchronous function so that, at each of its `yield_point` calls, other tasks can run and it can be
    canceled.
    """
    return work() if is_bridged() else await _relay(work)


async def bridged(work: Coroutine[Any, Any, T]) -> T:
    """Await a coroutine on a greenlet, so that the synchronous code that it calls may use `wait`."""
    return await (work if is_bridged() else _relay(partial(wait, work)))
