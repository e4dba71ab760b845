"""The `txndb cert` command, which creates the certificates and keys for `txndb start --certs` and for clients."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import quote

import click
from cryptography.hazmat.primitives.serialization import Encoding

from txndb.text.files import FileError
from txndb.tls.authority import files_of, new_authority, new_client, new_node, save
from txndb.tls.files import CertificateChain, as_pem, read_certificates

_DIRECTORY: Final = click.Path(path_type=Path, file_okay=False)
_DAYS: Final = click.IntRange(1, 36500)
_ca = click.option(
    "--ca",
    "home",
    type=_DIRECTORY,
    default="ca",
    show_default=True,
    help="The certificate authority's directory.",
)
_out = click.option(
    "--out", type=_DIRECTORY, default="certs", show_default=True, help="The output directory."
)
_days = click.option(
    "--days", type=_DAYS, default=730, show_default=True, help="How long the certificate is valid."
)
_renew = click.option("--renew", is_flag=True, help="Replace the certificate and the key that are there.")


@contextmanager
def _exit_on_error() -> Iterator[None]:
    try:
        yield
    except FileError as error:
        sys.exit(f"txndb cert: {error.message}. {error.hint}".strip())
    except OSError as error:
        sys.exit(f"txndb cert: cannot write {error.filename or 'the files'}: {error.strerror}.")


def _must_be_new(directory: Path, files: dict[str, bytes], hint: str) -> None:
    for name in files:
        if (directory / name).exists():
            raise FileError(f"{directory / name} exists already", hint=hint)


def _write(directory: Path, files: dict[str, bytes]) -> None:
    save(directory, files)
    click.echo(f"wrote {', '.join(str(directory / name) for name in files)}")


def _authority(home: Path) -> CertificateChain:
    if not (home / "ca.key").exists():
        raise FileError(f"there is no {home / 'ca.key'}", hint="Run txndb cert ca first, or give --ca.")
    return CertificateChain.read(home / "ca.crt", home / "ca.key")


def _write_certificate(authority: CertificateChain, files: dict[str, bytes], out: Path, renew: bool) -> None:
    if not renew:
        _must_be_new(out, files, "--renew replaces it.")
    trusted = out / "ca.crt"
    if not trusted.exists():
        files = {"ca.crt": as_pem(authority.chain), **files}
    elif authority.chain[0] not in read_certificates(trusted):
        raise FileError(
            f"{trusted} belongs to another certificate authority",
            hint="Append this authority's ca.crt to it first.",
        )
    _write(out, files)


@click.group("cert")
def command() -> None:
    """Make a certificate authority, and certificates for nodes and clients."""


@command.command()
@_ca
@click.option(
    "--days", type=_DAYS, default=3650, show_default=True, help="How long the certificate is valid."
)
def ca(home: Path, days: int) -> None:
    """Make the cluster's certificate authority. No node needs its key, so keep it elsewhere."""
    with _exit_on_error():
        files = files_of(new_authority(days), "ca")
        _must_be_new(home, files, "A new authority needs another directory.")
        _write(home, files)


@command.command()
@click.argument("hosts", nargs=-1)
@_ca
@_out
@_days
@_renew
def node(hosts: tuple[str, ...], home: Path, out: Path, days: int, renew: bool) -> None:
    """Make a directory for --certs. HOSTS are the names and addresses that clients use, besides loopback."""
    with _exit_on_error():
        authority = _authority(home)
        _write_certificate(authority, files_of(new_node(authority, hosts, days), "node"), out, renew)


@command.command()
@click.argument("role")
@_ca
@_out
@_days
@_renew
def client(role: str, home: Path, out: Path, days: int, renew: bool) -> None:
    """Make a certificate that logs in as ROLE. The .pk8 file is the key as JDBC reads it."""
    with _exit_on_error():
        authority = _authority(home)
        made = new_client(authority, role, days)
        stem = f"client.{quote(role, safe='')}"
        _write_certificate(
            authority, {**files_of(made, stem), f"{stem}.pk8": made.key_bytes(Encoding.DER)}, out, renew
        )
