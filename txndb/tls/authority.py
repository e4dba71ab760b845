"""Creates a certificate authority and issues certificates to nodes and clients. Keys are ECDSA P-256."""

from __future__ import annotations

import contextlib
import ipaddress
import re
import secrets
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from txndb.host import platform
from txndb.text.files import FileError
from txndb.tls.files import CertificateChain, as_pem
from txndb.tls.tunnel import NODE_NAME

_HOST: Final = re.compile(r"(\*\.)?[\w-]+(\.[\w-]+)*", re.ASCII)
_ROLE_BYTES_MAX: Final = 63


def new_authority(days: int) -> CertificateChain:
    # The name is unique, so that an old and a new authority can be trusted side by side.
    return _issue(None, f"txndb authority {secrets.token_hex(4)}", days)


def new_node(authority: CertificateChain, hosts: Sequence[str], days: int) -> CertificateChain:
    """Issue a node certificate. `hosts` are the names and addresses by which clients reach the node."""
    names = dict.fromkeys(map(_host, (*hosts, "localhost", "127.0.0.1", "::1", NODE_NAME)))
    uses = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    return _issue(authority, NODE_NAME, days, uses, x509.SubjectAlternativeName(names))


def new_client(authority: CertificateChain, role: str, days: int) -> CertificateChain:
    if not role.isprintable() or not 0 < len(role.encode()) <= _ROLE_BYTES_MAX or role.lower() == NODE_NAME:
        raise FileError(f"{role!r} is not a valid role name for a client certificate")
    return _issue(authority, role, days, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]))


def _host(text: str) -> x509.GeneralName:
    with contextlib.suppress(ValueError):
        return x509.IPAddress(ipaddress.ip_address(text.strip("[]")))
    with contextlib.suppress(UnicodeError):
        if _HOST.fullmatch(name := text.encode("idna").decode()):
            return x509.DNSName(name)
    raise FileError(
        f"{text!r} is neither a host name nor an IP address",
        hint="Give each host as a separate argument, without a port.",
    )


def _issue(
    authority: CertificateChain | None, name: str, days: int, *extensions: x509.ExtensionType
) -> CertificateChain:
    key = ec.generate_private_key(ec.SECP256R1())
    signer = authority.key if authority else key
    if not isinstance(signer, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise FileError("the certificate authority's key is neither RSA nor ECDSA")
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    signs = authority is None
    if authority and authority.chain[0].not_valid_after_utc < now:
        raise FileError("the CA certificate has expired")
    usage = x509.KeyUsage(
        True,
        False,
        False,
        False,
        False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(authority.chain[0].subject if authority else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))  # for machines whose clock is behind
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(signs, 0 if signs else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    for extension in (*extensions, *(_authority_key_identifier(authority.chain[0]) if authority else ())):
        builder = builder.add_extension(extension, critical=False)
    return CertificateChain([builder.sign(signer, hashes.SHA256())], key)


def _authority_key_identifier(issuer: x509.Certificate) -> list[x509.ExtensionType]:
    return [
        x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(one.value)
        for one in issuer.extensions
        if isinstance(one.value, x509.SubjectKeyIdentifier)
    ]


def files_of(identity: CertificateChain, stem: str) -> dict[str, bytes]:
    return {f"{stem}.key": identity.key_bytes(), f"{stem}.crt": as_pem(identity.chain)}


def save(directory: Path, files: dict[str, bytes]) -> None:
    """Write `files` into `directory`. Each file is replaced atomically, because a running node may be reading it.
    Certificates (.crt) are readable by everyone, and the other files only by their owner.
    """
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        with tempfile.TemporaryDirectory(dir=directory) as private:
            path = Path(private, name)
            with path.open("wb") as file:
                path.chmod(0o644 if name.endswith(".crt") else 0o600)
                file.write(content)
                file.flush()
                platform.sync_file(file.fileno())
            path.replace(directory / name)
