"""Tests COPY, NOTIFY and bounded-staleness reads, alongside any workload and in a separate schema.

It loads numbered batches of rows with COPY, announces them with NOTIFY, and reads them back. Some loads contain a bad
line and are refused, and some are rolled back.

Invariants:
1. Every read shows a batch whole or not at all. An acknowledged batch exists at the end, and a refused one never does.
2. A read with bounded staleness shows every batch that was acknowledged longer ago than the staleness bound.
3. A listener is notified of a batch at most once, and only if it was committed. The notification of an acknowledged
   batch must arrive if neither the listener's nor the sender's process has died, and the sender's node was already in
   the cluster when the listener ran LISTEN.
4. A listener that has not been ended is notified of every committed batch of such a node, even if that node has died.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress
from random import Random
from typing import Final, NamedTuple, cast

from txndb.exceptions import OutcomeUnknownError, TxndbError
from txndb.sim.clients import Client, ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.options import WorldOptions
from txndb.sim.trace import Trace
from txndb.sql.session.api import CopyIn
from txndb.sql.session.notifications import Inbox
from txndb.sql.session.session import Session

ROWS: Final = 6
_TIMEOUT_US: Final = 20_000_000
_COUNTS: Final = "SELECT batch, count(*) FROM feed.rows {} GROUP BY batch"
_BOUNDS_US: Final = {
    "with_max_staleness('100ms')": 100_000,
    "with_max_staleness('2s')": 2_000_000,
    "follower_read_timestamp()": 6_000_000,
}
_HEARD_WITHIN_S: Final = 10


class _Acknowledged(NamedTuple):
    at_us: int
    sender: SimHost
    boots: int
    notified: bool


class Feed:
    """Loads batches of rows with COPY and NOTIFY, reads them with bounded staleness, and checks the results."""

    def __init__(
        self, hosts: list[SimHost], options: WorldOptions, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._hosts = hosts
        self._options = options
        self._trace = trace
        self._problem = problem
        self._loop = hosts[0].shared.loop
        self._first_nodes: set[int] = set()
        self._batches = 0
        self._acknowledged: dict[int, _Acknowledged] = {}
        self._refused: set[int] = set()
        self._listeners: list[tuple[SimConnection, Inbox]] = []
        self._announced: set[int] = set()
        """The batches whose transactions ran NOTIFY on one of the first nodes."""

    async def set_up(self, client: Client) -> None:
        """Create the table, and open a connection to every node that runs LISTEN."""
        await client.single("CREATE SCHEMA feed")
        await client.single("CREATE TABLE feed.rows (part INT, batch INT, PRIMARY KEY (part, batch))")
        await client.single(f"ALTER TABLE feed.rows SPLIT AT VALUES ({ROWS // 2})")
        for host in self._hosts:
            connection = SimConnection(host, _TIMEOUT_US)
            await connection.open()
            self._first_nodes.add(_node_id(host))
            self._listeners.append((connection, await connection.run(_listen)))

    async def copy(self, rng: Random) -> None:
        """Load one batch of rows with COPY through a random node, and record whether it was committed or refused."""
        self._batches += 1
        batch = self._batches
        host = rng.choice(self._hosts)
        end = rng.choice(("alone", "COMMIT", "COMMIT", "ROLLBACK"))
        lines = [f"{part}\t{batch}\n" for part in range(ROWS)] + ["no number\n"] * (rng.random() < 0.15)
        where = ""
        if batch % 2:  # Without WHERE, these rows would make the batch too large or violate the key.
            lines[1:1] = [f"{ROWS}\t{batch}\n", f"\\N\t{batch}\n"]
            where = f" WHERE part < {ROWS}"
        if not host.ready:
            return
        connection = SimConnection(host, _TIMEOUT_US)
        boots = host.boots
        node = _node_id(host)
        try:
            await connection.open()
            if end != "alone":
                await connection.execute("BEGIN")
                await connection.execute(f"NOTIFY feed, '{batch}'")
                if node in self._first_nodes:
                    self._announced.add(batch)
            await connection.run(
                lambda session: _copy(session, where, "".join(lines).encode(), rng.randrange(1, 30))
            )
            if end == "alone" or (await connection.execute(end)).tag == "COMMIT":
                notified = end != "alone" and node in self._first_nodes
                self._acknowledged[batch] = _Acknowledged(self._loop.now_us, host, boots, notified)
                self._trace.counts["copied"] += 1
            else:
                self._refused.add(batch)
        except (ConnectionLostError, OutcomeUnknownError):
            self._trace.counts["copy_lost"] += 1
        except TxndbError as error:
            self._refused.add(batch)
            self._must_be_expected(error)
        finally:
            connection.close()

    async def stale_read(self, rng: Random) -> None:
        """Read all batches with bounded staleness."""
        host = rng.choice(self._hosts)
        moment = rng.choice(list(_BOUNDS_US))
        if not host.ready:
            return
        # The reader's clock may be behind, and the writer's ahead.
        clock = self._options.clock
        before_us = self._loop.now_us - _BOUNDS_US[moment] - 4 * (clock.error_bound_us + clock.elsewhere_us)
        connection = SimConnection(host, _TIMEOUT_US)
        try:
            with suppress(ConnectionLostError):
                await connection.open()
                rows = (await connection.execute(_COUNTS.format(f"AS OF SYSTEM TIME {moment}"))).rows
                self._trace.counts["stale_reads"] += 1
                self._judge(f"a read at {moment}", dict(rows), before_us)
        except TxndbError as error:
            self._must_be_expected(error)
        finally:
            connection.close()

    def _must_be_expected(self, error: TxndbError) -> None:
        if error.code.startswith(("XX", "23")):
            self._problem(f"feed: {error.code} {error.message} {error.detail}")

    def _judge(self, what: str, counts: dict[int, int], before_us: int) -> None:
        for batch, count in counts.items():
            if count != ROWS or batch in self._refused:
                self._problem(
                    f"feed: {what} shows {count} rows of batch {batch}, which is partial or was refused"
                )
        for batch, acknowledged in self._acknowledged.items():
            if acknowledged.at_us < before_us and batch not in counts:
                self._problem(f"feed: {what} lacks batch {batch}, acknowledged at {acknowledged.at_us} us")

    async def check(self, client: Client) -> None:
        """Check the table and the notifications that listeners received, on a healed cluster."""
        counts = dict((await client.single(_COUNTS.format(""))).rows)
        self._judge("the last read", counts, self._loop.now_us)
        for _ in range(_HEARD_WITHIN_S):
            if self._unheard(counts):
                await asyncio.sleep(1)
        if unheard := self._unheard(counts):
            self._problem(f"feed: a listener was not notified of batches {unheard}")
        for connection, inbox in self._listeners:
            for batch, times in Counter(int(one.payload) for one in inbox.waiting).items():
                self._trace.counts["notifications_heard"] += 1
                if times > 1 or batch not in counts:
                    self._problem(
                        f"feed: batch {batch} was announced {times} times, and has {counts.get(batch)} rows"
                    )
            connection.close()

    def _unheard(self, committed: Container[int]) -> list[int]:
        due = [
            batch
            for batch, one in self._acknowledged.items()
            if one.notified and one.sender.ready and one.sender.boots == one.boots
        ]
        announced = [batch for batch in self._announced if batch in committed]
        unheard: set[int] = set()
        for listener, inbox in self._listeners:
            if not listener.broken:
                heard = {int(one.payload) for one in inbox.waiting}
                unheard |= set(due if inbox.loss else announced) - heard
        return sorted(unheard)


def _node_id(host: SimHost) -> int:
    return cast(NodeCore, host.core).node.node


async def _listen(session: Session) -> Inbox:
    await session.execute("LISTEN feed")
    return session.inbox


async def _copy(session: Session, where: str, data: bytes, chunk_bytes: int) -> None:
    copy = cast(CopyIn, (await session.execute(f"COPY feed.rows FROM STDIN{where}")).copy)
    for at in range(0, len(data), chunk_bytes):
        await copy.write(data[at : at + chunk_bytes])
    await copy.finish()
