"""Builds the TLS contexts of a node's three ports from the `--certs` directory."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding

from txndb.server.access.reloading import ReloadingFile
from txndb.text.files import FileError, as_text, read_bytes
from txndb.tls.authority import new_authority, new_node
from txndb.tls.files import CertificateChain, as_pem, end_point, read_certificates
from txndb.tls.tunnel import NODE_NAME, POSTGRESQL, Tunnel, reason_of

_FILES: Final = (
    "ca.crt",
    "node.crt",
    "node.key",
    "server.crt",
    "server.key",
    "client-ca.crt",
    "monitoring.token",
)
_FOR_EVER_DAYS: Final = 36500
TOKEN_CHARS_MIN: Final = 16


def _context(
    own: CertificateChain, roots: bytes, verify_mode: ssl.VerifyMode, protocol: str, *, dials: bool = False
) -> ssl.SSLContext:
    # The certificate checks of create_default_context differ between Python versions, so it is not used.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if dials else ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    if not dials:
        context.num_tickets = 0  # Without session resumption, each connection presents its certificate.
    context.verify_mode = verify_mode
    context.hostname_checks_common_name = False
    context.load_verify_locations(cadata=roots.decode())
    context.set_alpn_protocols([protocol])
    own.load_into(context)
    return context


class MutualTls:
    """Mutual TLS, in which both ends present a node certificate."""

    def __init__(self, own: CertificateChain, roots: bytes) -> None:
        self.roots, self.key, self.chain = roots, own.key_bytes(), as_pem(own.chain)
        """`roots`, `key` and `chain` are in PEM format, for gRPC."""
        self.listening = _context(own, roots, ssl.CERT_REQUIRED, "h2")
        self.dialling = _context(own, roots, ssl.CERT_REQUIRED, "h2", dials=True)

    @classmethod
    def private(cls) -> MutualTls:
        """Create a configuration with fresh keys that only this process has."""
        authority = new_authority(_FOR_EVER_DAYS)
        return cls(new_node(authority, (), _FOR_EVER_DAYS), as_pem(authority.chain))

    def self_test(self) -> None:
        """Run an in-memory TLS handshake between this configuration's client and server contexts.

        If the certificate is unusable, this raises the `ssl.SSLError` that a connection from another node would get.
        """
        caller = Tunnel(self.dialling, NODE_NAME)
        listener = Tunnel(self.listening)
        caller.handshake(b"")
        while not listener.handshake(caller.take_output()):
            caller.handshake(listener.take_output())


class Certificates:
    """The contents of the certificate directory at one moment. Unusable files raise `FileError`."""

    def __init__(self, directory: Path) -> None:
        roots = read_certificates(directory / "ca.crt")
        node = server_identity = CertificateChain.read(directory / "node.crt", directory / "node.key")
        try:
            self.peers = MutualTls(node, as_pem(roots))
            self.peers.self_test()
        except OSError as error:
            raise FileError(
                f"{directory / 'node.crt'} is not a valid node certificate: {reason_of(error)}",
                hint=f"It must be signed by ca.crt, for servers and clients, with the DNS name {NODE_NAME}.",
            ) from None
        if (directory / "server.crt").exists():
            server_identity = CertificateChain.read(directory / "server.crt", directory / "server.key")
        client_ca = directory / "client-ca.crt"
        client_roots = as_pem(read_certificates(client_ca) if client_ca.exists() else roots)
        try:
            self.sql = _context(server_identity, client_roots, ssl.CERT_OPTIONAL, POSTGRESQL)
            self.http = _context(server_identity, client_roots, ssl.CERT_OPTIONAL, "http/1.1")
        except OSError as error:
            raise FileError(f"cannot use {directory / 'server.crt'}: {reason_of(error)}") from None
        self.end_point = end_point(server_identity.chain[0].public_bytes(Encoding.DER))
        self.token = _token(directory / "monitoring.token")
        issuers = [root for root in roots if root.subject == node.chain[-1].issuer]
        self.expires_s = min(
            one.not_valid_after_utc.timestamp() for one in (*node.chain, *server_identity.chain, *issuers)
        )


def _token(path: Path) -> str:
    if not path.exists():
        return ""
    token = as_text(read_bytes(path, secret=True), path).strip()
    if len(token) < TOKEN_CHARS_MIN or not (token.isascii() and token.isprintable()):
        raise FileError(f"{path} must hold one line of at least {TOKEN_CHARS_MIN} ASCII characters")
    return token


def watch_certificates(directory: Path, event: Callable[[str], None]) -> ReloadingFile[Certificates]:
    return ReloadingFile(
        "certificates", [directory / name for name in _FILES], lambda: Certificates(directory), event
    )
