"""The names of libpq's connection parameters, and the values that this driver supports for each.

A parameter that asks for security that the driver cannot provide raises an error, and is never ignored. A URL parameter
that is not listed here is sent to the server as a session setting.
"""

from __future__ import annotations

from typing import Final

from txndb.client.errors import InterfaceError
from txndb.host.platform import KEEPALIVE_IDLE
from txndb.text.connection_strings import CHOICES, TLS_TEXT_KEYWORDS

TCP_OPTIONS: Final = {
    "keepalives_idle": KEEPALIVE_IDLE,
    "keepalives_interval": "TCP_KEEPINTVL",
    "keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}
_NUMBERS: Final = ("connect_timeout", "keepalives", *TCP_OPTIONS)
_DIGITS_MAX: Final = 9
_TEXTS: Final = (
    *("host", "hostaddr", "port", "dbname", "user", "password", "fallback_application_name"),
    *TLS_TEXT_KEYWORDS,
)
_CHOICES: Final = {
    **CHOICES,
    "load_balance_hosts": ("disable", "random"),
    "requiressl": ("0", "1"),
    "ssl": ("false", "true"),
    "gssencmode": ("disable", "prefer"),
    "min_protocol_version": ("3.0",),
    "max_protocol_version": ("3.0", "3.2", "latest"),
}
_WITHOUT_EFFECT: Final = ("sslcompression", "sslkeylogfile", "krbsrvname", "gsslib", "gssdelegation")
_REFUSED: Final = (
    *("service", "passfile", "requirepeer", "require_auth", "scram_client_key", "scram_server_key"),
    *("oauth_issuer", "oauth_client_id", "oauth_client_secret", "oauth_scope"),
)
KEYWORDS: Final = frozenset((*_NUMBERS, *_TEXTS, *_CHOICES, *_WITHOUT_EFFECT, *_REFUSED))


def check_parameter(name: str, value: str) -> None:
    """Raise `InterfaceError` if a parameter is invalid or asks for something that the driver does not support."""
    if name in _REFUSED:
        raise InterfaceError(f"the connection parameter {name} is not supported")
    if "=" in value and name in (*_CHOICES, *_NUMBERS, "host", "hostaddr", "port"):
        # The value is not quoted, because it has taken in the next parameter, which may be the password.
        raise InterfaceError(f"the value of {name} is missing, or is not separated from the next parameter")
    if name in _CHOICES and value not in _CHOICES[name]:
        raise InterfaceError(f"{name}={value} is not supported: use {' or '.join(_CHOICES[name])}")
    if name in _NUMBERS and not (value.isdecimal() and len(value) <= _DIGITS_MAX):
        raise InterfaceError(f"{name}={value} is not a whole number of at most {_DIGITS_MAX} digits")
