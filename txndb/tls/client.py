"""Builds the TLS context of an outgoing PostgreSQL connection from libpq's parameters."""

from __future__ import annotations

import ssl
from pathlib import Path

import msgspec

from txndb.text.files import FileError
from txndb.tls.tunnel import POSTGRESQL


class ClientTls(msgspec.Struct, frozen=True):
    """The TLS options of a connection. The fields are libpq's parameters. Only the files that they name are read."""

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

    def find_file(self, given: str, default_name: str) -> Path | None:
        """Return the file for a parameter. A subclass may fall back to the file that libpq calls `default_name`."""
        return Path(given) if given else None

    def server_name(self, host: str) -> str | None:
        """Return the name to send in the handshake, which `sslsni=0` omits unless the certificate must have it."""
        return host if self.sslmode == "verify-full" or self.sslsni != "0" else None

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
        elif roots := self.find_file(self.sslrootcert, "root.crt"):
            context.load_verify_locations(cadata=as_pem(read_certificates(roots)).decode())
        elif self.sslmode.startswith("verify"):
            raise FileError(f"sslmode={self.sslmode} needs sslrootcert: a CA certificate file, or 'system'")
        else:
            context.verify_mode = ssl.CERT_NONE
        if (revoked := self.find_file(self.sslcrl, "root.crl")) or self.sslcrldir:
            context.load_verify_locations(revoked, self.sslcrldir or None)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN

    def _identify(self, context: ssl.SSLContext) -> None:
        from txndb.tls.files import CertificateChain

        if self.sslcertmode != "disable" and (own := self.find_file(self.sslcert, "postgresql.crt")):
            key = self.find_file(self.sslkey, "postgresql.key")
            if key is None:
                raise FileError(f"the client certificate {own} has no private key file: set sslkey")
            CertificateChain.read(own, key, self.sslpassword).load_into(context)
