"""Checks a subscription's connection string, and derives the parameters of its connection (rule X27).

Unlike the driver, this takes nothing from the environment and refuses unknown keywords. Errors quote no value, because
a misplaced quote can turn any value into a part of the password (rule X28).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.text.connection_strings import (
    CHOICES,
    PORT_MAX,
    POSTGRES_PORT,
    SCHEMES,
    SECRET_KEYWORDS,
    TLS_TEXT_KEYWORDS,
    UrlDialect,
    allowed_auth_methods,
    format_keyword_string,
    parse_keyword_string,
    parse_url,
    without_secrets,
)

CONNINFO_CHARS_MAX: Final = 8192
DEFAULT_CONNECT_TIMEOUT_S: Final = "10"
_KEYWORDS: Final = (
    *(
        "host",
        "hostaddr",
        "port",
        "dbname",
        "user",
        "password",
        "connect_timeout",
        "application_name",
        "options",
        "require_auth",
    ),
    *TLS_TEXT_KEYWORDS,
    *CHOICES,
)
_OPTIONAL_TLS_MODES: Final = ("disable", "allow", "prefer")
_SESSION_SETTINGS: Final = {
    "client_encoding": "UTF8",
    "datestyle": "ISO",
    "intervalstyle": "postgres",
    "extra_float_digits": "3",
    "search_path": "pg_catalog",
    "standard_conforming_strings": "on",
    "row_security": "off",
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
}
"""These make values unambiguous (rule X24). A policy that would hide rows from a copy causes an error instead."""


class Address(NamedTuple):
    host: str
    port: int
    name: str
    """The name that the server's certificate must have."""

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class Conninfo:
    """A checked connection string."""

    def __init__(self, text: str, defaults: Mapping[str, str] | None = None) -> None:
        if len(text) > CONNINFO_CHARS_MAX:
            raise _invalid(f"it has more than {CONNINFO_CHARS_MAX} characters")
        self._text = text
        self._pairs = _parse(text)
        given = {name: value for name, value in dict(self._pairs).items() if value}
        self.values = {**(defaults or {}), **given}
        _check(self.values)
        self.addresses = _addresses(self.values)
        timeout = self.values.get("connect_timeout", DEFAULT_CONNECT_TIMEOUT_S)
        self.connect_timeout_s = _number("connect_timeout", timeout) or None

    @property
    def secrets(self) -> dict[str, str]:
        return {name: self.values[name] for name in SECRET_KEYWORDS if name in self.values}

    @property
    def without_secrets(self) -> str:
        if not any(value for name, value in self._pairs if name in SECRET_KEYWORDS):
            return self._text
        return format_keyword_string(without_secrets(self.values))

    @property
    def tls_parameters(self) -> dict[str, str]:
        return {"sslmode": "prefer"} | {
            name: value for name, value in self.values.items() if name.startswith("ssl")
        }

    @property
    def startup_parameters(self) -> dict[str, str]:
        values = self.values
        passed = {name: values[name] for name in ("user", "application_name", "options") if name in values}
        database = values.get("dbname", values["user"])
        return passed | {"database": database, "replication": "database"} | _SESSION_SETTINGS


def _invalid(reason: str, hint: str = "") -> SqlError:
    return sql_error(SqlState.SYNTAX_ERROR, f"invalid connection string: {reason}", hint=hint)


def _parse(text: str) -> list[tuple[str, str]]:
    try:
        if not text.startswith(SCHEMES):
            return parse_keyword_string(text)
        url = parse_url(text, UrlDialect.LIBPQ)
    except ValueError as error:
        raise _invalid(str(error)) from None
    omitted_port = "" if url.default_port == POSTGRES_PORT else str(url.default_port)
    hosts = ",".join(host for host, _ in url.hosts)
    ports = ",".join(port or omitted_port for _, port in url.hosts)
    return [("host", hosts), ("port", ports), *url.pairs]


def _check(values: Mapping[str, str]) -> None:
    for name, value in values.items():
        if name not in _KEYWORDS:
            raise _invalid(
                f'the keyword "{name}" is not supported', f"The keywords are {', '.join(_KEYWORDS)}."
            )
        if name in CHOICES and value not in CHOICES[name]:
            raise _invalid(f"{name} must be one of {', '.join(CHOICES[name])}")
        if "\0" in value:
            raise _invalid(f"{name} contains a zero byte")
    try:
        allowed_auth_methods(values.get("require_auth", ""))
    except ValueError as error:
        raise _invalid(str(error)) from None
    if "user" not in values:
        raise _invalid("it must name a user")
    if values.get("sslrootcert") == "system" and values.get("sslmode") != "verify-full":
        raise _invalid("sslrootcert=system needs sslmode=verify-full")
    if values.get("sslnegotiation") == "direct" and values.get("sslmode", "prefer") in _OPTIONAL_TLS_MODES:
        raise _invalid("sslnegotiation=direct needs sslmode=require, verify-ca or verify-full")


def _number(name: str, text: str) -> int:
    if not (text.isdecimal() and len(text) <= len(str(PORT_MAX)) and int(text) <= PORT_MAX):
        raise _invalid(f"{name} must be a whole number up to {PORT_MAX}")
    return int(text)


def _addresses(values: Mapping[str, str]) -> list[Address]:
    hosts = (values.get("hostaddr") or values.get("host", "")).split(",")
    names = values["host"].split(",") if "host" in values else hosts
    ports = values.get("port", "").split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    if any(not host or host.startswith(("/", "@")) for host in hosts):
        raise _invalid("it must name a TCP host")
    if not len(hosts) == len(names) == len(ports):
        raise _invalid("the lists of hosts and ports differ in length")
    return [
        Address(host, _number("port", port or str(POSTGRES_PORT)), name)
        for host, port, name in zip(hosts, ports, names, strict=True)
    ]
