"""The names of libpq's connection parameters, and the values that this driver supports for each.

A parameter that asks for security that the driver cannot provide raises an error, and is never ignored. A URL parameter
that is not listed here is sent to the server as a session setting.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from txndb.client.errors import InterfaceError
from txndb.host.platform import KEEPALIVE_IDLE
from txndb.text.connection_strings import CHOICES, TLS_TEXT_KEYWORDS, Url, allowed_auth_methods

TCP_OPTIONS: Final = {
    "keepalives_idle": KEEPALIVE_IDLE,
    "keepalives_interval": "TCP_KEEPINTVL",
    "keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}
_NUMBERS: Final = ("connect_timeout", "keepalives", *TCP_OPTIONS)
_DIGITS_MAX: Final = 9
_NUMBER: Final = re.compile(rf" *[+-]?\d{{1,{_DIGITS_MAX}}} *")
_TEXTS: Final = (
    *("host", "hostaddr", "port", "dbname", "user", "password", "fallback_application_name"),
    *("passfile", "require_auth", "service"),
    *TLS_TEXT_KEYWORDS,
)
_CHOICES: Final = {
    **CHOICES,
    "load_balance_hosts": ("disable", "random"),
    "libpq_env": ("0", "1"),
    "requiressl": ("0", "1"),
    "ssl": ("false", "true"),
    "gssencmode": ("disable", "prefer"),
    "min_protocol_version": ("3.0",),
    "max_protocol_version": ("3.0", "3.2", "latest"),
}
_WITHOUT_EFFECT: Final = ("sslcompression", "sslkeylogfile", "krbsrvname", "gsslib", "gssdelegation")
_REFUSED: Final = (
    *("requirepeer", "scram_client_key", "scram_server_key"),
    *("oauth_issuer", "oauth_client_id", "oauth_client_secret", "oauth_scope"),
)
KEYWORDS: Final = frozenset((*_NUMBERS, *_TEXTS, *_CHOICES, *_WITHOUT_EFFECT, *_REFUSED))
_FOREIGN_ARGUMENTS: Final = {
    "check_same_thread": "leave it out, since threads may share a connection",
    "detect_types": "leave it out, since values are converted by the types of their columns",
    "uri": "pass a directory or a URL, and read_only=True for mode=ro",
    "cached_statements": "leave it out, since the driver decides which statements to prepare",
    "prepare_threshold": "leave it out, since the driver decides which statements to prepare",
    "cursor_factory": "pass row_factory instead",
}
"""The advice for arguments of sqlite3's and psycopg's `connect`."""
_LOCK_TIMEOUT_MS_MAX: Final = 2**31 - 1


def read_keyword_arguments(arguments: Mapping[str, object]) -> list[tuple[str, str]]:
    """Convert keyword arguments of `connect` to the pairs of a connection string. None stands for no value."""
    for name in arguments:
        if name not in KEYWORDS:
            advice = f": {_FOREIGN_ARGUMENTS[name]}" if name in _FOREIGN_ARGUMENTS else ""
            raise TypeError(f"connect() got an unexpected keyword argument {name!r}{advice}")
    return [(name, _argument_text(value)) for name, value in arguments.items() if value is not None]


def lock_timeout_of(timeout_s: object) -> str:
    """Convert sqlite3's argument `timeout` to a value of `lock_timeout`, for which 0 would mean no limit."""
    if not isinstance(timeout_s, int | float) or not timeout_s >= 0:
        raise InterfaceError(f"timeout must be the number of seconds to wait for a lock, not {timeout_s!r}")
    return str(max(1, round(min(timeout_s * 1000, _LOCK_TIMEOUT_MS_MAX))))


def _argument_text(value: object) -> str:
    return ",".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def read_parameters(url: Url) -> dict[str, str]:
    """Return the connection parameters that have a value. Raise `InterfaceError` where libpq needs one."""
    for name, value in url.pairs:
        if not value and (name in _CHOICES or (name in KEYWORDS and name in url.bare_names)):
            raise InterfaceError(f"the connection parameter {name} has no value")
    given = {name: value for name, value in url.pairs if name in KEYWORDS and value}
    return {name: read_parameter(name, value) for name, value in given.items()}


def read_parameter(name: str, value: str) -> str:
    """Return a value in its standard spelling. Raise `InterfaceError` if it is invalid or not supported."""
    if name in ("ssl_min_protocol_version", "ssl_max_protocol_version"):
        value = value.lower().replace("tls", "TLS")
    if name in _REFUSED:
        raise InterfaceError(f"the connection parameter {name} is not supported")
    if "=" in value and name in (*_CHOICES, *_NUMBERS, "host", "hostaddr", "port"):
        # The value is not quoted, because it has taken in the next parameter, which may be the password.
        raise InterfaceError(f"the value of {name} is missing, or is not separated from the next parameter")
    if name in _CHOICES and value not in _CHOICES[name]:
        raise InterfaceError(f"{name}={value} is not supported: use {' or '.join(_CHOICES[name])}")
    if name in _NUMBERS and not _NUMBER.fullmatch(value):
        raise InterfaceError(f"{name}={value} is not a whole number of at most {_DIGITS_MAX} digits")
    if name == "require_auth":
        try:
            allowed_auth_methods(value)
        except ValueError as error:
            raise InterfaceError(str(error)) from None
    return value
