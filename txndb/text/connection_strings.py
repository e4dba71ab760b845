"""Parses and prints libpq's connection strings: URLs, and keyword strings such as `host=db1 password='a b'`.

The driver, subscriptions and `txndb migrate` share this syntax, and each decides which keywords it accepts. A keyword
string means the same to all of them and to libpq, so it is the form in which one passes an address to another.

A `ValueError` of this module quotes no part of the text, because any part of a malformed string may be the password.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote

TXNDB_PORT: Final = 7432
POSTGRES_PORT: Final = 5432
PORT_MAX: Final = 65535
SCHEMES: Final = ("txndb://", "postgresql://", "postgres://")
SECRET_KEYWORDS: Final = ("password", "sslpassword")
CHOICES: Final = {
    "target_session_attrs": ("any", "read-write", "read-only", "primary", "standby", "prefer-standby"),
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "sslnegotiation": ("postgres", "direct"),
    "sslsni": ("0", "1"),
    "ssl_min_protocol_version": ("TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"),
    "ssl_max_protocol_version": ("TLSv1.2", "TLSv1.3"),
    "sslcertmode": ("disable", "allow"),
    "channel_binding": ("disable", "prefer", "require"),
}
"""The supported values of the keywords that both the driver and subscriptions know."""
TLS_TEXT_KEYWORDS: Final = ("sslcert", "sslkey", "sslpassword", "sslrootcert", "sslcrl", "sslcrldir")
AUTH_METHODS: Final = ("password", "md5", "gss", "sspi", "scram-sha-256", "oauth", "none")
SESSION_ATTRS_PARAMETERS: Final = ("default_transaction_read_only", "in_hot_standby")
"""The server parameters on which `target_session_attrs` depends."""

_PAIR: Final = re.compile(
    r"([\w.]++)\s*+=\s*+(?:'((?:\\.|[^'\\])*+)'|(?!')((?:\\.|[^\s\\])*+))\s*+", re.DOTALL
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_PORTS: Final = re.compile(r"(?:\[[^\[\]]*+\]|:\d*+(?=,|$)|[^:])*+")
"""Matches a list of hosts whose ports are all numbers."""
_UNFIT: Final = {"read-write": SESSION_ATTRS_PARAMETERS, "primary": ("in_hot_standby",)}
"""For a `target_session_attrs` value, the server parameters that disqualify a host if they are "on"."""
_OPPOSITES: Final = {"read-only": "read-write", "standby": "primary"}


class UrlDialect(enum.Enum):
    """How to read the characters that a URL should have percent-encoded."""

    LIBPQ = enum.auto()
    """A "+" is a plus sign, the first "@" ends the login, and every parameter needs a "="."""
    DRIVER = enum.auto()
    """A "+" in a parameter is a space, as `urlencode` writes it. A password or a parameter may contain an "@"."""


class Url(NamedTuple):
    hosts: list[tuple[str, str]]
    """The (host, port) pairs before the path. Either part may be empty."""
    pairs: list[tuple[str, str]]
    """The other (keyword, value) pairs: the database, the user and the password, followed by the parameters."""
    default_port: int
    bare_names: tuple[str, ...] = ()
    """The parameters that have no "=". They are also in `pairs`, with empty values."""


def parse_keyword_string(text: str) -> list[tuple[str, str]]:
    """Return the (keyword, value) pairs."""
    pairs = []
    position = len(text) - len(text.lstrip())
    while position < len(text):
        match = _PAIR.match(text, position)
        if match is None:
            raise ValueError(f"expected keyword=value at character {position + 1}")
        pairs.append((match[1], _ESCAPE.sub(r"\1", match[2] or match[3] or "")))
        position = match.end()
    return pairs


def format_keyword_string(values: Mapping[str, str]) -> str:
    return " ".join(f"{keyword}={_quote(value)}" for keyword, value in values.items())


def _quote(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace("'", "\\'")
    return value if escaped.split() == [value] else f"'{escaped}'"


def without_secrets(values: Mapping[str, str]) -> dict[str, str]:
    return {keyword: value for keyword, value in values.items() if keyword not in SECRET_KEYWORDS}


def parse_url(text: str, dialect: UrlDialect) -> Url:
    """Parse a text that begins with one of the `SCHEMES`."""
    scheme, _, rest = text.partition("://")
    location, _, query = _with_escaped_login(rest, dialect).partition("?")
    authority, _, database = location.partition("/")
    login, _, host_list = authority.rpartition("@")
    if dialect is UrlDialect.LIBPQ:
        if "@" in login + database:
            raise ValueError("an @ or / in the login is not percent-encoded")
    elif "@" in database + query and not _PORTS.fullmatch(host_list):  # The "port" may be part of a password.
        raise ValueError("a port is not a number, or a password is not percent-encoded")
    user, _, password = login.partition(":")
    pairs = [("dbname", unquote(database)), ("user", unquote(user)), ("password", unquote(password))]
    pairs += [_parse_parameter(parameter, dialect) for parameter in query.split("&") if parameter]
    hosts = [_parse_host(part, dialect) for part in host_list.split(",")]
    bare_names = tuple(unquote(part) for part in query.split("&") if part and "=" not in part)
    return Url(hosts, pairs, TXNDB_PORT if scheme == "txndb" else POSTGRES_PORT, bare_names)


def _with_escaped_login(rest: str, dialect: UrlDialect) -> str:
    """Percent-encode the question marks in a URL's login, where libpq allows them.

    In `host:7432?user=me@example.com`, the driver sees no login before the "@". The other dialect does, as libpq
    would, unless the host would then contain a second "@".
    """
    login, at, location = rest.partition("@")
    hosts, _, query = login.partition("?")
    if dialect is UrlDialect.DRIVER:
        is_parameter = "=" in query and bool(_PORTS.fullmatch(hosts))
    else:
        is_parameter = "@" in location.partition("?")[0]
    if not at or "/" in login or is_parameter:
        return rest
    return f"{login.replace('?', '%3F')}@{location}"


def _parse_parameter(parameter: str, dialect: UrlDialect) -> tuple[str, str]:
    """Decode a URL's `name=value`.

    The driver reads a "+" as a space, except where it cannot be one: in a value that writes its spaces as %20, and
    before the offset of a time zone.
    """
    name, separator, value = parameter.partition("=")
    if dialect is UrlDialect.LIBPQ:
        if not separator:
            raise ValueError("a parameter of the URL has no value")
    elif "%20" not in value:
        value = re.sub(r"\+(?!\d)", " ", value) if name.lower() == "timezone" else value.replace("+", " ")
    return unquote(name), unquote(value)


def _parse_host(part: str, dialect: UrlDialect) -> tuple[str, str]:
    is_bracketed = part.startswith("[")
    host, _, port = part[1:].partition("]") if is_bracketed else part.partition(":")
    if dialect is UrlDialect.LIBPQ:
        return unquote(host), unquote(port.removeprefix(":"))
    return unquote(host), port.removeprefix(":") if is_bracketed else port


def allowed_auth_methods(require_auth: str) -> tuple[str, ...]:
    """Return the `AUTH_METHODS` that a value of `require_auth` allows. An empty value allows all."""
    if not require_auth:
        return AUTH_METHODS
    parts = require_auth.split(",")
    is_negated = require_auth.startswith("!")
    methods = [part.removeprefix("!") for part in parts]
    if any(method not in AUTH_METHODS for method in methods):
        raise ValueError(f"require_auth must be a list of the methods {', '.join(AUTH_METHODS)}")
    if any(part.startswith("!") != is_negated for part in parts):
        raise ValueError("require_auth cannot mix negated methods with others")
    if len(set(methods)) < len(methods):
        raise ValueError("require_auth names a method more than once")
    return tuple(method for method in AUTH_METHODS if (method in methods) != is_negated)


def session_attrs_in_turn(wanted: str) -> tuple[str, ...]:
    """Return the values of `target_session_attrs` with each of which libpq tries all hosts."""
    return ("standby", "any") if wanted == "prefer-standby" else (wanted,)


def meets_session_attrs(wanted: str, reported: Mapping[str, str]) -> bool:
    """Whether a server that has reported these parameters at login is what `target_session_attrs` asks for."""
    if wanted in _OPPOSITES:
        return not meets_session_attrs(_OPPOSITES[wanted], reported)
    return all(reported.get(name) != "on" for name in _UNFIT.get(wanted, ()))
