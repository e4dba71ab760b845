"""Manages the connections that Django opens in a client's thread, as its request handler would.

Nothing happens unless the application has imported and configured Django.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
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


def _connections() -> list[Any]:
    """Return the calling thread's handles for Django's PostgreSQL databases."""
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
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
