"""Converts SQLAlchemy URLs to the arguments of `txndb.connect`.

SQLAlchemy parses a URL before the dialect sees it, and allows only one port. In `a,b:7432`, that port applies to all
hosts. Hosts with different ports are written as `?host=a:1&host=b:2`.
"""

from __future__ import annotations

from typing import Any, Final
from urllib.parse import urlencode

from sqlalchemy.engine import URL
from sqlalchemy.exc import ArgumentError

from txndb.client.keywords import KEYWORDS
from txndb.client.tls_options import TlsOptions

_OF_DIALING: Final[tuple[str, ...]] = ("connect_timeout", *TlsOptions.__struct_fields__)
"""The connection parameters that any URL may have. An embedded database does not need them."""
_OF_CLUSTERS: Final = tuple(sorted(KEYWORDS - {"host", "port", "dbname", "user", "password"}))


def arguments_of(url: URL) -> dict[str, Any]:
    """Convert a SQLAlchemy URL to arguments of `txndb.connect`. If the URL has no host, its path is a data directory.
    If it has neither host nor path, the database is in memory.
    """
    query = dict(url.normalized_query)
    hosts = [_with_port(host, url.port) for host in url.host.split(",")] if url.host else []
    hosts += query.pop("host", ())
    remote = bool(hosts or url.port)
    if url.password is not None and not remote:
        raise ArgumentError(
            "the URL has a password but no host: name the server, or leave out the password for an embedded database"
        )
    keywords = _OF_CLUSTERS if remote else _OF_DIALING
    dialing = {name: query.pop(name)[-1] for name in keywords if name in query}
    database = query.pop("database", (None,))[-1]
    authority = ",".join(hosts) or f":{url.port}"
    return {
        "target": f"txndb://{authority}?{urlencode(dialing)}" if remote else url.database or ":memory:",
        "database": (url.database or database) if remote else database,
        "user": url.username,
        "password": url.password,
        "options": {name: values[-1] for name, values in query.items()},
    }


def _with_port(host: str, port: int | None) -> str:
    return (f"[{host}]" if ":" in host else host) + (f":{port}" if port else "")
