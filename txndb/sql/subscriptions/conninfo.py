"""Parses a subscription's connection string, in either of libpq's syntaxes (rule X27).

Unlike the driver, this takes nothing from the environment and refuses unknown keywords. Errors quote no value, because
a misplaced quote can turn any value into a part of the password (rule X28).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote

from txndb.errors import SqlError, sql_error
from txndb.keyword_strings import parse_keyword_string
from txndb.sqlstate import SqlState

CONNINFO_CHARS_MAX: Final = 8192
DEFAULT_PORT: Final = "5432"
DEFAULT_CONNECT_TIMEOUT_S: Final = "10"
_PORT_MAX: Final = 65535
_SECRETS: Final = ("password", "sslpassword")
_CHOICES: Final = {
    "sslmode": ("disable", "prefer", "require", "verify-ca", "verify-full"),
    "channel_binding": ("disable", "prefer", "require"),
}
_KEYWORDS: Final = (
    *("host", "hostaddr", "port", "dbname", "user", "connect_timeout", "application_name", "options"),
    *("sslrootcert", "sslcert", "sslkey", "sslcrl", *_CHOICES, *_SECRETS),
)
_SESSION_SETTINGS: Final = {
    "client_encoding": "UTF8",
    "datestyle": "ISO",
    "intervalstyle": "postgres",
    "extra_float_digits": "3",
    "search_path": "pg_catalog",
    "standard_conforming_strings": "on",
    "row_security": "off",
    "statement_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
}
"""These make values unambiguous (rule X24). A policy that would hide rows from a copy causes an error instead."""

_URL: Final = re.compile(r"postgres(?:ql)?://(?:([^@/]*+)@)?([^@/?]*+)(?:/([^@?]*+))?(?:\?(.*+))?", re.DOTALL)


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
        self._pairs = list(_parse_url(text) if text.startswith("postgres") else _parse_keywords(text))
        given = {name: value for name, value in dict(self._pairs).items() if value}
        self.values = {**(defaults or {}), **given}
        _check(self.values)
        self.addresses = _addresses(self.values)
        timeout = self.values.get("connect_timeout", DEFAULT_CONNECT_TIMEOUT_S)
        self.connect_timeout_s = _number("connect_timeout", timeout) or None

    @property
    def secrets(self) -> dict[str, str]:
        return {name: self.values[name] for name in _SECRETS if name in self.values}

    @property
    def without_secrets(self) -> str:
        if not any(value for name, value in self._pairs if name in _SECRETS):
            return self._text
        return " ".join(
            f"{name}={_quote(value)}" for name, value in self.values.items() if name not in _SECRETS
        )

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


def _quote(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace("'", "\\'")
    return value if escaped.split() == [value] else f"'{escaped}'"


def _parse_keywords(text: str) -> list[tuple[str, str]]:
    try:
        return parse_keyword_string(text)
    except ValueError as error:
        raise _invalid(str(error)) from None


def _parse_url(text: str) -> Iterator[tuple[str, str]]:
    match = _URL.fullmatch(text)
    if match is None:
        raise _invalid(
            "the URL is malformed", "Percent-encode special characters, such as @ and / in a password."
        )
    credentials, authority, database, query = match.groups("")
    user, _, password = credentials.partition(":")
    hosts, ports = zip(*map(_split_port, authority.split(",")), strict=True)
    parts = {
        "host": ",".join(hosts),
        "port": ",".join(ports),
        "dbname": database,
        "user": user,
        "password": password,
    }
    yield from ((name, unquote(value)) for name, value in parts.items())
    for parameter in filter(None, query.split("&")):
        name, separator, value = parameter.partition("=")
        if not separator:
            raise _invalid("a parameter of the URL has no value")
        yield unquote(name), unquote(value)


def _split_port(text: str) -> tuple[str, str]:
    host, _, port = text[1:].partition("]") if text.startswith("[") else text.partition(":")
    return host, port.removeprefix(":")


def _check(values: Mapping[str, str]) -> None:
    for name, value in values.items():
        if name not in _KEYWORDS:
            raise _invalid(
                f'the keyword "{name}" is not supported', f"The keywords are {', '.join(_KEYWORDS)}."
            )
        if name in _CHOICES and value not in _CHOICES[name]:
            raise _invalid(f"{name} must be one of {', '.join(_CHOICES[name])}")
        if "\0" in value:
            raise _invalid(f"{name} contains a zero byte")
    if "user" not in values:
        raise _invalid("it must name a user")
    if values.get("sslrootcert") == "system" and values.get("sslmode") != "verify-full":
        raise _invalid("sslrootcert=system needs sslmode=verify-full")


def _number(name: str, text: str) -> int:
    if not (text.isdecimal() and len(text) <= len(str(_PORT_MAX)) and int(text) <= _PORT_MAX):
        raise _invalid(f"{name} must be a whole number up to {_PORT_MAX}")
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
        Address(host, _number("port", port or DEFAULT_PORT), name)
        for host, port, name in zip(hosts, ports, names, strict=True)
    ]
