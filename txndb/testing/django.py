"""Manages the connections that Django opens in a client's thread, as its request handler would.

Nothing happens unless the application has imported and configured Django.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from typing import Any


def django_database(hosts: Sequence[str], ports: Sequence[int]) -> dict[str, Any]:
    """Return an entry for Django's setting `DATABASES`."""
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "defaultdb",
        "USER": "root",
        "HOST": ",".join(hosts),
        "PORT": ",".join(map(str, ports)),
    }


def _is_in_use() -> bool:
    return "django.db" in sys.modules and sys.modules["django.conf"].settings.configured


def _connections() -> list[Any]:
    """Return the calling thread's handles for Django's PostgreSQL databases."""
    if not _is_in_use():
        return []
    return [handle for handle in sys.modules["django.db"].connections.all() if handle.vendor == "postgresql"]


def close_django_connections() -> None:
    """Close this thread's connections. Django opens new ones when it needs them."""
    for handle in _connections():
        handle.close()


@contextmanager
def django_connections_of(client_name: str) -> Iterator[None]:
    """Name this thread's connections after the client, so that a report can tell whose they are."""
    for handle in _connections():
        options = {"application_name": client_name, **handle.settings_dict["OPTIONS"]}
        if not options.get("pool"):
            handle.settings_dict = {**handle.settings_dict, "OPTIONS": options}
    try:
        yield
    finally:
        close_django_connections()


@contextmanager
def own_django_thread() -> Iterator[None]:
    """Give the calling task a thread and connections of its own for the ORM, as Django's ASGI handler does.

    Otherwise all async clients would share one thread, in which their blocking views could never overlap.
    """
    if not _is_in_use():
        yield
        return
    library = import_module("asgiref.sync")
    # Leaving this context with `async with` would wait for a statement that may never end.
    context = library.ThreadSensitiveContext()
    library.SyncToAsync.thread_sensitive_context.set(context)
    try:
        yield
    finally:
        if executor := library.SyncToAsync.context_to_thread_executor.pop(context, None):
            executor.submit(close_django_connections)
            executor.shutdown(wait=False)
