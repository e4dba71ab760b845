"""libpq's `ssl…` parameters, and the TLS contexts that implement them."""

from __future__ import annotations

import os
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Final

from txndb.client.errors import InterfaceError
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire.wanted_node import node_label
from txndb.text.files import FileError, stamp
from txndb.tls.client import ClientTls
from txndb.tls.tunnel import POSTGRESQL, Tunnel, reason_of

DEFAULT_FILES: Final = {
    "sslrootcert": "root.crt",
    "sslcrl": "root.crl",
    "sslcert": "postgresql.crt",
    "sslkey": "postgresql.key",
}
_ATTEMPTS: Final = {"disable": (False,), "allow": (False, True), "prefer": (True, False)}


class TlsOptions(ClientTls, frozen=True):
    """The TLS options of a driver's connection, which also uses libpq's default files."""

    @classmethod
    def of(cls, given: dict[str, str]) -> TlsOptions:
        own = {name: value for name, value in given.items() if name in cls.__struct_fields__}
        if own.get("sslrootcert") == "system" and own.setdefault("sslmode", "verify-full") != "verify-full":
            raise InterfaceError("sslrootcert=system needs sslmode=verify-full")
        if given.get("ssl") == "true" or given.get("requiressl") == "1":
            own.setdefault("sslmode", "require")
        made = cls(**own)
        if made.sslnegotiation == "direct" and not made.required:
            raise InterfaceError("sslnegotiation=direct needs sslmode=require, verify-ca or verify-full")
        return made

    @property
    def required(self) -> bool:
        return self.sslmode not in _ATTEMPTS

    @property
    def attempts(self) -> tuple[bool, ...]:
        """Whether each connection attempt, in order, requests TLS."""
        return _ATTEMPTS.get(self.sslmode, (True,))

    def tunnel(self, host: str, node: int = 0) -> Tunnel:
        """Create the `Tunnel` that encrypts a new connection to `host`. Certificate and key files are read again if
        they have changed, so that a connection pool picks up renewed certificates.

        The handshake names the wanted `node`, if any, because a supervisor cannot read the encrypted startup message.
        """
        files = [(getattr(self, keyword), name) for keyword, name in DEFAULT_FILES.items()]
        try:
            stamps = tuple(stamp(path) for file in files if (path := self.find_file(*file)))
            context = _new_context(self, node) if self.sslcrldir else _cached_context(self, node, stamps)
            return Tunnel(context, self.server_name(host))
        except (FileError, ValueError) as error:
            raise InterfaceError(
                str(error), sqlstate=SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION
            ) from None
        except OSError as error:
            raise InterfaceError(
                f"cannot use sslcert or sslcrl: {reason_of(error)}",
                sqlstate=SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
            ) from None

    def find_file(self, given: str, default_name: str) -> Path | None:
        """Return the given path, or else libpq's default file if it exists."""
        path = os.path.expanduser(given or f"~/.postgresql/{default_name}")
        return Path(path) if given or os.path.exists(path) else None


def _new_context(tls: TlsOptions, node: int) -> ssl.SSLContext:
    context = tls.new_context()
    if node:
        context.set_alpn_protocols([POSTGRESQL, node_label(node)])
    return context


@lru_cache(128)
def _cached_context(tls: TlsOptions, node: int, stamps: object) -> ssl.SSLContext:
    """Return a cached TLS context, because creating a context costs as much as a handshake. `stamps` is only part of
    the cache key: it changes when a certificate, key or CRL file changes.
    """
    return _new_context(tls, node)
