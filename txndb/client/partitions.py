"""Reads the partitions of a snapshot as Arrow tables, from any process (rule U7).

Invariants:
1. A partition is returned whole or not at all. Reading it again gives the same rows, so any failed attempt is repeated.
2. The attempts go to the partition's replicas and then to the target's own hosts, each time to the next of them.
3. An advertised address may lead elsewhere on the reader's network. A connection to another cluster is never used.
"""

from __future__ import annotations

import errno
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import timedelta
from typing import Any, Final, TypeVar

import msgspec

from txndb.client.connection import Connection
from txndb.client.cursor import Cursor
from txndb.client.dataframes import has_fitted_decimals
from txndb.client.dial import AVOID_S, Dialer, TcpDialer
from txndb.client.errors import Error
from txndb.client.protocol_session import ConnectOptions, ProtocolSession
from txndb.client.routing import dialer_for, host_and_port, open_advertised
from txndb.client.target import Target
from txndb.client.waiting import BlockingWaiter, Waiter, finish
from txndb.client.wire import Wire
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire.wanted_node import CLUSTER_ID_PARAMETER, NODE_SETTING

T = TypeVar("T")
Address = tuple[str, int]

FIRST_PAUSE_S: Final = 0.05
PAUSE_S_MAX: Final = 2.0
_NODE_FAILURES: Final = frozenset((SqlState.ADMIN_SHUTDOWN, SqlState.TOO_MANY_CONNECTIONS))
_OIDS: Final = "SELECT name::regclass::oid FROM unnest(%s::text[]) WITH ORDINALITY t (name, n) ORDER BY n"
_PARTITIONS: Final = "SELECT table_name, condition, as_of, sql_addresses FROM pg_catalog.txndb_partitions"

_avoided_until_s: Final[dict[Address, float]] = {}
"""The advertised addresses that this process could not reach. Threads share it without a lock, as it is only a hint."""


class Source(msgspec.Struct, frozen=True):
    """How to connect to a database, and for how long to repeat a request after its first failure."""

    target: Target
    settings: dict[str, str]
    retry_s: float
    timeout_s: float | None = None
    """How long a node may be silent before the attempt counts as failed."""


class Partition(msgspec.Struct, frozen=True):
    """One row of `txndb_partitions`, with the id of the cluster that returned it."""

    table_name: str
    condition: str
    as_of: int
    replicas: tuple[Address, ...]
    cluster_id: str


def list_partitions(source: Source, tables: Sequence[str], hold: timedelta | None) -> list[list[Partition]]:
    """Take a snapshot, and return the partitions of each table. Names of the same table get the same partitions."""

    def ask(connection: Connection) -> list[list[Partition]]:
        cluster_id = connection.parameters.get(CLUSTER_ID_PARAMETER, "")
        oids = [oid for (oid,) in connection.execute(_OIDS, [list(tables)]).fetchall()]
        if hold is None:
            rows = connection.execute(f"{_PARTITIONS}(%s::oid[])", [oids]).fetchall()
        else:
            rows = connection.execute(f"{_PARTITIONS}(%s::oid[], %s::interval)", [oids, hold]).fetchall()
        by_name: dict[str, list[Partition]] = {}
        for name, condition, as_of, addresses in rows:
            replicas = tuple(filter(None, map(host_and_port, addresses)))
            by_name.setdefault(name, []).append(Partition(name, condition, as_of, replicas, cluster_id))
        by_oid = dict(zip(dict.fromkeys(oids), by_name.values(), strict=True))
        return [by_oid[oid] for oid in oids]

    return _retrying(source, (), "", ask)


def read_partition(
    source: Source, partition: Partition, columns: Sequence[str] | None, where: str = ""
) -> Any:
    """Return the named columns, or all, of the partition's rows that meet `where`, as a `pyarrow.Table`."""
    return _query(source, partition, _select_list(columns), where, Cursor.fetch_arrow_table)


def count_digits(
    source: Source, partition: Partition, columns: Sequence[str], where: str
) -> list[tuple[int, int]]:
    """Return the most digits before and after the point that each `numeric` column has in a partition."""
    counts = (
        f"coalesce(length(trunc(greatest(abs(min({name})), abs(max({name}))))::text), 0), "
        f"coalesce(max(scale({name})), 0)"
        for name in map(_quoted, columns)
    )
    (row,) = _query(source, partition, ", ".join(counts), where, Cursor.fetchall)
    return list(zip(row[::2], row[1::2], strict=True))


def describe_partition(
    source: Source, partition: Partition, columns: Sequence[str] | None, where: str = ""
) -> tuple[Any, list[bool]]:
    """Return the Arrow schema of an empty result, and for each column whether values decide its decimal type."""
    empty = msgspec.structs.replace(partition, condition="false")

    def describe(cursor: Cursor) -> tuple[Any, list[bool]]:
        fitted = [has_fitted_decimals(column, cursor.connection.loaders) for column in cursor.result_columns]
        return cursor.fetch_arrow_table().schema, fitted

    return _query(source, empty, _select_list(columns), where, describe)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _select_list(columns: Sequence[str] | None) -> str:
    return "*" if columns is None else ", ".join(map(_quoted, columns))


def _query(
    source: Source, partition: Partition, selected: str, where: str, fetch: Callable[[Cursor], T]
) -> T:
    sql = f"SELECT {selected} FROM {partition.table_name} AS OF SYSTEM TIME {partition.as_of}"
    sql += f" WHERE {partition.condition}"
    if where:
        sql += f" AND ({where}\n)"  # The line break ends a comment.
    return _retrying(
        source,
        partition.replicas,
        partition.cluster_id,
        lambda connection: fetch(connection.execute(sql)),
    )


def _retrying(
    source: Source, replicas: Sequence[Address], cluster_id: str, work: Callable[[Connection], T]
) -> T:
    """Run `work` on a new connection, and again at another node after each failure that is not the statement's own."""
    target = source.target
    settings = {NODE_SETTING: "0", **source.settings}  # This makes a node report the id of its cluster.
    deadline_s = None
    pause_s = FIRST_PAUSE_S
    attempt = 0
    while True:
        dialer = (
            dialer_for(target) if target.embedded else _ReplicaDialer(target, replicas, cluster_id, attempt)
        )
        try:
            waiter = BlockingWaiter() if source.timeout_s is None else _TimedWaiter(source.timeout_s)
            options = ConnectOptions(paramstyle="pyformat", autocommit=True, settings=settings)
            with closing(Connection(finish(ProtocolSession.open(dialer, waiter, options)))) as connection:
                return work(connection)
        except Error as error:
            if deadline_s is None:
                deadline_s = time.monotonic() + source.retry_s
            is_transient = (
                error.retryable or error.sqlstate.startswith("08") or error.sqlstate in _NODE_FAILURES
            )
            if not is_transient or time.monotonic() >= deadline_s:
                raise
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_S_MAX)
        attempt += 1


class _TimedWaiter(BlockingWaiter):
    """Gives a connection up when the server has been silent for a time. A frozen node enforces no timeout itself."""

    blocks = False

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._left_s = limit_s

    async def ready(self, sock: socket.socket, events: int, timeout_s: float | None) -> int:
        wait_s = self._left_s if timeout_s is None else min(timeout_s, self._left_s)
        occurred = await super().ready(sock, events, wait_s)
        self._left_s = self._limit_s if occurred else self._left_s - wait_s
        if self._left_s <= 0:
            self._left_s = self._limit_s  # The dialer may go on to another node.
            raise TimeoutError(errno.ETIMEDOUT, f"the server sent nothing for {self._limit_s:g} s")
        return occurred


class _ReplicaDialer:
    """A `Dialer` for one attempt. The number of the attempt chooses the first replica or host to try."""

    def __init__(self, target: Target, replicas: Sequence[Address], cluster_id: str, attempt: int) -> None:
        first = attempt % (len(replicas) + len(target.hosts))
        self._target = target
        # After a failure, an address that was unreachable may be the only way left.
        now_s = time.monotonic()
        self._replicas = [
            address
            for address in replicas[first:]
            if attempt or _avoided_until_s.get(address, now_s) <= now_s
        ]
        self._cluster_id = cluster_id
        self._current = TcpDialer(target, skipped=max(0, first - len(replicas)))

    @property
    def where(self) -> str:
        return self._current.where

    async def open(self, settings: dict[str, str], waiter: Waiter) -> Wire:
        for address in self._replicas:
            if opened := await open_advertised(self._target, address, self._cluster_id, settings, waiter):
                self._current, wire = opened
                return wire
            _avoided_until_s[address] = time.monotonic() + AVOID_S
        return await self._current.open(settings, waiter)

    def share(self, database: str = "", user: str = "") -> Dialer:
        return self._current.share(database, user)

    def close(self) -> None:
        """Do nothing, because this dialer holds no resources."""
