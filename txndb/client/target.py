"""Parses the `target` argument of `connect`, which names an in-memory database, a data directory or a cluster."""

from __future__ import annotations

import enum
import ipaddress
import os
import re
from contextlib import suppress
from typing import Final, TypeAlias
from uuid import UUID

import msgspec

from txndb.client import variables
from txndb.client.errors import InterfaceError
from txndb.client.keywords import KEYWORDS, TCP_OPTIONS, read_parameters
from txndb.client.service_file import read_service
from txndb.client.tls_options import TlsOptions
from txndb.text.connection_strings import (
    PORT_MAX,
    POSTGRES_PORT,
    SCHEMES,
    TXNDB_PORT,
    Url,
    UrlDialect,
    parse_keyword_string,
    parse_url,
)
from txndb.text.deferred_pattern import DeferredPattern

DEFAULT_HOST: Final = "127.0.0.1"
DEFAULT_PORT: Final = TXNDB_PORT
DEFAULT_USER: Final = "root"
DEFAULT_DATABASE: Final = "defaultdb"
CONNECT_TIMEOUT_S: Final = 10.0
_KNOWN_KEYWORDS: Final = KEYWORDS | {"application_name", "client_encoding", "options", "database"}
_HOST: Final = r"(?:[\w.-]++|\[[0-9a-fA-F:]++\])"
_ADDRESS: Final = rf"{_HOST}:\d++"
_HOSTS: Final = rf"{_HOST}(?::\d++)?(?:,{_HOST}(?::\d++)?)*+"
_DATABASE_AND_QUERY: Final = r"(?:/[^/?]*+)?(?:\?.*+)?$"
HOST_AND_PORT: Final = re.compile(rf"(?:[^/@]++@)?{_ADDRESS}(?:,{_ADDRESS})*+{_DATABASE_AND_QUERY}")
"""Matches a URL that lacks only its scheme."""
_HOST_LIST: Final = DeferredPattern(rf"(?:[^/@]++@)?(?=[^/?]*:\d){_HOSTS}{_DATABASE_AND_QUERY}")
"""Matches a URL that lacks its scheme and some of its ports."""
_LOGIN_AND_HOST: Final = DeferredPattern(
    rf"[^/:]++:(?!\\)(?:[^/]*@|.*@(?={_ADDRESS})){_HOSTS}{_DATABASE_AND_QUERY}", re.DOTALL
)
"""Matches a URL that has a password and lacks its scheme. If the password contains a slash, a port must follow."""
_HOST_NAME: Final = DeferredPattern(
    r"localhost|[\w.-]+\.(?:com|net|org|io|cloud|internal|localdomain|lan|svc|cluster\.local|example|invalid)",
    re.IGNORECASE,
)
"""Matches the host names that nobody would give to a directory, unlike `bank.db`."""
_BROKEN_URL: Final = DeferredPattern(
    r"\s*+(?:jdbc:)?(?:txndb|postgres(?:ql)?)(?:\+\w++)?:[/\\]", re.IGNORECASE
)
"""Matches a URL with a single slash after its scheme, which is also what `pathlib` makes of a correct one."""
_SCHEME: Final = DeferredPattern(r"\s*+(?:jdbc:)?[\w+.-]++:[/\\]++")
_PARAMETERS: Final = DeferredPattern(r"[?;].*", re.DOTALL)
_SEMICOLON_STRING: Final = DeferredPattern(r"[\w ]++=[^;]*+;")
_SEMICOLON_KEYWORD: Final = DeferredPattern(
    r"(?:^|;)\s*+(?:server|host|data source|dsn|database|user(?: ?id|name)?|uid|password|pwd)\s*+=",
    re.IGNORECASE,
)
"""Together, these two match the connection strings of ADO.NET and ODBC."""

TargetName: TypeAlias = str | bytes | os.PathLike[str] | os.PathLike[bytes]
Pairs: TypeAlias = list[tuple[str, str]]
Route: TypeAlias = tuple[str, int | str | UUID]
"""The name of a tablespace, and a group key in it."""


class Omitted(enum.Enum):
    """The default target of `connect`. None is no default, because it is also what an unset variable gives."""

    TARGET = enum.auto()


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
    route: Route | None = None
    """The key whose leaseholder is preferred to `hosts`."""
    require_auth: str = ""
    passfile: str = ""
    omits_host: bool = False
    """Whether `DEFAULT_HOST` stands for a host that the connection string leaves out."""
    advertised_by: tuple[tuple[str, int], ...] = ()
    """If `hosts` is an address that a cluster advertises, the hosts under which the password file lists the cluster."""
    uses_variables: bool = False
    """Whether libpq's environment variables count."""
    default_settings: tuple[tuple[str, str], ...] = ()
    """The session settings from the variables and the service file, which all others override."""

    @property
    def embedded(self) -> bool:
        """Whether the database runs in this process."""
        return not self.hosts

    def host_name(self, index: int) -> str:
        """Return the name of a host, or its address if it has no name."""
        return (self.names and self.names[index]) or self.hosts[index][0]

    def passfile_host(self, index: int) -> tuple[str, int]:
        """Return the name and the port under which the password file lists a host."""
        name = self.host_name(index)
        return "localhost" if self.omits_host and name == DEFAULT_HOST else name, self.hosts[index][1]

    def with_login(self, database: str, user: str) -> Target:
        """Return this target with another database or user. An empty argument leaves its field unchanged."""
        return msgspec.structs.replace(self, database=database or self.database, user=user or self.user)


def parse_target(target: TargetName | None, overrides: Pairs | None = None) -> Target:
    """Parse a target. None or ":memory:" is in memory, a URL or a libpq connection string is a cluster, and anything
    else is a directory. A database that exists under the literal name always opens.

    `overrides` are libpq's parameters, which replace those in the target. Without a target, they name a cluster.
    """
    if overrides is None:
        return _parse_name(target, [])
    if not target:
        return _cluster_target(Url([("", "")], [], DEFAULT_PORT), overrides)
    parsed = _parse_name(target, overrides)
    if not parsed.embedded:
        return parsed
    given = dict(overrides)
    database = given.pop("dbname", "")
    if given:
        raise InterfaceError(f"an embedded database has no server, so it cannot take {' or '.join(given)}")
    return parsed.with_login(database, "")


def _parse_name(target: TargetName | None, overrides: Pairs) -> Target:
    if target is None or target == ":memory:":
        return Target()
    text = os.fsdecode(target)
    if text.startswith(SCHEMES):
        return _cluster_target(_parse_url(text), overrides)
    if not os.path.exists(os.path.join(text, "engine")):
        if text == ":memory:":
            return Target()
        if not isinstance(target, os.PathLike):
            if _is_keyword_string(text):
                return _cluster_target(_parse_keywords(text), overrides)
            _check_directory_name(text)
        if _BROKEN_URL.match(text):
            raise _invalid_target(text)
        with suppress(ValueError):  # An invalid character is reported below.
            text = os.path.expanduser(text)
    if "://" in text:
        raise _invalid_target(text)
    try:
        return Target(path=os.path.realpath(text))
    except ValueError as error:  # a NUL character or a lone surrogate
        raise InterfaceError(f"{text!r} cannot be a directory: {error}") from None


def directory_hint(target: Target) -> str:
    """Return advice for a URL without a host, such as `txndb:///app.db`, whose database looks like a directory."""
    name = target.database
    if not target.omits_host or not (
        "." in name or "/" in name or os.path.isdir(os.path.join(name, "engine"))
    ):
        return ""
    return (
        "Without a host, the URL names a server on this machine, unlike in SQLAlchemy. "
        f"For an embedded database, pass only its directory: {name!r}."
    )


def parse_route(route: object) -> Route:
    """Validate the argument `route` of `connect`. A key of a subclass, such as an enum's member, loses its class."""
    match route:
        case (str(tablespace), int(key)) if not isinstance(key, bool):
            return tablespace, int(key)
        case (str(tablespace), str(key)):
            return tablespace, str.__str__(key)
        case (str(tablespace), UUID() as key):
            return tablespace, key
    raise InterfaceError(
        "route must be a pair of a tablespace's name and a key, which is an int, a str or a UUID"
    )


def _check_directory_name(text: str) -> None:
    """Raise `InterfaceError` with the remedy if the text was probably not meant as the name of a new directory."""
    if not text:
        raise InterfaceError(
            'the connection target is empty: write ":memory:" for a temporary database, or name a directory'
        )
    if _SEMICOLON_STRING.match(text) and _SEMICOLON_KEYWORD.search(text):
        raise InterfaceError(
            "a connection string with semicolons is not supported: "
            'write "host=... dbname=... user=... password=..." for a server, or put "./" before a directory'
        )
    is_address = (
        HOST_AND_PORT.match(text)
        or _HOST_LIST.match(text)
        or _LOGIN_AND_HOST.match(text)
        or _starts_with_host(text)
    )
    if is_address and not _SCHEME.match(text):
        shown = _without_secrets(text)
        raise InterfaceError(
            f"{shown!r} looks like the address of a server: "
            f'write "txndb://{shown}" for the server, or "./{shown}" for a directory'
        )


def _starts_with_host(text: str) -> bool:
    """Return whether the text is clearly a host name or an IP address, perhaps with a user and a database."""
    first = re.split("[/?,]", text)[0]
    if "/" in text and os.path.isdir(first):
        return False
    host = first.rpartition("@")[2]
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        is_email_address = "@" in first and host != "localhost"
        return bool(_HOST_NAME.fullmatch(host)) and not is_email_address
    return True


def _invalid_target(text: str) -> InterfaceError:
    return InterfaceError(
        f"invalid connection target {_without_secrets(text)!r}: use txndb://host:port/database or a directory"
    )


def _is_keyword_string(text: str) -> bool:
    """Return whether the text begins with `name=`, and sets one of libpq's parameters somewhere."""
    *before_signs, _ = text.split("=")
    names = [part.split()[-1].lower() for part in before_signs if part.strip()]
    is_assignment = bool(names) and before_signs[0].strip().replace(".", "_").isidentifier()
    return is_assignment and not _KNOWN_KEYWORDS.isdisjoint(names)


def _without_secrets(url: str) -> str:
    """Return a URL for an error message, with its login and its parameters left out."""
    scheme = match[0] if (match := _SCHEME.match(url)) else ""
    login, at, location = url.removeprefix(scheme).rpartition("@")
    if _PARAMETERS.search(login):  # The "@" may be within a parameter, so no part is safe to show.
        return f"{scheme}..."
    return f"{scheme}{'...@' if at else ''}{_PARAMETERS.sub('?...', location)}"


def _parse_keywords(text: str) -> Url:
    try:
        pairs = parse_keyword_string(text)
    except ValueError as error:
        raise InterfaceError(f"invalid connection string: {error}") from None
    if any(name != name.lower() and name.lower() in _KNOWN_KEYWORDS for name, _ in pairs):
        raise InterfaceError(
            "invalid connection string: write lower-case keywords, and separate them by spaces"
        )
    return Url([("", "")], pairs, POSTGRES_PORT)


def _parse_url(text: str) -> Url:
    try:
        return parse_url(text, UrlDialect.DRIVER)
    except ValueError as error:
        raise InterfaceError(f"invalid URL: {error}") from None


def _cluster_target(url: Url, overrides: Pairs) -> Target:
    given = read_parameters(url) | read_parameters(Url([], overrides, url.default_port))
    uses_variables = variables.are_enabled(given)
    defaults, default_settings = _read_defaults(url, given, uses_variables=uses_variables)
    given = defaults | given
    hosts = _hosts(url, given)
    if uses_variables and any(host.startswith("/") for host, _ in hosts):
        variables.check_required_peer()
    settings = [pair for pair in url.pairs if pair[0] not in KEYWORDS]
    if fallback := given.get("fallback_application_name"):
        default_settings.setdefault("application_name", fallback)
    tcp_options = {option: int(given.get(name, 0)) for name, option in TCP_OPTIONS.items()}
    return Target(
        hosts=tuple((host or DEFAULT_HOST, port) for host, port in hosts),
        user=given.get("user", DEFAULT_USER),
        password=given.get("password", ""),
        database=given.get("dbname", DEFAULT_DATABASE),
        settings=tuple(settings),
        connect_timeout_s=max(0.0, float(given.get("connect_timeout", CONNECT_TIMEOUT_S))) or None,
        session_attrs=given.get("target_session_attrs", "any"),
        shuffled=given.get("load_balance_hosts") == "random",
        keepalives=int(given.get("keepalives", 1)) != 0,
        tcp_options=tuple(pair for pair in tcp_options.items() if pair[1] > 0),
        tls=TlsOptions.of(given),
        names=_names(url, given),
        require_auth=given.get("require_auth", ""),
        passfile=given.get("passfile", ""),
        omits_host=not all(host for host, _ in hosts),
        uses_variables=uses_variables,
        default_settings=tuple(default_settings.items()),
    )


def _read_defaults(
    url: Url, given: dict[str, str], *, uses_variables: bool
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the parameters and the session settings that the service file and the variables add to a URL."""
    known = dict(given)
    if hosts := "".join(host for host, _ in url.hosts):
        known.setdefault("host", hosts)
    if ports := "".join(port for _, port in url.hosts):
        known.setdefault("port", ports)
    defaults: dict[str, str] = {}
    settings = variables.read_settings() if uses_variables else {}
    if service := given.get("service") or (uses_variables and os.environ.get("PGSERVICE")):
        pairs = read_service(service, uses_variables=uses_variables)
        settings |= {name: value for name, value in pairs if name not in KEYWORDS}
        skipped = {*known, "hostaddr"} if "host" in known else set(known)
        listed = read_parameters(Url([], pairs, url.default_port))
        defaults = {name: value for name, value in listed.items() if name not in skipped}
    if uses_variables:
        defaults |= variables.read_variables(known | defaults)
    return defaults, settings


def _hosts(url: Url, given: dict[str, str]) -> tuple[tuple[str, int], ...]:
    """Return the (host, port) pairs of a URL. As in libpq, the parameters `hostaddr`, `host` and `port` override the
    hosts and ports before the path, and a single port applies to all hosts.
    """
    named = given.get("hostaddr") or given.get("host")
    hosts = named.split(",") if named else [host for host, _ in url.hosts]
    ports = given["port"].split(",") if "port" in given else [port for _, port in url.hosts]
    if len(ports) == 1:
        ports *= len(hosts)
    if len(ports) != len(hosts):
        raise InterfaceError(f"could not match {len(ports)} ports to {len(hosts)} hosts")
    for port in ports:
        if port and not (port.isdecimal() and 0 < int(port) <= PORT_MAX):
            raise InterfaceError(f"{port!r} is not a port")
    return tuple((host, int(port or url.default_port)) for host, port in zip(hosts, ports, strict=True))


def _names(url: Url, given: dict[str, str]) -> tuple[str, ...]:
    names = given["host"].split(",") if "host" in given else [host for host, _ in url.hosts]
    return tuple(names) if "hostaddr" in given and len(names) == len(given["hostaddr"].split(",")) else ()
