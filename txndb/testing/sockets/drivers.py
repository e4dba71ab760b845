"""Adapts the PostgreSQL drivers that wait in C. asyncpg, and those written in Python, need nothing of this."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any, Final

from txndb.testing.errors import ClientStopped
from txndb.testing.sockets.port import Port
from txndb.testing.virtual.polling import Selector
from txndb.testing.virtual.scheduler import current_thread
from txndb.testing.virtual.stdlib import Patches

open_ports: Final[list[Port]] = []


def adapt_drivers(patches: Patches) -> None:
    """Patch the drivers that are installed. They are imported now, because the application may do so only later."""
    if waiting := _import_if_usable("psycopg.waiting"):
        patches.replace(waiting, "DefaultSelector", Selector)
        patches.replace(waiting, "wait", waiting.wait_selector)
        if hasattr(waiting, "wait_connect_gen"):  # Newer versions also wait in C while they connect.
            patches.replace(waiting, "wait_connect", waiting.wait_connect_gen)
        connection_class = import_module("psycopg").BaseConnection
        patches.replace(connection_class, "cancel", _without_libpq(connection_class.cancel))
    if psycopg2 := _import_if_usable("psycopg2"):
        patches.replace(psycopg2, "_connect", _connect_with_psycopg2)


def _import_if_usable(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        return None


def _without_libpq(cancel: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap a driver's `cancel`, which keeps Python's global lock while it waits, so that no thread could answer it."""

    def cancel_here(connection: Any) -> None:
        if connection.closed or not any(port.cancel(connection.fileno()) for port in open_ports):
            cancel(connection)

    return cancel_here


@cache
def _with_own_cancel(connection_class: Any) -> Any:
    """Return a subclass of psycopg2's connection, because a class that is written in C cannot be patched."""
    if not hasattr(connection_class, "cancel"):
        return connection_class
    members = {"cancel": _without_libpq(connection_class.cancel), "__slots__": ()}
    return type(connection_class.__name__, (connection_class,), members)


def _connect_with_psycopg2(*args: Any, connection_factory: Any = None, **options: Any) -> Any:
    library = import_module("psycopg2._psycopg")
    connect = partial(
        library._connect, connection_factory=_with_own_cancel(connection_factory or library.connection)
    )
    is_polled = options.get("async") or options.get("async_")
    if is_polled or import_module("psycopg2.extensions").get_wait_callback():
        return connect(*args, **options)
    client = current_thread()
    if client is not None and client.must_stop:
        raise ClientStopped
    for port in open_ports:
        if client is not None and client.scheduler.sockets is port:
            with port.connecting_in_c():
                return connect(*args, **options)
    connection = connect(*args, **options)
    for port in open_ports:
        port.mark_as_blocking(connection.fileno())
    return connection
