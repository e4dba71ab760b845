"""Parses the `target` argument of `connect`, which names an in-memory database, a data directory or a cluster."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qsl, unquote

import msgspec

from txndb.client.errors import InterfaceError
from txndb.client.keywords import KEYWORDS, TCP_OPTIONS, check_parameter
from txndb.client.tls_options import TlsOptions
from txndb.keyword_strings import parse_keyword_string

DEFAULT_PORT: Final = 7432
DEFAULT_USER: Final = "root"
DEFAULT_DATABASE: Final = "defaultdb"
CONNECT_TIMEOUT_S: Final = 10.0
_PORT_MAX: Final = 65535
_SCHEMES: Final = ("txndb://", "postgresql://", "postgres://")
_LIBPQ_PORT: Final = 5432
_KNOWN_KEYWORDS: Final = KEYWORDS | {"application_name", "client_encoding", "options", "database"}
_ADDRESS: Final = r"(?:[\w.-]++|\[[0-9a-fA-F:]++\]):\d++"
HOST_AND_PORT: Final = re.compile(rf"(?:[^/@]++@)?{_ADDRESS}(?:,{_ADDRESS})*+(?:/[^/?]*+)?(?:\?.*+)?$")
"""Matches a URL that lacks only its scheme."""


class Target(msgspec.Struct, frozen=True):
    """The database to connect to, with the login and the connection parameters. If `hosts` is empty, the database is
    embedded in this process, and is stored in the directory `path`, or in memory if `path` is None.
    """

    hosts: tuple[tuple[str, int], ...] = ()
    path: str | None = None
    user: str = DEFAULT_USER
    password: str = ""
    database: str = DEFAULT_DATABASE
    settings: tuple[tuple[str, str], ...] = ()
    connect_timeout_s: float | None = CONNECT_TIMEOUT_S
    session_attrs: str = "any"
    shuffled: bool = False
    keepalives: bool = True
    tcp_options: tuple[tuple[str, int], ...] = ()
    tls: TlsOptions = TlsOptions()
    names: tuple[str, ...] = ()
    """The name that each host's certificate must have, when `hostaddr` gives the addresses."""
    memory: str | None = None
    """The memory budget of an embedded node, such as "512MB"."""

    @property
    def embedded(self) -> bool:
        """Whether the database runs in this process."""
        return not self.hosts

    def with_login(self, database: str, user: str) -> Target:
        """Return this target with another database or user. An empty argument leaves its field unchanged."""
        return msgspec.structs.replace(self, database=database or self.database, user=user or self.user)


def parse_target(target: str | os.PathLike[str] | None) -> Target:
    """Parse a target. None or ":memory:" is in memory, a URL or a libpq connection string is a cluster, and anything
    else is a directory. A database that exists under the literal name always opens.
    """
    if target is None or target == ":memory:":
        return Target()
    text = os.fspath(target)
    for scheme in _SCHEMES:
        if text.startswith(scheme):
            return _parse_url(text[len(scheme) :], scheme)
    if not os.path.isdir(os.path.join(text, "engine")):
        if isinstance(target, str):
            if _is_keyword_string(text):
                return _parse_keywords(text)
            if HOST_AND_PORT.match(text):
                shown = _without_secrets(text)
                raise InterfaceError(
                    f"{shown!r} looks like the address of a server: "
                    f'write "txndb://{shown}" for the server, or "./{shown}" for a directory'
                )
        with suppress(ValueError):  # An invalid character is reported below.
            text = os.path.expanduser(text)
    if "://" in text:
        raise InterfaceError(
            f"invalid connection target {_without_secrets(text)!r}: use txndb://host:port/database or a directory"
        )
    try:
        return Target(path=os.path.realpath(text))
    except ValueError as error:  # a NUL character or a lone surrogate
        raise InterfaceError(f"{text!r} cannot be a directory: {error}") from None


def _is_keyword_string(text: str) -> bool:
    """Return whether the text begins with `name=`, and sets one of libpq's parameters somewhere."""
    *before_signs, _ = text.split("=")
    names = [part.split()[-1].lower() for part in before_signs if part.strip()]
    is_assignment = bool(names) and before_signs[0].strip().replace(".", "_").isidentifier()
    return is_assignment and not _KNOWN_KEYWORDS.isdisjoint(names)


def _without_secrets(url: str) -> str:
    """Return a URL for an error message, with its login and its parameters left out."""
    scheme, separator, rest = url.partition("://") if "://" in url else ("", "", url)
    _, at, location = rest.rpartition("@")
    address, question_mark, _ = location.partition("?")
    return f"{scheme}{separator}{'...@' if at else ''}{address}{'?...' if question_mark else ''}"


def _parse_keywords(text: str) -> Target:
    try:
        pairs = parse_keyword_string(text)
    except ValueError as error:
        raise InterfaceError(f"invalid connection string: {error}") from None
    if any(name != name.lower() and name.lower() in _KNOWN_KEYWORDS for name, _ in pairs):
        raise InterfaceError(
            "invalid connection string: write lower-case keywords, and separate them by spaces"
        )
    return _cluster_target("", pairs, _LIBPQ_PORT)


def _parse_url(rest: str, scheme: str) -> Target:
    rest, _, query = rest.partition("?")
    authority, _, database = rest.partition("/")
    credentials, at, host_list = authority.rpartition("@")
    user, _, password = credentials.partition(":") if at else ("", "", "")
    pairs = [("user", unquote(user)), ("password", unquote(password)), ("dbname", unquote(database))]
    pairs += parse_qsl(query, keep_blank_values=True)
    return _cluster_target(host_list, pairs, DEFAULT_PORT if scheme == "txndb://" else _LIBPQ_PORT)


def _cluster_target(host_list: str, pairs: list[tuple[str, str]], default_port: int) -> Target:
    given = {name: value for name, value in pairs if name in KEYWORDS and value}
    for name, value in given.items():
        check_parameter(name, value)
    settings = [pair for pair in pairs if pair[0] not in KEYWORDS]
    if fallback := given.get("fallback_application_name"):
        settings.insert(0, ("application_name", fallback))
    tcp_options = {option: int(given.get(name, 0)) for name, option in TCP_OPTIONS.items()}
    return Target(
        hosts=_hosts(host_list, given, default_port),
        user=given.get("user", DEFAULT_USER),
        password=given.get("password", ""),
        database=given.get("dbname", DEFAULT_DATABASE),
        settings=tuple(settings),
        connect_timeout_s=float(given.get("connect_timeout", CONNECT_TIMEOUT_S)) or None,
        session_attrs=given.get("target_session_attrs", "any"),
        shuffled=given.get("load_balance_hosts") == "random",
        keepalives=int(given.get("keepalives", 1)) != 0,
        tcp_options=tuple(pair for pair in tcp_options.items() if pair[1]),
        tls=TlsOptions.of(given),
        names=_names(host_list, given),
    )


def _hosts(host_list: str, given: dict[str, str], default_port: int) -> tuple[tuple[str, int], ...]:
    """Return the (host, port) pairs of a URL. As in libpq, the parameters `hostaddr`, `host` and `port` override the
    hosts and ports before the path, and a single port applies to all hosts.
    """
    written = [_host_and_port(part) for part in host_list.split(",")]
    named = given.get("hostaddr") or given.get("host")
    hosts = named.split(",") if named else [unquote(host) for host, _ in written]
    ports = given["port"].split(",") if "port" in given else [port for _, port in written]
    if len(ports) == 1:
        ports *= len(hosts)
    if len(ports) != len(hosts):
        raise InterfaceError(f"could not match {len(ports)} ports to {len(hosts)} hosts")
    for port in ports:
        if port and not (port.isdecimal() and 0 < int(port) <= _PORT_MAX):
            raise InterfaceError(f"{port!r} is not a port")
    return tuple(
        (host or "127.0.0.1", int(port or default_port)) for host, port in zip(hosts, ports, strict=True)
    )


def _names(host_list: str, given: dict[str, str]) -> tuple[str, ...]:
    written = [unquote(_host_and_port(part)[0]) for part in host_list.split(",")]
    names = given["host"].split(",") if "host" in given else written
    return tuple(names) if "hostaddr" in given and len(names) == len(given["hostaddr"].split(",")) else ()


def _host_and_port(part: str) -> tuple[str, str]:
    host, _, port = part[1:].partition("]") if part.startswith("[") else part.partition(":")
    return host, port.removeprefix(":") if part.startswith("[") else port
