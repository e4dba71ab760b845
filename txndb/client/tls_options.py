"""libpq's `ssl…` parameters, and the TLS contexts that implement them."""

from __future__ import annotations

import os
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Final

import msgspec

from txndb.client.errors import InterfaceError
from txndb.sqlstate import SqlState
from txndb.tls.text import FileError, stamp
from txndb.tls.tunnel import POSTGRESQL, Tunnel, reason_of

_ATTEMPTS: Final = {"disable": (False,), "allow": (False, True), "prefer": (True, False)}


class TlsOptions(msgspec.Struct, frozen=True):
    """The TLS options of a connection. The fields are libpq's parameters."""

    sslmode: str = "prefer"
    sslnegotiation: str = "postgres"
    channel_binding: str = "prefer"
    sslrootcert: str = ""
    sslcert: str = ""
    sslkey: str = ""
    sslpassword: str = ""
    sslcertmode: str = "allow"
    sslcrl: str = ""
    sslcrldir: str = ""
    sslsni: str = "1"
    ssl_min_protocol_version: str = ""
    ssl_max_protocol_version: str = ""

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

    def tunnel(self, host: str) -> Tunnel:
        """Create the `Tunnel` that encrypts a new connection to `host`. Certificate and key files are read again if
        they have changed, so that a connection pool picks up renewed certificates.
        """
        files = (
            (self.sslrootcert, "root.crt"),
            (self.sslcrl, "root.crl"),
            (self.sslcert, "postgresql.crt"),
            (self.sslkey, "postgresql.key"),
        )
        try:
            stamps = tuple(stamp(path) for file in files if (path := _file(*file)))
            context = self.new_context() if self.sslcrldir else _cached_context(self, stamps)
            return Tunnel(context, host if context.check_hostname or self.sslsni != "0" else None)
        except (FileError, ValueError) as error:
            raise InterfaceError(
                str(error), sqlstate=SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION
            ) from None
        except OSError as error:
            raise InterfaceError(
                f"cannot use sslcert or sslcrl: {reason_of(error)}",
                sqlstate=SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
            ) from None

    def new_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = self.sslmode == "verify-full"
        context.set_alpn_protocols([POSTGRESQL])
        if self.ssl_min_protocol_version == "TLSv1.3":
            context.minimum_version = ssl.TLSVersion.TLSv1_3
        if self.ssl_max_protocol_version == "TLSv1.2":
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        self._trust(context)
        self._identify(context)
        return context

    def _trust(self, context: ssl.SSLContext) -> None:
        from txndb.tls.files import as_pem, read_certificates  # slow to import, and needless without TLS

        if self.sslrootcert == "system":
            context.load_default_certs()
        elif roots := _file(self.sslrootcert, "root.crt"):
            context.load_verify_locations(cadata=as_pem(read_certificates(roots)).decode())
        elif self.sslmode.startswith("verify"):
            raise FileError(f"sslmode={self.sslmode} needs sslrootcert: a CA certificate file, or 'system'")
        else:
            context.verify_mode = ssl.CERT_NONE
        if (revoked := _file(self.sslcrl, "root.crl")) or self.sslcrldir:
            context.load_verify_locations(revoked, self.sslcrldir or None)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN

    def _identify(self, context: ssl.SSLContext) -> None:
        from txndb.tls.files import CertificateChain

        if self.sslcertmode != "disable" and (own := _file(self.sslcert, "postgresql.crt")):
            key = _file(self.sslkey, "postgresql.key")
            if key is None:
                raise FileError(f"the certificate {own} needs sslkey")
            CertificateChain.read(own, key, self.sslpassword).load_into(context)


@lru_cache(16)
def _cached_context(tls: TlsOptions, stamps: object) -> ssl.SSLContext:
    """Return a cached TLS context, because creating a context costs as much as a handshake. `stamps` is only part of
    the cache key: it changes when a certificate, key or CRL file changes.
    """
    return tls.new_context()


def _file(given: str, usual: str) -> Path | None:
    """Return the given path, or else libpq's default file if it exists."""
    path = os.path.expanduser(given or f"~/.postgresql/{usual}")
    return Path(path) if given or os.path.exists(path) else None
