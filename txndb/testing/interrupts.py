"""Lets a timeout, Ctrl-C, a skip or a debugger end a test, without counting as a failure of the application."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

_SIGNALS: Final = [number for number in signal.Signals if number.name in ("SIGALRM", "SIGINT")]
_ENDINGS: Final = (
    ("builtins", "KeyboardInterrupt"),
    ("bdb", "BdbQuit"),
    ("unittest", "SkipTest"),
    ("_pytest.outcomes", "Exit"),
    ("_pytest.outcomes", "Skipped"),
    ("_pytest.outcomes", "XFailed"),
)
"""The exception classes by module and name, because pytest need not be installed."""


def ends_the_test(error: BaseException) -> bool:
    return any(isinstance(error, getattr(sys.modules.get(module), name, ())) for module, name in _ENDINGS)


@contextmanager
def interrupts_preserved() -> Iterator[None]:
    """End with the exception of a signal's handler, even if the task that it has hit has swallowed it."""
    __tracebackhide__ = True
    raised: list[BaseException] = []

    def handle(handler: Callable[..., object], *arguments: object) -> None:
        try:
            handler(*arguments)
        except BaseException as error:
            raised.append(error)
            raise

    with ExitStack() as stack:
        for number in _SIGNALS if threading.current_thread() is threading.main_thread() else ():
            handler = signal.getsignal(number)
            # asyncio takes care of the default handler's KeyboardInterrupt, but only if it finds that handler.
            if callable(handler) and handler is not signal.default_int_handler:
                stack.callback(signal.signal, number, handler)
                signal.signal(number, partial(handle, handler))
        try:
            yield
        finally:
            if raised:
                raise raised[0] from None
