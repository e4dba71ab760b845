"""Runs a standby beside the simulated cluster, and checks it under faults of both sites and of their location.

1. Every snapshot of the standby equals the source at that snapshot's position, as stored keys and through SQL.
2. Positions never go back, and the standby accepts no write.
3. The run ends with a forced or a plain promotion at a random moment, or with a planned switch. A plain promotion
   reaches all that the location had when it began, and a planned switch loses nothing.
4. The promoted cluster fills new tables and collects garbage while late ingests arrive. Its copied data must still
   equal the source at the reported time, and pass INSPECT.

The source keeps its versions from the last position that was compared, so that it can serve as the reference.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis import Nemesis
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import WorldOptions
from txndb.sim.schedule import Schedule
from txndb.sim.seeds import derive
from txndb.sim.standby.changes import DATABASE, SET_UP, draw_change, draw_last_write, draw_transfer
from txndb.sim.standby.comparison import read_as_client, read_stored, stored_difference
from txndb.sim.standby.sessions import INTERRUPTIONS, NotYetError, Sessions
from txndb.sim.standby.site import LATE_INGEST_S_MAX, FaultyBucket, Supervisor, second_site
from txndb.sql.backup.archive import MANIFEST, decode_page
from txndb.sql.backup.links import name_prefix
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, set_hold
from txndb.sql.catalog.store import STANDBY_KEY
from txndb.sql.ddl.index_data.garbage import collect_garbage
from txndb.sql.jobs.standby_state import StandbyState, read_standby_state
from txndb.sql.session.session import Session
from txndb.storage.history import Period

LOCATION: Final = "continuous"
NODE_FAULTS: Final = (
    "kill",
    "kill_leader",
    "power",
    "pause",
    "pause",
    "pause_leader",
    "blackout",
    "stall",
    "full",
)
LINK_FAULTS: Final = ("isolate", "isolate_first", "halves", "one_way", "clog", "reset")
"""These are the faults of the second site. None loses a machine for good."""
_HOLDER: Final = 999
"""The node id under which the source's versions are held."""
_WRITES: Final = (
    "UPDATE accounts SET balance = balance + 1",
    "INSERT INTO ledger (amount) VALUES (0)",
    "SELECT nextval('tickets')",
    "SELECT * FROM accounts FOR UPDATE",
    "SELECT lo_create(0)",
    "CREATE TEMP TABLE scratch (id int)",
    "CREATE TABLE copied AS TABLE accounts",
)


class Ending(enum.Enum):
    FORCED = "ALTER CLUSTER PROMOTE WITH force"
    PLAIN = "ALTER CLUSTER PROMOTE"
    PLANNED = "ALTER CLUSTER DEMOTE"


class StandbyActor:
    """Plays the operator and the applications of both sites."""

    def __init__(self, first: list[SimHost], options: WorldOptions, problem: Callable[[str], None]) -> None:
        shared = first[0].shared
        self._rng = rng = derive(options.seed, "standby")
        self._problem: Callable[[str], None] = lambda text: problem(f"standby: {text}")
        self._sessions = Sessions(rng, self._problem)
        self._counts = shared.trace.counts
        self._files: dict[str, bytes] = {}
        self._buckets = FaultyBucket(LOCATION, self._files), FaultyBucket(LOCATION, self._files)
        shared.buckets[LOCATION] = self._buckets[0]
        self._first = first
        self.hosts = second_site(shared, rng.choice((1, 3, 3)), {LOCATION: self._buckets[1]})
        self._supervisor = Supervisor(self.hosts, derive(options.seed, "late ingests"), problem)
        own = replace(options, fault_lasts_us=rng.choice((500_000, 2_500_000)), schedule=None)
        self._scene = Scene(shared.loop, self.hosts, self.hosts[0].shared.network, own, rng)
        kinds = NODE_FAULTS + LINK_FAULTS * (len(self.hosts) > 1)
        self._nemesis = Nemesis(self._scene, Schedule(shared.loop, own, "second site", kinds, 2_000_000))
        self._has_faults = options.has_faults
        self._ending = Ending[options.standby_ending] if options.standby_ending else rng.choice(list(Ending))
        self._promotes_after_s = rng.random() * 1.5 * options.seconds
        self._position = 0
        self._required_name = ""
        """The latest backup that the location had before a promotion was first tried. No write is tried after that."""
        self._writing = asyncio.Lock()

    # --- the phases of a run

    async def set_up(self) -> None:
        for host in self.hosts:
            host.start()
            await self._supervisor.has_started.wait()
            self._supervisor.has_started.clear()
        await self._sessions.run(self._first, [f"CREATE DATABASE {DATABASE}"], "defaultdb")
        await self._sessions.run(self._first, SET_UP)
        await self._hold_versions(Timestamp(1))
        encryption = self._rng.choice(("", f", encryption_key = '{'5a' * 32}'"))
        schedule = (
            f"CREATE SCHEDULE continuous FOR BACKUP INTO '{LOCATION}' WITH {encryption[2:] or 'unencrypted'} "
            "RECURRING '1 second' FULL BACKUP '20 seconds' WITH SCHEDULE OPTIONS retention = '90 seconds'"
        )
        await self._sessions.run(self._first, [schedule])
        follow = f"RESTORE FROM LATEST IN '{LOCATION}' WITH follow, detached{encryption}"
        await self._sessions.persist(
            "begin to follow", lambda: self._sessions.run(self.hosts, [follow], "defaultdb")
        )

    def activities(self) -> list[Coroutine[Any, Any, None]]:
        """Return the work that runs during the faults, until it is cancelled."""
        return [
            self._sessions.repeat(0.15, lambda: self._sessions.run(self._first, draw_change(self._rng))),
            self._sessions.repeat(0.2, lambda: self._sessions.run(self._first, draw_transfer(self._rng))),
            self._sessions.repeat(0.7, self._compare),
            self._sessions.repeat(1.5, self._try_write),
            self._promote_at_random(),
            *(
                (self._nemesis.run(), self._sessions.repeat(2.0, self._disturb_location))
                if self._has_faults
                else ()
            ),
        ]

    async def settle(self) -> None:
        """Heal the second site, end the following, and check the promoted cluster."""
        await self._nemesis.heal()
        for bucket in self._buckets:
            bucket.heal()
        state = await self._sessions.persist("read its state", self._read_state)
        if not state.promoted_us:
            wanted_ts = await self._sessions.persist("read the source's time", self._source_time)
            await self._sessions.persist("catch up", lambda: self._require_position(wanted_ts))
            await (
                self._switch()
                if self._ending is Ending.PLANNED
                else self._sessions.persist("promote", self._promote)
            )
        await self._sessions.persist("be used after its promotion", self._use_promoted)
        self._keep_versions()
        await self._sessions.persist("be compared after its promotion", self._check_promoted)
        await self._sessions.persist(
            "stop the backups",
            lambda: self._sessions.run(self._first, ["DROP SCHEDULE IF EXISTS continuous"]),
        )
        await self._sessions.persist("release its versions", lambda: self._hold_versions(None))
        for host in self.hosts:
            host.lost = True
            host.kill()

    # --- comparisons

    async def _compare(self) -> None:
        """Compare one snapshot of the standby, which may be a follower read, with the source."""
        is_recent = self._rng.random() < 0.7
        lowest = self._position
        if not (await self._read_state()).position:
            return
        async with self._sessions.connected(self.hosts) as standby:
            await standby.execute(
                "BEGIN" if is_recent else "BEGIN AS OF SYSTEM TIME follower_read_timestamp()"
            )
            await standby.execute(f"SET LOCAL txndb.columnar = {self._rng.choice(('on', 'off'))}")
            at = await standby.run(_snapshot_of_transaction)
            if at is None:
                return
            state = await standby.run(lambda session: read_standby_state(session.services.kv.snapshot(at)))
            if state is None or not state.position or state.promoted_us:
                return
            if is_recent and state.position < lowest:
                self._problem(f"its position has gone back from {lowest} to {state.position}")
            self._position = max(self._position, state.position)
            seen = await read_as_client(standby)
        await self._compare_stored(at, state)
        async with self._sessions.connected(self._first) as source:
            await source.execute(f"BEGIN AS OF SYSTEM TIME {state.position_us}")
            await source.execute("SET LOCAL txndb.columnar = off")
            expected = await read_as_client(source)
        for query in expected:
            if seen.get(query) != expected[query]:
                self._problem(
                    f"at {state.position}, {query} returns {seen.get(query)} instead of {expected[query]}"
                )
        self._counts["standby_compared"] += 1
        if is_recent:
            await self._compare_before_step(at)
        else:
            await self._hold_versions(Timestamp(state.position))

    async def _compare_before_step(self, at: Timestamp) -> None:
        """Compare the last moment before the latest step, when all that does not belong to its commit has been done."""

        async def read(session: Session) -> tuple[Timestamp, StandbyState | None]:
            kv = session.services.kv
            page = await kv.snapshot(at).history_page(
                STANDBY_KEY, STANDBY_KEY + b"\0", Period(at, whole=True)
            )
            ((_, written_ts, _),) = decode_page(page.versions)
            before_ts = Timestamp(written_ts - 1)
            return before_ts, await read_standby_state(kv.snapshot(before_ts))

        before_ts, state = await self._sessions.call(self.hosts, read)
        if state is not None and state.position:
            await self._compare_stored(before_ts, state)

    async def _compare_stored(self, at: Timestamp | None, state: StandbyState, source_ts: int = 0) -> None:
        source_ts = source_ts or state.position
        found = await self._sessions.call(
            self.hosts, lambda one: read_stored(one.services.kv, at, has_temporary=False)
        )
        expected = await self._sessions.call(
            self._first, lambda one: read_stored(one.services.kv, Timestamp(source_ts), has_temporary=True)
        )
        if source_ts != state.position:  # A demoted cluster's sessions may have reserved ids since.
            expected = expected._replace(next_id=0)
        if difference := stored_difference(expected, found, is_promoted=bool(state.promoted_us)):
            self._problem(f"it differs from the source at {source_ts}: {difference}")

    async def _try_write(self) -> None:
        sql = self._rng.choice(_WRITES)
        async with self._writing:
            if not self._required_name:
                await self._sessions.run(self.hosts, ["SET default_transaction_read_only = off", sql])
                self._problem(f"it has accepted {sql}")

    def _keep_versions(self) -> None:
        """Let the standby keep old versions from now on, because a comparison may outlast its short retention."""
        for host in self.hosts:
            if isinstance(host.core, NodeCore):
                host.core.keep_versions()

    async def _source_time(self) -> Timestamp:
        async def read(session: Session) -> Timestamp:
            return session.services.kv.snapshot().fix()

        return await self._sessions.call(self._first, read)

    async def _require_position(self, wanted_ts: Timestamp) -> None:
        state = await self._read_state()
        if state.position < wanted_ts and not state.promoted_us:
            raise NotYetError(f"its position is {state.position}, and its problem is {state.problem}")

    # --- promotion

    async def _promote_at_random(self) -> None:
        if self._ending is Ending.PLANNED:
            return
        await asyncio.sleep(self._promotes_after_s)
        while True:
            self._supervisor.has_ingested.clear()
            with suppress(TimeoutError):  # A promotion is most interesting in the middle of a step.
                await asyncio.wait_for(self._supervisor.has_ingested.wait(), 2.0)
            if (
                self._has_faults and self._rng.random() < 0.5
            ):  # The standby falls behind, and cannot catch up.
                self._buckets[1].is_down = True
                await asyncio.sleep(2.0)
            try:
                await self._promote()
                return
            except INTERRUPTIONS as error:
                self._sessions.reject_internal(error)
            finally:
                self._buckets[1].is_down = False

    async def _promote(self) -> None:
        async with self._writing:
            self._required_name = self._required_name or self._latest_name()
        if not (await self._read_state()).promoted_us:
            await self._sessions.run(self.hosts, [self._ending.value], "defaultdb")

    async def _switch(self) -> None:
        """Demote the source while its clients write, promote the standby, and let the source write again."""
        writers = [
            asyncio.create_task(
                self._sessions.repeat(
                    0.01, lambda: self._sessions.run(self._first, draw_last_write(self._rng), idle_s=1.0)
                )
            )
            for _ in range(5)
        ]
        try:
            await asyncio.sleep(0.5 + self._rng.random())
            await self._sessions.persist(
                "be demoted", lambda: self._sessions.run(self._first, [Ending.PLANNED.value])
            )
            self._ending = Ending.PLAIN
            await self._sessions.persist("promote", self._promote)
            await asyncio.sleep(5.0)  # A writer that the demotion has missed commits meanwhile.
        finally:
            for writer in writers:
                writer.cancel()
        state = await self._sessions.persist("read its state", self._read_state)
        if not state.is_complete:
            self._problem("a planned switch has not reached the last increment")
        source_ts = await self._sessions.persist("read the source's time", self._source_time)
        self._keep_versions()
        await self._sessions.persist("be compared", lambda: self._compare_stored(None, state, source_ts))
        await self._sessions.persist(
            "be promoted again", lambda: self._sessions.run(self._first, [Ending.PLAIN.value])
        )
        self._counts["standby_switched"] += 1

    async def _use_promoted(self) -> None:
        name = f"filled{self._rng.randrange(1 << 30)}"
        fill = f"CREATE TABLE {name} AS SELECT id, repeat('y', 50) AS note FROM generate_series(1, 80) id"
        await self._sessions.run(self.hosts, [fill, f"CREATE INDEX ON {name} (id)"])
        await asyncio.sleep(LATE_INGEST_S_MAX)
        await self._sessions.call(self.hosts, lambda session: collect_garbage(session.services.kv))
        rows = await self._sessions.run(
            self.hosts, [f"SELECT count(*), count(*) FILTER (WHERE note LIKE 'y%') FROM {name}"]
        )
        if rows != [(80, 80)]:
            self._problem(f"a table that was filled after the promotion has the counts {rows}")

    async def _check_promoted(self) -> None:
        state = await self._read_state()
        if state.position < self._position:
            self._problem(f"it was promoted at {state.position}, although it had shown {self._position}")
        reached = name_prefix(state.position)
        if self._ending is Ending.PLAIN and reached < self._required_name[: len(reached)]:
            self._problem(f"a plain promotion has stopped at {reached}, before backup {self._required_name}")
        await self._compare_stored(None, state)
        for (database,) in await self._sessions.run(
            self.hosts, ["SELECT datname FROM pg_database WHERE NOT datistemplate"]
        ):
            if rows := await self._sessions.run(self.hosts, ["INSPECT DATABASE"], database):
                self._problem(f"the promoted database {database} is damaged: {rows[0]}")
        self._counts["standby_promoted"] += 1

    # --- the location

    def _latest_name(self) -> str:
        return max((name for name in self._files if name.endswith(MANIFEST)), default="")

    async def _disturb_location(self) -> None:
        bucket = self._rng.choice((*self._buckets, self._buckets[1]))
        kind = self._rng.choice(
            ("is down", "loses answers" if bucket is self._buckets[0] else "damages a file")
        )
        self._scene.note(f"the location {kind} for site {self._buckets.index(bucket) + 1}")
        bucket.is_down = kind == "is down"
        bucket.loses_answers = kind == "loses answers"
        try:
            if kind == "damages a file":
                bucket.is_down = True  # The standby must not read the file before it is damaged.
                await asyncio.sleep(1.5)
                bucket.damaged.update(
                    self._rng.sample(sorted(name for name in self._files if name[0].isdigit())[-2:], 1)
                )
                bucket.is_down = False
            await asyncio.sleep(self._rng.random() * 3.0)
        finally:
            bucket.heal()

    # --- the sites' state

    async def _read_state(self) -> StandbyState:
        state = await self._sessions.call(
            self.hosts, lambda session: read_standby_state(session.services.kv.snapshot())
        )
        assert state is not None
        if state.problem is not None and state.problem.code == SqlState.INTERNAL_ERROR:
            self._problem(f"its job has failed with {state.problem}")
        return state

    async def _hold_versions(self, at: Timestamp | None) -> None:
        hold = None if at is None else ProtectedTimestamp(at, (), until=TIMESTAMP_MAX)
        await self._sessions.call(self._first, lambda session: set_hold(session.services.kv, _HOLDER, hold))


async def _snapshot_of_transaction(session: Session) -> Timestamp | None:
    """Return the timestamp of the open transaction, or None if it is no snapshot because the cluster is promoted."""
    await session.execute("SELECT count(*) FROM accounts", ())
    block = session.transactions.current
    assert block is not None
    return None if block.snapshot is None else block.snapshot.fix()
