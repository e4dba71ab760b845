"""Converts the command's URLs to the libpq connection strings that pg_dump and subscriptions need."""

from __future__ import annotations

import os
from typing import Final

from msgspec.structs import asdict, replace

from txndb.client import InterfaceError
from txndb.client.target import Target, parse_target
from txndb.client.tls_options import TlsOptions
from txndb.client.variables import VariableError
from txndb.migrate.errors import MigrationError
from txndb.text.connection_strings import format_keyword_string, without_secrets

_FILE_OPTIONS: Final = ("sslrootcert", "sslcrl", "sslcrldir", "sslcert", "sslkey")


def parse_url(url: str, what: str) -> Target:
    """Parse a URL. The error quotes no part of it, because any part of a malformed URL may be the password."""
    try:
        address = parse_target(url)
    except VariableError as error:
        raise MigrationError(error.message, "Correct or unset the variable.") from None
    except InterfaceError:
        address = Target()
    if address.path is not None and os.path.isdir(address.path):
        raise MigrationError(
            f"{what} is a directory, but txndb migrate connects two servers",
            "Serve an embedded database with txndb start --data DIRECTORY, and let other nodes join it. "
            "Or copy it with txndb backup create --url DIRECTORY and txndb backup restore.",
        )
    if address.embedded or not url.partition("://")[0].isalpha():
        raise MigrationError(
            f"{what} is not a valid URL",
            "Use postgresql://user@host:port/database with libpq's parameters, and percent-encode special characters.",
        )
    return address


def parse_url_for_peer(url: str, what: str) -> Target:
    """Like `parse_url`, for a server, which has none of the files that this machine's variables name."""
    address = parse_url(url, what)
    written = parse_target(url, [("libpq_env", "0")]).tls
    files = {name: getattr(written, name) for name in _FILE_OPTIONS if getattr(address.tls, name) != "system"}
    return replace(address, tls=replace(address.tls, **files))


def connection_string(address: Target, *, with_secrets: bool) -> str:
    hosts = ",".join(host for host, _ in address.hosts)
    defaults = asdict(TlsOptions())
    values = {
        "host": ",".join(address.names) or hosts,
        "hostaddr": hosts if address.names else "",
        "port": ",".join(str(port) for _, port in address.hosts),
        "user": address.user,
        "dbname": address.database,
        "password": address.password,
        "require_auth": address.require_auth,
        "target_session_attrs": "" if address.session_attrs == "any" else address.session_attrs,
        **{name: value for name, value in asdict(address.tls).items() if value != defaults[name]},
    }
    given = {name: value for name, value in values.items() if value}
    return format_keyword_string(given if with_secrets else without_secrets(given))
