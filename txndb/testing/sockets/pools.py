"""Renews an application's connection pools between runs, so that each seed finds them as they were at import.

A pool in a module's global variable outlives the seed's cluster, and the threads and the event loop of its run. The
test has only given the application a URL, so the pools are found among the objects that the garbage collector tracks.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import os
import re
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple


class _Kind(NamedTuple):
    """A library's class whose objects hold connections."""

    module: str
    name: str
    address_of: Callable[[Any], object]
    """Returns something whose text contains the object's port number, or `_ANY_PORT`."""
    close: Callable[[Any], None]


_ANY_PORT: Final = object()


def _with_default_port(*address: object) -> object:
    """Add the port that libpq takes from the environment if an address has none."""
    return address, os.environ.get("PGPORT")


def _address_of_engine(engine: Any) -> object:
    # Without a port in its URL, an engine may get one from `creator` or `connect_args`, which it does not show.
    if engine.url.port is None and engine.dialect.name == "postgresql" and engine.driver != "txndb":
        return _ANY_PORT
    return engine.url.port


def _address_of_django_connection(handle: Any) -> object:
    return handle.settings_dict.get("PORT") or (handle.vendor == "postgresql" and _with_default_port())


def _dispose_engine(engine: Any) -> None:
    # The connections of an async engine cannot be closed outside their loop. They are closed one by one instead.
    engine.dispose(close=not engine.dialect.is_async)


def _close_django_connection(handle: Any) -> None:
    handle.inc_thread_sharing()
    try:
        inspect.unwrap(type(handle).close)(handle)  # Its decorator refuses a thread with an event loop.
    finally:
        handle.dec_thread_sharing()


def _empty_psycopg2_pool(pool: Any) -> None:
    while pool._pool:
        pool._pool.pop().close()


def _terminate_asyncpg_connection(connection: Any) -> None:
    with suppress(RuntimeError):  # Its event loop may be closed, and then leaves the socket open too.
        connection.terminate()
    transport = connection._transport
    if transport._sock is not None and transport._loop.is_closed():
        transport._sock.close()
        transport._sock = None


def _address_of_psycopg_pool(pool: Any) -> object:
    parts = [part() if inspect.isfunction(part) else part for part in (pool.conninfo, pool.kwargs)]
    return _with_default_port(*parts)


_POOL: Final = _Kind("psycopg_pool", "ConnectionPool", _address_of_psycopg_pool, lambda pool: pool.close())
_ASYNC_POOL: Final = _Kind("psycopg_pool", "AsyncConnectionPool", _address_of_psycopg_pool, lambda pool: None)
_KINDS: Final = (
    _Kind(
        "django.db.backends.base.base",
        "BaseDatabaseWrapper",
        _address_of_django_connection,
        _close_django_connection,
    ),
    _Kind("sqlalchemy.engine.base", "Engine", _address_of_engine, _dispose_engine),
    _POOL,
    _ASYNC_POOL,
    _Kind(
        "psycopg2.pool",
        "AbstractConnectionPool",
        lambda pool: _with_default_port(pool._args, pool._kwargs),
        _empty_psycopg2_pool,
    ),
    _Kind(
        "psycopg",
        "AsyncConnection",
        lambda connection: None if connection.closed else connection.pgconn.port,
        lambda connection: connection.pgconn.finish(),
    ),
    _Kind(
        "asyncpg.connection", "Connection", lambda connection: connection._addr, _terminate_asyncpg_connection
    ),
)
_USES_OF_A_POOL: Final = ("getconn", "wait", "check")


class Pools:
    """The pools that lead to some port numbers at one moment, and the connections that belong to an event loop."""

    def __init__(self, port_numbers: Collection[int]) -> None:
        self._objects = [
            (kind, candidate)
            for kind, candidate in _candidates()
            if _names_a_port(kind, candidate, port_numbers)
        ]
        self._psycopg_pools = {
            pool: not pool.closed or "getconn" in vars(pool)
            for kind, pool in self._objects
            if kind in (_POOL, _ASYNC_POOL)
        }
        """These cannot be opened twice. The values say which the application expects to be open."""

    async def close_in_run(self) -> None:
        """Close them all, while the threads and tasks of the run can still end in an orderly way."""
        for kind, pool in self._objects:
            if kind is _ASYNC_POOL and any(
                task.get_loop() is asyncio.get_running_loop() for task in pool._workers
            ):
                await pool.close()
        self.close()

    def close(self) -> None:
        for kind, pool in self._objects:
            kind.close(pool)

    def renew(self) -> None:
        """Make the closed pools usable again."""
        for pool, is_expected_open in self._psycopg_pools.items():
            _initialize_again(pool)
            if is_expected_open:
                _open_at_first_use(pool)


def _candidates() -> Iterator[tuple[_Kind, Any]]:
    kinds: dict[type, _Kind] = {}
    for kind in _KINDS:
        if base := getattr(sys.modules.get(kind.module), kind.name, None):
            kinds |= dict.fromkeys(_with_subclasses(base), kind)
    candidates = [candidate for candidate in gc.get_referrers(*kinds) if type(candidate) in kinds]
    for kind in _KINDS:
        yield from ((kind, candidate) for candidate in candidates if kinds[type(candidate)] is kind)


def _with_subclasses(base: type[object]) -> list[type]:
    return [base, *(member for subclass in base.__subclasses__() for member in _with_subclasses(subclass))]


def _names_a_port(kind: _Kind, candidate: object, port_numbers: Collection[int]) -> bool:
    try:
        address = kind.address_of(candidate)
    except AttributeError:
        return False  # Its constructor has failed.
    numbers = re.findall(r"\d{1,5}", repr(address))
    return address is _ANY_PORT or any(int(number) in port_numbers for number in numbers)


def _initialize_again(pool: Any) -> None:
    """Call the constructor of psycopg's pool again, with the arguments that the pool has kept."""
    library = sys.modules["psycopg_pool"]
    base = next(base for base in type(pool).__mro__ if base.__module__.startswith(library.__name__))
    _forget_first_use(pool)
    arguments = {
        name: vars(pool)[attribute]
        for name in inspect.signature(base).parameters
        for attribute in (name, f"_{name}")
        if attribute in vars(pool)
    }
    vars(base)["__init__"](pool, **arguments | {"open": False})


def _forget_first_use(pool: Any) -> None:
    for name in (*_USES_OF_A_POOL, "close"):
        vars(pool).pop(name, None)


def _open_at_first_use(pool: Any) -> None:
    def close(*args: Any, **kwargs: Any) -> Any:
        _forget_first_use(pool)
        return pool.close(*args, **kwargs)

    def use(name: str, *args: Any, **kwargs: Any) -> Any:
        pool.open()
        return getattr(type(pool), name)(pool, *args, **kwargs)

    async def use_async(name: str, *args: Any, **kwargs: Any) -> Any:
        await pool.open()
        return await getattr(type(pool), name)(pool, *args, **kwargs)

    pool.close = close
    for name in _USES_OF_A_POOL:
        setattr(pool, name, partial(use_async if inspect.iscoroutinefunction(pool.open) else use, name))
