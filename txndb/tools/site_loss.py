"""`txndb demo --standby`: loses a whole cluster under load, promotes its standby, and reports what that has cost.

The clients have one URL that names all nodes of both sites, and ask it for a node that accepts writes. A reader sums
the balances on the standby meanwhile. The result is `ok` if the total never changed, the promoted cluster has every
transfer that was acknowledged by the time that the promotion reports, and INSPECT finds nothing there.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import urlsplit

import msgspec

from txndb import aio
from txndb.aio import Connection
from txndb.client import InterfaceError, OperationalError
from txndb.sql.types.text.strings import quote_literal
from txndb.tools.demo import (
    ACCOUNTS,
    BALANCE,
    RECONNECT_S,
    begin_transfer,
    connect,
    open_accounts,
    scalar,
    total,
)
from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated

CLIENTS: Final = 6
READ_EVERY_S: Final = 0.5
DDL_EVERY_S: Final = 3.0
POLL_S: Final = 0.05
FIRST_COMMIT_TIMEOUT_S: Final = 60.0
_INTERRUPTIONS: Final = (OperationalError, InterfaceError)
_DDL: Final = (
    "CREATE TABLE IF NOT EXISTS statements AS SELECT id, balance FROM accounts",
    "CREATE INDEX IF NOT EXISTS by_balance ON statements (balance)",
    "ALTER TABLE transfers ADD COLUMN IF NOT EXISTS note text",
    "DROP TABLE IF EXISTS statements",
    "ALTER TABLE transfers DROP COLUMN IF EXISTS note",
)


class SiteLossResult(msgspec.Struct, frozen=True):
    """The results of one run, which `--json` prints."""

    transfers: int
    """The number of transfers that the first site has acknowledged."""
    lost_transfers: int
    lost_s: float
    """The time from the one through which the promoted cluster is complete to the loss of the first site."""
    first_commit_s: float
    """The time from the command to the first transfer that the second site has acknowledged."""
    missing_transfers: int
    """The lost ones that were acknowledged before the time that the promotion has reported."""
    standby_reads: int
    wrong_totals: int
    total_after: int
    inspect_problems: int
    ok: bool


class TwoSites:
    """A bank at one site, and its standby at another."""

    def __init__(
        self,
        first: LocalCluster,
        second: LocalCluster,
        location: str,
        tell: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._first = first
        self._second = second
        self._location = quote_literal(location)
        self._tell = tell
        self._rand = random.Random()
        self.acknowledged: dict[uuid.UUID, float] = {}
        """The wall time at which each transfer was acknowledged."""
        self._has_committed = asyncio.Event()
        self._totals: list[int] = []

    async def run(self, seconds: float) -> SiteLossResult:
        await self.start_backups()
        await self.start_standby()
        async with self.under_load():
            self._tell(f"Transferring for {seconds:g} s, with occasional DDL …")
            await asyncio.sleep(seconds)
            return await self.lose_first_site()

    async def start_backups(self) -> None:
        """Open the accounts, and wait until a continuous schedule has taken its full backup."""
        await asyncio.to_thread(wait_replicated, self._first.nodes)
        async with await connect(self._first.nodes[0]) as conn:
            await open_accounts(conn)
            await self._execute(
                conn, f"CREATE SCHEDULE continuous FOR BACKUP INTO {self._location} RECURRING '2 seconds'"
            )
            done = (
                "SELECT count(*) FROM txndb_internal.jobs WHERE job_type = 'BACKUP' AND status = 'succeeded'"
            )
            while True:
                if await scalar(conn, done):
                    return
                await asyncio.sleep(POLL_S)

    async def start_standby(self) -> None:
        await asyncio.to_thread(wait_replicated, self._second.nodes)
        async with await connect(self._second.nodes[0]) as conn:
            await self._execute(conn, f"RESTORE FROM LATEST IN {self._location} WITH follow")

    @asynccontextmanager
    async def under_load(self, *, reads_standby: bool = True) -> AsyncIterator[None]:
        """Run transfers and DDL at whichever site accepts writes."""
        work = [self._transfer(number) for number in range(CLIENTS)]
        tasks = [asyncio.create_task(one) for one in (*work, self._change_schema())]
        if reads_standby:
            tasks.append(asyncio.create_task(self._read_standby()))
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            for outcome in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(outcome, Exception):
                    raise outcome

    async def lose_first_site(self, *, is_forced: bool = False) -> SiteLossResult:
        """Kill the first site, promote the second, and check it."""
        self._tell("Killing all nodes of the first site with SIGKILL.")
        lost_at = time.time()
        await asyncio.to_thread(self._first.kill)
        async with await connect(self._second.nodes[0]) as conn:
            before = dict(self.acknowledged)
            self._has_committed.clear()
            began_at = time.time()
            promote = "ALTER CLUSTER PROMOTE WITH force" if is_forced else "ALTER CLUSTER PROMOTE"
            self._tell(f"  {promote}")
            row = await (await conn.execute(promote)).fetchone()
            assert row is not None
            complete_at = row[0].timestamp()
            await asyncio.wait_for(self._has_committed.wait(), FIRST_COMMIT_TIMEOUT_S)
            first_commit_at = min(at for name, at in self.acknowledged.items() if name not in before)
            kept = {name for (name,) in await (await conn.execute("SELECT id FROM transfers")).fetchall()}
            total_after = await total(conn)
            problems = len(await (await conn.execute("INSPECT DATABASE")).fetchall())
        lost = [at for name, at in before.items() if name not in kept]
        missing = sum(at <= complete_at for at in lost)
        wrong_totals = sum(one != ACCOUNTS * BALANCE for one in self._totals)
        return SiteLossResult(
            transfers=len(before),
            lost_transfers=len(lost),
            lost_s=round(max(0.0, lost_at - complete_at), 2),
            first_commit_s=round(first_commit_at - began_at, 2),
            missing_transfers=missing,
            standby_reads=len(self._totals),
            wrong_totals=wrong_totals,
            total_after=total_after,
            inspect_problems=problems,
            ok=bool(before)
            and total_after == ACCOUNTS * BALANCE
            and not (missing or wrong_totals or problems),
        )

    async def _execute(self, conn: Connection, sql: str) -> None:
        self._tell(f"  {sql}")
        await conn.execute(sql)

    async def _connect_to_primary(self, number: int) -> Connection:
        """Connect through a URL with all nodes of both sites. The client's number chooses the first of each."""
        nodes = [node for site in (self._first, self._second) for node in _rotated(site.nodes, number)]
        url = urlsplit(
            nodes[0].url_with(connect_timeout="5", libpq_env="0", target_session_attrs="read-write")
        )
        hosts = ",".join(urlsplit(node.url).netloc.rpartition("@")[2] for node in nodes)
        netloc = f"{url.netloc.rpartition('@')[0]}@{hosts}"
        return await aio.connect(url._replace(netloc=netloc).geturl(), autocommit=True)

    async def _transfer(self, number: int) -> None:
        while True:
            try:
                async with await self._connect_to_primary(number) as conn:
                    while True:
                        await self._transfer_once(conn)
            except _INTERRUPTIONS:
                await asyncio.sleep(RECONNECT_S)

    async def _transfer_once(self, conn: Connection) -> None:
        name = uuid.uuid4()
        try:
            await begin_transfer(conn, name, self._rand)
            await conn.execute("COMMIT")
        except OperationalError:
            await conn.execute("ROLLBACK")  # This fails too if the connection is lost.
        else:
            self.acknowledged[name] = time.time()
            self._has_committed.set()

    async def _change_schema(self) -> None:
        for sql in itertools.cycle(_DDL):
            await asyncio.sleep(DDL_EVERY_S)
            try:
                async with await self._connect_to_primary(0) as conn:
                    await conn.execute(sql)
            except _INTERRUPTIONS:
                return

    async def _read_standby(self) -> None:
        for node in itertools.cycle(self._second.nodes):
            async with await connect(node) as conn:
                self._totals.append(await total(conn))
            await asyncio.sleep(READ_EVERY_S)


def _rotated(nodes: list[LocalNode], count: int) -> list[LocalNode]:
    return nodes[count % len(nodes) :] + nodes[: count % len(nodes)]


def describe(result: SiteLossResult) -> list[tuple[str, str]]:
    """Return the result as (label, value) lines for display."""
    return [
        ("transfers at the first site", f"{result.transfers:,}"),
        ("lost with the site", f"{result.lost_transfers:,}, from its last {result.lost_s:.1f} s"),
        ("lost from before that time", f"{result.missing_transfers:,}"),
        ("promotion to first commit", f"{result.first_commit_s:.1f} s"),
        ("totals read on the standby", f"{result.standby_reads}, {result.wrong_totals} of them wrong"),
        ("total before / after", f"{ACCOUNTS * BALANCE:,} / {result.total_after:,}"),
        ("problems found by INSPECT", str(result.inspect_problems)),
    ]
