"""Runs an application's functions as concurrent clients: blocking ones in threads, and async ones as tasks."""

from __future__ import annotations

import asyncio
import inspect
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from functools import partial
from os.path import dirname, join
from random import Random
from types import FrameType
from typing import Any, Final, NamedTuple, TypeVar

from txndb.client.waiting import finish
from txndb.testing.connection_faults import ConnectionFaults
from txndb.testing.django import django_connections_of

T = TypeVar("T")
StartThread = Callable[[Callable[[], None]], None]

_DELAYS_S: Final = (0, 0.003, 0.01, 0.04, 0.2)
_DELAY_WEIGHTS: Final = (10, 6, 6, 6, 1)
"""A simulated commit takes about 10 ms, so the longer delays let whole transactions pass between two statements."""
_LIBRARIES: Final = (
    "<",
    join(dirname(dirname(__file__)), ""),
    *(join(sysconfig.get_path(name), "") for name in ("stdlib", "purelib", "platlib")),
)


class SourceLine(NamedTuple):
    path: str
    number: int


def is_application(path: str) -> bool:
    """Return whether a source file is the application's, and not part of txndb or of another library."""
    return not path.startswith(_LIBRARIES)


def is_async(function: object) -> bool:
    while isinstance(function, partial):
        function = function.func
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


class Client:
    """One concurrent activity of the application. `rng` decides how long it hesitates before its statements."""

    def __init__(self, name: str, rng: Random | None = None) -> None:
        self.name = name
        self.rng = rng
        self.faults = ConnectionFaults()
        self._thread_id = 0
        self._coroutine: Any = None

    def draw_delay_s(self) -> float:
        if self.rng is None:
            return 0
        return self.rng.random() * self.rng.choices(_DELAYS_S, _DELAY_WEIGHTS)[0]

    async def run_as_task(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Await the coroutine as this client. The calling task must do nothing else."""
        CURRENT_CLIENT.set(self)
        self._coroutine = coroutine
        return await coroutine

    async def run_as_thread(self, start: StartThread, function: Callable[[], T]) -> T:
        """Call the function as this client, in a thread of its own."""

        def work() -> T:
            CURRENT_CLIENT.set(self)
            self._thread_id = threading.get_ident()
            with django_connections_of(self.name):
                return function()

        return await in_thread(start, work)

    def source_line(self) -> SourceLine | None:
        """Return the innermost line of the application that this client is running."""
        for frame in self._frames():
            if is_application(frame.f_code.co_filename):
                return SourceLine(frame.f_code.co_filename, frame.f_lineno)
        return None

    def _frames(self) -> Iterator[FrameType]:
        """Yield the client's frames, beginning with the innermost."""
        innermost = (
            sys._getframe() if CURRENT_CLIENT.get() is self else sys._current_frames().get(self._thread_id)
        )
        if innermost is not None and (self._coroutine is None or CURRENT_CLIENT.get() is self):
            yield from (frame for frame, _ in traceback.walk_stack(innermost))
        suspended = []
        coroutine = self._coroutine
        while frame := getattr(coroutine, "cr_frame", None):
            suspended.append(frame)
            coroutine = coroutine.cr_await
        yield from reversed(suspended)


CURRENT_CLIENT: Final[ContextVar[Client | None]] = ContextVar("CURRENT_CLIENT", default=None)


def fulfill(future: Future[T], function: Callable[[], T]) -> None:
    """Call the function, and give its result or its exception to the future."""

    async def call() -> T:  # A coroutine converts StopIteration, which asyncio's futures refuse.
        return function()

    if future.set_running_or_notify_cancel():
        try:
            future.set_result(finish(call()))
        except BaseException as error:  # noqa: BLE001 (The future's reader raises it.)
            future.set_exception(error)


def in_thread(start: StartThread, function: Callable[[], T]) -> asyncio.Future[T]:
    """Call the function in a new thread, with the caller's context variables."""
    future: Future[T] = Future()
    start(partial(copy_context().run, fulfill, future, function))
    return asyncio.wrap_future(future)


async def run_together(work: Mapping[Client, Coroutine[Any, Any, Any]], timeout_s: float) -> list[Any]:
    """Return the clients' results, or raise the first exception. The other clients are then canceled."""
    tasks = {client: asyncio.create_task(coroutine) for client, coroutine in work.items()}
    try:
        if tasks:
            await asyncio.wait(tasks.values(), timeout=timeout_s, return_when=asyncio.FIRST_EXCEPTION)
        errors = [error for task in tasks.values() if task.done() and (error := task.exception())]
        if errors:
            raise errors[0]
        if unfinished := [_describe_position(client) for client, task in tasks.items() if not task.done()]:
            raise TimeoutError(f"the timeout of {timeout_s:g} s has passed, but {', and '.join(unfinished)}")
        return [task.result() for task in tasks.values()]
    finally:
        for task in tasks.values():
            task.cancel()


def _describe_position(client: Client) -> str:
    line = client.source_line()
    return f"{client.name} is still " + (f"at {line.path}:{line.number}" if line else "running")
