"""Consumes the bank's slot at changing nodes, and judges the stream.

After each new transaction, the mirror must equal the tables as of that commit. A transaction that is sent again must be
identical, and none may appear below a position that the stream has passed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager
from functools import partial
from random import Random
from typing import Any, Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire.replication import Keepalive, StatusUpdate, parse_publisher_message
from txndb.sim.clients import Client, ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import SHORT_VERSIONS_US
from txndb.sim.operators.streams.bank import TIMEOUT_US, Bank
from txndb.sim.operators.streams.mirror import Change, Decoder, Mirror, StreamViolationError, Tables, require
from txndb.sim.replication_link import ReplicationLink
from txndb.sim.trace import Trace
from txndb.sql.replication.positions import done_us, end_of
from txndb.sql.session.modes import use_snapshot
from txndb.sql.session.session import Session
from txndb.sql.types.lsn import format_lsn, parse_lsn

WRITERS: Final = 3
CONNECTION_US: Final = 60_000_000
SILENCE_S: Final = 1.5
CATCH_UP_S: Final = 120.0
CUT_SHARE: Final = 0.02
"""The probability that the connection is cut after a message."""
TAKEOVER_SHARE: Final = 0.1
NEVER: Final = 2**64
_START: Final = "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names 'bank')"
_CURRENT_LSN: Final = "SELECT pg_current_wal_lsn()::text"
_WRONG_ERRORS: Final = (SqlState.INTERNAL_ERROR, SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, "42", "22", "72")


async def _read_tables(session: Session) -> Tables:
    tables: Tables = {}
    block = session.transactions.current
    assert block is not None
    catalog = await block.catalog_use.current_catalog()
    database_id = session.context.info.database_id
    schema = catalog.schema("streamed", database_id)
    assert schema is not None
    for name in [table.name for table in catalog.tables(database_id) if table.schema_id == schema.id]:
        if rows := (await session.execute(f"SELECT k, v::int, u FROM streamed.{name}")).rows:
            tables[name] = {row[0]: row for row in rows}
    return tables


async def _read_tables_at(position: int, session: Session) -> Tables:
    await session.execute("BEGIN")
    assert session.transactions.current is not None
    await use_snapshot(session.transactions, session.transactions.current, end_of(done_us(position)))
    return await _read_tables(session)


class StreamActor:
    """Runs the bank's writers and the consumer."""

    def __init__(
        self, hosts: list[SimHost], rng: Random, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._hosts = hosts
        self._rng = rng
        self._trace = trace
        self._problem = problem
        self._bank = Bank(hosts)
        self._slot_count = 0
        self._mirror: Mirror | None = None
        self._position = 0
        self._confirmed = 0
        self._transactions: dict[int, list[Change]] = {}
        self._is_disturbed = True

    async def set_up(self, client: Client) -> None:
        await self._bank.set_up(client)

    def activities(self) -> list[Coroutine[Any, Any, None]]:
        """Return the work that runs during the faults, until it is canceled."""
        writers = [self._bank.keep_writing(Random(self._rng.random())) for _ in range(WRITERS)]
        return [*writers, self._follow(until=NEVER)]

    async def check(self, client: Client) -> None:
        """Read the rest of the stream from the healed cluster."""
        self._is_disturbed = False
        ((text,),) = (await client.single(_CURRENT_LSN)).rows
        try:
            async with asyncio.timeout(CATCH_UP_S):
                await self._follow(until=parse_lsn(text))
        except TimeoutError:
            self._problem(f"stream: it has not reached {text} from {format_lsn(self._position)}")
        if self._mirror is not None and (missing := self._bank.events - self._mirror.events):
            self._problem(f"stream: the acknowledged events {sorted(missing)} were not sent")

    @contextmanager
    def _surviving_faults(self) -> Iterator[None]:
        try:
            yield
        except (ConnectionLostError, TimeoutError):
            self._trace.counts["stream_lost"] += 1
        except StreamViolationError as error:
            self._problem(f"stream: {error}")
        except TxndbError as error:
            self._trace.counts[f"stream_{error.code}"] += 1
            if error.code.startswith(_WRONG_ERRORS):
                self._problem(f"stream: {error.code} {error.message} {error.detail}")

    async def _follow(self, until: int) -> None:
        while self._position < until:
            await asyncio.sleep(self._rng.random() * 0.2)
            host = self._rng.choice(self._hosts)
            if host.ready:
                with self._surviving_faults(), closing(ReplicationLink(host, CONNECTION_US)) as link:
                    await link.sql.open()
                    await (self._copy(link) if self._mirror is None else self._stream(host, link, until))

    async def _copy(self, link: ReplicationLink) -> None:
        self._slot_count += 1
        await link.sql.execute("BEGIN READ ONLY")
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            created = await link.command(
                f"CREATE_REPLICATION_SLOT s{self._slot_count} LOGICAL pgoutput USE_SNAPSHOT"
            )
        except TxndbError as error:
            # A slot protects nothing until it commits, which faults can delay beyond the versions' short lifetime.
            if error.code == SqlState.SNAPSHOT_TOO_OLD and loop.time() - began_s > SHORT_VERSIONS_US / 1e6:
                return
            raise
        self._mirror = Mirror(await link.sql.run(_read_tables))
        self._position = self._confirmed = parse_lsn(created.rows[0][1])
        self._bank.is_recording = True

    async def _stream(self, host: SimHost, link: ReplicationLink, until: int) -> None:
        start = self._rng.choice((0, self._confirmed, self._position))
        link.start(_START.format(f"s{self._slot_count}", format_lsn(start)))
        decoder = Decoder()
        changes: list[Change] = []
        passed = 0
        taken_over_at = NEVER
        while self._position < until and not (self._is_disturbed and self._rng.random() < CUT_SHARE):
            async with asyncio.timeout(SILENCE_S if self._is_disturbed else None):
                message = parse_publisher_message(await link.receive())
            if isinstance(message, Keepalive):
                passed = max(passed, message.lsn)
                if passed >= until:
                    await self._compare(host, passed)
                elif self._is_disturbed and self._rng.random() < TAKEOVER_SHARE:
                    taken_over_at = min(taken_over_at, await self._try_takeover())
            elif message.payload.startswith(b"B"):
                changes = []
            elif message.payload.startswith(b"C"):
                require(
                    message.lsn > max(passed, start),
                    f"{changes} came after the stream had passed their commit",
                )
                passed = message.lsn
                await self._on_commit(host, passed, changes)
            else:
                changes += decoder.decode(message.lsn, message.payload)
            require(passed <= taken_over_at, "a reader went on after another had taken the slot")
            self._position = max(self._position, passed)
            if self._rng.random() < 0.1:
                self._confirmed = self._position
                link.send(StatusUpdate(0, self._confirmed, 0, 0, wants_reply=True).encode())

    async def _try_takeover(self) -> int:
        """Use the slot from another session. If that is allowed, return a position that its reader must not pass."""
        host = self._rng.choice(self._hosts)
        if host.ready:
            with self._surviving_faults(), closing(SimConnection(host, TIMEOUT_US)) as connection:
                await connection.open()
                self._confirmed = self._position
                await connection.execute(
                    f"SELECT pg_replication_slot_advance('s{self._slot_count}', '{format_lsn(self._position)}')"
                )
                return parse_lsn((await connection.execute(_CURRENT_LSN)).rows[0][0])
        return NEVER

    async def _on_commit(self, host: SimHost, end_lsn: int, changes: list[Change]) -> None:
        assert self._mirror is not None
        if end_lsn <= self._position:
            self._trace.counts["stream_replays"] += 1
            earlier = self._transactions.get(end_lsn)
            require(changes == earlier, f"a replay has {changes} instead of {earlier}")
            return
        lsns = [change.lsn for change in changes]
        require(
            len(set(lsns)) == len(lsns) and all(lsn % 2 for lsn in lsns),
            f"{changes} do not have distinct, odd LSNs",
        )
        self._trace.counts["stream_transactions"] += 1
        self._transactions[end_lsn] = changes
        self._position = end_lsn
        self._mirror.apply(changes)
        await self._compare(host, end_lsn)

    async def _compare(self, host: SimHost, position: int) -> None:
        """Compare the mirror with the tables, unless a fault prevents reading them."""
        assert self._mirror is not None
        if host.ready:
            with self._surviving_faults(), closing(SimConnection(host, TIMEOUT_US)) as connection:
                await connection.open()
                self._mirror.compare(await connection.run(partial(_read_tables_at, position)))
                self._trace.counts["stream_comparisons"] += 1
