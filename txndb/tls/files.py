"""Reads certificates and keys. Any problem raises `FileError`."""

from __future__ import annotations

import hashlib
import secrets
import ssl
import tempfile
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat

from txndb.text.files import FileError, as_text, read_bytes


def _is_der(data: bytes) -> bool:
    return data.startswith(b"\x30") and b"-----BEGIN" not in data


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Read one certificate in DER, or one or more in PEM."""
    data = read_bytes(path)
    try:
        if _is_der(data):
            return [x509.load_der_x509_certificate(data)]
        return x509.load_pem_x509_certificates(as_text(data, path).encode())
    except (ValueError, x509.InvalidVersion):
        raise FileError(f"{path} holds no certificate in PEM or DER") from None


def read_key(path: Path, password: str = "") -> PrivateKeyTypes:
    """Read a private key. The password is used only if the key is encrypted."""
    data = read_bytes(path, secret=True)
    load = serialization.load_der_private_key
    if not _is_der(data):
        load = serialization.load_pem_private_key
        data = as_text(data, path).encode()
    try:
        return load(data, None)
    except (ValueError, UnsupportedAlgorithm):
        raise FileError(f"{path} holds no private key in PEM or DER") from None
    except TypeError:
        if not password:
            raise FileError(f"{path} is encrypted with a password") from None
    try:
        return load(data, password.encode())
    except (ValueError, UnsupportedAlgorithm):
        raise FileError(f"the password does not decrypt {path}") from None


def as_pem(certificates: list[x509.Certificate]) -> bytes:
    return b"".join(one.public_bytes(Encoding.PEM) for one in certificates)


@dataclass(frozen=True)
class CertificateChain:
    """A certificate and its private key. `chain` holds the certificate first, then any intermediate CA certificates."""

    chain: list[x509.Certificate]
    key: PrivateKeyTypes

    @classmethod
    def read(cls, certificate: Path, key: Path, password: str = "") -> CertificateChain:
        found = cls(read_certificates(certificate), read_key(key, password))
        if found.chain[0].public_key() != found.key.public_key():
            raise FileError(f"{key} is not the key of {certificate}")
        return found

    def key_bytes(self, encoding: Encoding = Encoding.PEM) -> bytes:
        return self.key.private_bytes(encoding, PrivateFormat.PKCS8, serialization.NoEncryption())

    def load_into(self, context: ssl.SSLContext) -> None:
        """Load this certificate chain and its key into a TLS context.

        `ssl` reads keys only from files, so the key is written to a temporary file, encrypted with a random password.
        """
        password = secrets.token_hex().encode()
        lock = serialization.BestAvailableEncryption(password)
        with (
            tempfile.TemporaryDirectory() as directory
        ):  # On Windows, a NamedTemporaryFile cannot be opened twice.
            file = Path(directory, "identity.pem")
            file.write_bytes(
                self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, lock) + as_pem(self.chain)
            )
            context.load_cert_chain(file, password=password)


def end_point(certificate: bytes) -> bytes | None:
    """Return a certificate's tls-server-end-point data (RFC 5929, §4.1), or None if its signature has no hash."""
    try:
        signed_with = x509.load_der_x509_certificate(certificate).signature_hash_algorithm
    except (ValueError, UnsupportedAlgorithm):
        return None
    if signed_with is None:
        return None
    return hashlib.new(
        "sha256" if signed_with.name in ("md5", "sha1") else signed_with.name, certificate
    ).digest()
