"""Parses addresses of the form "host:port", as options give them and members exchange them."""

from __future__ import annotations

import ipaddress

from txndb.exceptions import ProtocolError


def parse_address(address: str) -> tuple[str, int]:
    """Split "host:port" (IPv6 in brackets). Raises `ProtocolError` for other text. That includes a malformed host
    name, which would otherwise make the resolver raise an unexpected error on connecting.
    """
    host, colon, port = address.rpartition(":")
    host = host.strip("[]")
    if not colon or not (port.isascii() and port.isdecimal()) or len(port) > 5 or int(port) > 65_535:
        raise ProtocolError(f'"{address}" is not an address: expected HOST:PORT')
    if host and not _can_be_looked_up(host):
        raise ProtocolError(f'"{address}" is not an address: "{host}" is not the name of a host')
    return host or "127.0.0.1", int(port)


def _can_be_looked_up(host: str) -> bool:
    if not host.isprintable() or " " in host:
        return False
    try:
        if ":" in host:
            ipaddress.IPv6Address(host)
        else:
            host.encode("idna")
    except ValueError:  # includes UnicodeError, for an empty label or one over 63 characters
        return False
    return True
