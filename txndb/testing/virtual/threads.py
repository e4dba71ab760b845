"""Lets the threads that clients start take turns too, so that pools, executors and test clients are repeatable.

This applies to all threads once the test has asked for a URL. Before that, it applies only to AnyIO's, on which
Starlette and FastAPI run, and other threads stay real. An adopted thread is stopped when its run ends.
"""

from __future__ import annotations

import copy
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

from txndb.testing.clients import CURRENT_CLIENT, Client, work_for
from txndb.testing.errors import ClientStopped
from txndb.testing.virtual.scheduler import (
    ClientThread,
    current_scheduler,
    current_thread,
    outside_the_simulation,
)

_REAL_START: Final = threading.Thread.start
_REAL_JOIN: Final = threading.Thread.join
_REAL_SUBMIT: Final = ThreadPoolExecutor.submit
_REAL_SHUTDOWN: Final = ThreadPoolExecutor.shutdown
_WAITING_FOR_PROCESSES: Final = ("concurrent.futures.process", "multiprocessing.")
"""The threads of these modules stay real. They wait on pipes, where they would keep their turn forever."""

_adopted: Final[WeakKeyDictionary[threading.Thread, ref[ClientThread]]] = WeakKeyDictionary()
_stand_ins: Final[WeakKeyDictionary[ThreadPoolExecutor, ThreadPoolExecutor]] = WeakKeyDictionary()
"""An executor may be older than the run and outlive it, so a copy with threads of its own does the clients' work."""


def adopts_threads() -> bool:
    """Return whether the threads and event loops that the calling thread starts are part of a simulation."""
    client = current_thread()
    return client is not None and (client.is_adopted or client.scheduler.sockets is not None)


def _takes_turns(thread: threading.Thread) -> bool:
    origin = getattr(thread, "_target", None) or type(thread)
    module = str(getattr(origin, "__module__", ""))
    return module.startswith("anyio.") or (adopts_threads() and not module.startswith(_WAITING_FOR_PROCESSES))


def _start(thread: threading.Thread) -> None:
    scheduler = current_scheduler()
    if scheduler is None or thread.ident is not None or not _takes_turns(thread):
        with outside_the_simulation():
            return _REAL_START(thread)
    client_thread = ClientThread(scheduler, partial(_call_for, CURRENT_CLIENT.get(), thread.run), thread)

    def run() -> None:
        del thread.run  # This reference would keep the thread's objects until a garbage collection.
        client_thread.run()

    thread.run = run  # type: ignore[method-assign]
    thread.daemon = True
    with outside_the_simulation():
        _REAL_START(thread)
    _adopted[thread] = ref(client_thread)
    scheduler.add_thread(client_thread)


def _call_for(client: Client | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    work_for(client)
    return function(*args, **kwargs)


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    scheduler = current_scheduler()
    joined = _adopted[thread]() if thread in _adopted else None
    if scheduler is None or joined is None or joined is current_thread():
        _REAL_JOIN(thread, timeout)
    else:
        scheduler.wait_until(lambda: joined.is_done, timeout)


class _WorkQueue(SimpleQueue[Any]):
    """The queue of a stand-in, which lets the workers end quietly with their run."""

    executor: ref[ThreadPoolExecutor]

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        scheduler = current_scheduler()
        assert scheduler is not None
        try:
            while block and self.empty():
                scheduler.wait_until(lambda: not self.empty())
        except ClientStopped:
            if executor := self.executor():
                executor._shutdown = True
            return None
        return super().get(False)


def _stand_in_for(executor: ThreadPoolExecutor) -> ThreadPoolExecutor:
    if executor not in _stand_ins:
        stand_in = _stand_ins[executor] = copy.copy(executor)
        work_queue = _WorkQueue()
        work_queue.executor = ref(stand_in)
        vars(stand_in).update(
            _work_queue=work_queue,
            _threads=set(),
            _idle_semaphore=threading.Semaphore(0),
            _shutdown_lock=threading.Lock(),
        )
    return _stand_ins[executor]


def _submit(
    executor: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Future[Any]:
    if not adopts_threads() or executor._shutdown:
        return _REAL_SUBMIT(executor, function, *args, **kwargs)
    return _REAL_SUBMIT(_stand_in_for(executor), _call_for, CURRENT_CLIENT.get(), function, *args, **kwargs)


def _shutdown(executor: ThreadPoolExecutor, wait: bool = True, *, cancel_futures: bool = False) -> None:
    if stand_in := _stand_ins.get(executor):
        _REAL_SHUTDOWN(stand_in, wait, cancel_futures=cancel_futures)
    _REAL_SHUTDOWN(executor, wait, cancel_futures=cancel_futures)


def forget_executors() -> None:
    """Drop the stand-ins of a run that has ended."""
    _stand_ins.clear()


METHODS: Final[list[tuple[type, str, object]]] = [
    (threading.Thread, "start", _start),
    (threading.Thread, "join", _join),
    (ThreadPoolExecutor, "submit", _submit),
    (ThreadPoolExecutor, "shutdown", _shutdown),
]
