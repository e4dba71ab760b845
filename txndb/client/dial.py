"""Opens the driver's connections to one of the hosts in a URL.

Hosts are tried in order. A connection keeps using its host until that host fails. When it then reconnects, the failed
host is tried last. A host that a `Watchdog` has found frozen or cut off is tried last by all connections of the
process, because a pool would otherwise wait there for each new connection.
"""

from __future__ import annotations

import itertools
import random
import socket
import ssl
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from txndb.client.errors import Error, InterfaceError, OperationalError, from_fields, lost
from txndb.client.passwords import Login
from txndb.client.stored_passwords import StoredPassword, find_password
from txndb.client.target import Target
from txndb.client.transport import Transport, negotiate
from txndb.client.waiting import Waiter
from txndb.client.watchdog import ANSWER_BYTES, PING_TIMEOUT_S, PingResult, Watchdog, read_answer
from txndb.client.wire import Wire
from txndb.exceptions.sqlstate import SqlState
from txndb.host import platform, silence
from txndb.host.unix_sockets import socket_address
from txndb.pgwire.ping import node_of_process, ping_message
from txndb.pgwire.wanted_node import node_in_startup
from txndb.text.connection_strings import meets_session_attrs, session_attrs_in_turn
from txndb.text.session_state import REPORT_OPTION
from txndb.tls.tunnel import reason_of

APPLICATION_NAME: Final = "txndb"
_REFUSALS_PASSED: Final = frozenset(
    (SqlState.CANNOT_CONNECT_NOW, SqlState.ADMIN_SHUTDOWN, SqlState.TOO_MANY_CONNECTIONS)
)
"""The SQLSTATEs of a host that is running but not accepting connections. After these errors, the next host is tried."""
AVOID_S: Final = 30.0
"""How long an address at which a connection has failed is avoided."""

_avoided_until_s: Final[dict[tuple[str, int], float]] = {}


def is_avoided(address: tuple[str, int]) -> bool:
    """Return whether a connection of this process has recently found the host frozen or cut off."""
    return time.monotonic() < _avoided_until_s.get(address, float("-inf"))


class _PingedHost(NamedTuple):
    """The host at `position` in a target, as a `Watchdog` uses it."""

    target: Target
    position: int
    is_encrypted: bool
    peer: tuple[str, int] | None = None
    """The address of the session's node, because the host's name may stand for several."""

    def ping(self, process_id: int) -> PingResult:
        target = replace(
            self.target,
            hosts=(self.peer or self.target.hosts[self.position],),
            names=(self.target.host_name(self.position),),
            connect_timeout_s=PING_TIMEOUT_S,
        )
        with closing(_open_transport(0, target, self.is_encrypted, node_of_process(process_id))) as transport:
            transport.sock.sendall(transport.sealed(ping_message(process_id)))
            return read_answer(partial(transport.receive, ANSWER_BYTES))

    def avoid(self) -> None:
        _avoided_until_s[self.target.hosts[self.position]] = time.monotonic() + AVOID_S


def more_telling(earlier: Error | None, later: Error) -> Error:
    """Choose which of two connection errors to report. Return `later`, unless it is a connection failure (SQLSTATE
    class 08) and `earlier` is a server's refusal, such as "too many connections", which is more informative.
    """
    is_refusal = earlier is not None and earlier.sqlstate in _REFUSALS_PASSED
    return earlier if earlier is not None and is_refusal and later.sqlstate.startswith("08") else later


def open_socket(address: tuple[str, int], target: Target) -> socket.socket:
    """Connect to one host. A host that begins with a slash is the directory of a Unix socket."""
    host, port = address
    with ExitStack() as on_failure:
        if host.startswith("/"):
            if platform.WINDOWS:
                raise ConnectionError("Windows has no Unix sockets: specify a host")
            made = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            made.settimeout(target.connect_timeout_s)
            with socket_address(host, port) as path:
                made.connect(path)
        else:
            made = on_failure.enter_context(socket.create_connection(address, target.connect_timeout_s))
            _tune(made, target)
        on_failure.pop_all()
    return made


def _open_transport(index: int, target: Target, encrypted: bool, node: int) -> Transport:
    host = target.hosts[index][0]
    name = target.host_name(index)
    with ExitStack() as on_failure:
        sock = on_failure.enter_context(open_socket(target.hosts[index], target))
        tunnel = negotiate(sock, target.tls, name, node) if encrypted and not host.startswith("/") else None
        on_failure.pop_all()
    return Transport(sock, tunnel)


def _tune(sock: socket.socket, target: Target) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    platform.limit_blocking_receive(sock, silence.LOOK_S)
    if target.keepalives:
        silence.keep_probing(sock, unanswered_max=3)
    for option, value in target.tcp_options:
        platform.set_tcp_option(sock, option, value)


async def _authenticate(wire: Wire, target: Target, index: int, settings: dict[str, str]) -> None:
    """Start a session on the host at `index`, with a stored password if one is needed and the target has none."""
    stored = StoredPassword()

    def look_up(_: Login) -> str:
        nonlocal stored
        stored = find_password(target, index)
        try:
            stored.password.encode()
        except UnicodeError:
            raise InterfaceError(
                f"the password from {stored.source} is not valid UTF-8", sqlstate=SqlState.INVALID_PASSWORD
            ) from None
        return stored.password

    try:
        await wire.start(
            target.user,
            target.password,
            {"database": target.database, **settings},
            target.tls.channel_binding,
            require_auth=target.require_auth,
            find_password=look_up,
        )
    except OperationalError as error:
        if stored.password and error.sqlstate == SqlState.INVALID_PASSWORD:
            message = f"{error.message} (the password came from {stored.source})"
            raise from_fields(error.fields | {"M": message}) from None
        raise
    wire.stored_password = stored.password


class Dialer(Protocol):
    """Opens and logs in the connections of a `ProtocolSession`, both the first connection and those after a failure."""

    @property
    def where(self) -> str: ...
    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire: ...
    def share(self, database: str = "", user: str = "") -> Dialer: ...
    def close(self) -> None: ...


class TcpDialer:
    """A `Dialer` that connects to the hosts of a URL, and moves on to the next host when one fails."""

    def __init__(self, target: Target, *, skipped: int = 0, fallback: Target | None = None) -> None:
        """`skipped` is the number of hosts at the start of the URL that are tried last. `fallback` has the hosts to
        which the session would move, if those are not the target's.
        """
        self._target = target
        self._fallback = fallback or target
        self._first = random.randrange(len(target.hosts)) if target.shuffled else skipped
        self._opened = False

    @property
    def where(self) -> str:
        """The host in use, as user@host:port/database."""
        host, port = self._target.hosts[self._first]
        return f"{self._target.user}@{host}:{port}/{self._target.database}"

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        """Log in to the first host that answers. If none does, raise the most informative error."""
        hosts = self._target.hosts
        failure: Error | None = None
        order = [(self._first + self._opened + offset) % len(hosts) for offset in range(len(hosts))]
        order.sort(key=lambda position: is_avoided(hosts[position]))
        try:
            for session_attrs, index in itertools.product(
                session_attrs_in_turn(self._target.session_attrs), order
            ):
                try:
                    wire = await self._open_host(index, settings, waiter)
                    self._check_session_attrs(wire, index, session_attrs)
                except OSError as error:
                    host, port = hosts[index]
                    failure = more_telling(
                        failure,
                        lost(
                            f"cannot connect to {host}:{port}: {reason_of(error)}",
                            SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
                        ),
                    )
                except OperationalError as error:
                    if error.sqlstate not in _REFUSALS_PASSED and not error.sqlstate.startswith("08"):
                        raise
                    failure = more_telling(failure, error)
                else:
                    self._first = index
                    self._opened = True
                    return wire
            assert failure is not None
            raise failure
        finally:
            # Its traceback refers to this frame, and the cycle would keep a dropped connection open.
            del failure

    def _check_session_attrs(self, wire: Wire, index: int, session_attrs: str) -> None:
        wire.needs_primary = session_attrs in ("read-write", "primary")
        if not meets_session_attrs(session_attrs, wire.parameters):
            wire.close()
            host, port = self._target.hosts[index]
            raise lost(
                f"{host}:{port} does not meet target_session_attrs={session_attrs}",
                SqlState.SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
            )

    async def _open_host(self, index: int, settings: dict[str, str], waiter: Waiter) -> Wire:
        """Log in to one host. With sslmode `allow` or `prefer`, retry with TLS switched on or off if the first try
        fails in the TLS handshake or is refused by pg_hba.conf.
        """
        first, *second = self._target.tls.attempts
        try:
            return await self._log_in(index, first, settings, waiter)
        except (ssl.SSLError, OperationalError) as refusal:
            if not second or (isinstance(refusal, Error) and "pg_hba.conf" not in refusal.message):
                raise
            try:
                return await self._log_in(index, second[0], settings, waiter)
            except OperationalError as error:
                raise (refusal if "pg_hba.conf" in error.message else error) from None

    async def _log_in(self, index: int, encrypted: bool, settings: dict[str, str], waiter: Waiter) -> Wire:
        target = self._target
        node = node_in_startup(settings)
        transport = await waiter.call(
            lambda: _open_transport(index, target, encrypted, node), Transport.close
        )
        wire = Wire(
            transport.sock,
            lambda: _open_transport(index, target, transport.tunnel is not None, node),
            waiter,
            tunnel=transport.tunnel,
        )
        try:
            await _authenticate(wire, target, index, settings)
        except Error as error:
            if REPORT_OPTION not in settings or REPORT_OPTION not in error.message:
                raise
            # PgBouncer before 1.21 refuses a protocol option, instead of declining it.
            others = {name: value for name, value in settings.items() if name != REPORT_OPTION}
            return await self._log_in(index, encrypted, others, waiter)
        transport.sock.settimeout(None)
        if "txndb" in wire.parameters.get(
            "server_version", ""
        ):  # PostgreSQL would log each ping as an error.
            self._watch(wire, index, transport)
        return wire

    def _watch(self, wire: Wire, index: int, transport: Transport) -> None:
        """Give a connection a watchdog, if it has another host to go to."""
        address = self._target.hosts[index]
        is_encrypted = transport.tunnel is not None
        others = [
            _PingedHost(self._fallback, position, is_encrypted)
            for position, other in enumerate(self._fallback.hosts)
            if other != address
        ]
        if others:
            with suppress(OSError):  # The connection has broken already, which its first use will find.
                peer = None if address[0].startswith("/") else transport.sock.getpeername()[:2]
                own = _PingedHost(self._target, index, is_encrypted, peer)
                wire.watch(Watchdog(own, others, _PingedHost.ping, _PingedHost.avoid))

    def share(self, database: str = "", user: str = "") -> TcpDialer:
        """Return a dialer for another connection to the same cluster."""
        made = TcpDialer(self._target.with_login(database, user))
        if not self._target.shuffled:
            made._first = self._first
        return made

    def close(self) -> None:
        """Do nothing, because this dialer holds no resources."""
