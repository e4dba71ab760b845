"""Connects to the node that leads the bucket of a key, for the argument `route` of `connect` (rule N7).

A process reads `txndb_internal.buckets` at most once in `FRESH_S` for each cluster and tablespace, and computes buckets
itself. So most routed connections cost no more than others.

Invariants:
1. A leaseholder is dialed with the target's TLS options, so `verify-full` checks the name that the node advertises.
2. An advertised address may lead elsewhere on the client's network. A connection to another cluster is never used.
3. After any failure at the leaseholder, the target's own hosts are used, and only their errors are raised.
"""

from __future__ import annotations

import ipaddress
import time
from collections.abc import Hashable
from contextlib import closing, suppress
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from txndb.client.dial import AVOID_S, Dialer, TcpDialer, is_avoided
from txndb.client.embedded_dialer import EmbeddedDialer
from txndb.client.errors import Error, OperationalError, ProgrammingError
from txndb.client.target import Route, Target
from txndb.client.waiting import Waiter
from txndb.client.wire import Wire
from txndb.encoding.keys import group_bucket
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import frontend
from txndb.pgwire.wanted_node import CLUSTER_ID_PARAMETER, NODE_SETTING

FRESH_S: Final = 5.0
CONNECT_TIMEOUT_S: Final = 2.0
TABLES_MAX: Final = 256
_LEASEHOLDERS: Final = (
    "SELECT leaseholder, sql_address FROM txndb_internal.buckets WHERE tablespace = $1 ORDER BY bucket"
)


class Leaseholder(NamedTuple):
    """The node that leads a bucket, or 0 if none is known, and its host and port if it advertises them."""

    node: int = 0
    address: tuple[str, int] | None = None


class RoutingTable:
    """What this process knows about one tablespace. Threads share it without a lock, because it is only a hint."""

    def __init__(self) -> None:
        self.cluster_id = ""
        self.leaseholders = [Leaseholder()]
        self.stale_s = float("-inf")
        self.avoided_until_s: dict[tuple[str, int], float] = {}


_tables: Final[dict[Hashable, RoutingTable]] = {}


class RoutingDialer:
    """A `Dialer` that prefers the leaseholder of a key's bucket, also when a session reconnects."""

    def __init__(self, target: Target, route: Route) -> None:
        self._target = target
        self._route = route
        self._given = self._current = TcpDialer(target)

    @property
    def where(self) -> str:
        """The host in use, as user@host:port/database."""
        return self._current.where

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        """Log in to the leaseholder, or else to one of the target's hosts."""
        table = await self._fresh_table(settings, waiter)
        _, key = self._route
        bucket = group_bucket(key.bytes if isinstance(key, UUID) else key, len(table.leaseholders))
        node, address = table.leaseholders[bucket]
        settings = settings | {NODE_SETTING: str(node)}
        if address is not None and time.monotonic() < table.avoided_until_s.get(address, float("-inf")):
            address = None
        if address and (
            opened := await open_advertised(self._target, address, table.cluster_id, settings, waiter)
        ):
            self._current, wire = opened
            return wire
        # The setting is kept, because the given address may lead to the supervisor of the wanted node.
        wire = await self._given.open(settings, waiter)
        self._current = self._given
        if address is not None:  # The login is valid, so the address was at fault.
            table.avoided_until_s[address] = time.monotonic() + AVOID_S
            table.stale_s = float("-inf")
        return wire

    async def _fresh_table(self, settings: dict[str, str], waiter: Waiter) -> RoutingTable:
        target = self._target
        name = (target.hosts, target.names, target.tls, target.user, target.database, self._route[0])
        if name not in _tables and len(_tables) >= TABLES_MAX:
            _tables.clear()
        table = _tables.setdefault(name, RoutingTable())
        if time.monotonic() >= table.stale_s:
            if table.cluster_id:  # Other threads use the old table meanwhile.
                table.stale_s = time.monotonic() + FRESH_S
            wire = await self._given.share().open(settings | {NODE_SETTING: "0"}, waiter)
            # If an overloaded node refuses the query, the connection is made with what is known.
            with closing(wire), suppress(OperationalError):
                if cluster_id := wire.parameters.get(CLUSTER_ID_PARAMETER, ""):  # A pooler may send none.
                    table.leaseholders = await _read_leaseholders(wire, self._route[0])
                table.cluster_id = cluster_id
            table.stale_s = time.monotonic() + FRESH_S
        return table

    def share(self, database: str = "", user: str = "") -> RoutingDialer:
        """Return a dialer for another connection with the same route."""
        return RoutingDialer(self._target.with_login(database, user), self._route)

    def close(self) -> None:
        """Do nothing, because this dialer holds no resources."""


async def open_advertised(
    target: Target, address: tuple[str, int], cluster_id: str, settings: dict[str, str], waiter: Waiter
) -> tuple[TcpDialer, Wire] | None:
    """Log in at an address that a node advertises. Return None if that fails, or does not lead to the cluster."""
    if is_avoided(address) or (
        _is_local(address[0]) and not any(_is_local(host) for host, _ in target.hosts)
    ):
        return None
    name = dict(zip(target.hosts, target.names, strict=False)).get(address, "")
    timeout_s = min(target.connect_timeout_s or CONNECT_TIMEOUT_S, CONNECT_TIMEOUT_S)
    given_hosts = tuple(map(target.passfile_host, range(len(target.hosts))))
    dialer = TcpDialer(
        replace(
            target, hosts=(address,), names=(name,), connect_timeout_s=timeout_s, advertised_by=given_hosts
        ),
        fallback=target,
    )
    try:
        wire = await dialer.open(settings, waiter)
    except Error:
        return None
    if wire.parameters.get(CLUSTER_ID_PARAMETER) != cluster_id:
        wire.close()
        return None
    return dialer, wire


async def _read_leaseholders(wire: Wire, tablespace: str) -> list[Leaseholder]:
    """Return the leaseholder of each bucket. Raise 42704 if there is no such group."""
    request = frontend.parse("", _LEASEHOLDERS) + frontend.bind("", "", [tablespace.encode()], ())
    (result,) = await wire.roundtrip(request + frontend.execute("") + frontend.SYNC)
    if not result.rows:
        raise ProgrammingError(
            f'cannot route by tablespace "{tablespace}": there is no such group',
            sqlstate=SqlState.UNDEFINED_OBJECT,
        )
    return [
        Leaseholder(int(node or 0), host_and_port((address or b"").decode())) for node, address in result.rows
    ]


def host_and_port(address: str) -> tuple[str, int] | None:
    """Split an address that a node advertises, or return None if it is not one."""
    host, _, port = address.rpartition(":")
    return (host.strip("[]"), int(port)) if port.isdecimal() else None


def _is_local(host: str) -> bool:
    """Whether a host name means the machine on which it is used."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def dialer_for(target: Target) -> Dialer:
    """Return the right kind of dialer for a target. An embedded node leads every bucket, and needs no route."""
    if target.embedded:
        return EmbeddedDialer(target)
    return TcpDialer(target) if target.route is None else RoutingDialer(target, target.route)
