"""Tests that background jobs (backups, restores, index builds) end correctly when their node fails midway.

The jobs work on a separate database. Every update of its table `live` adds 1 to all rows, so a backup is consistent if
all its rows have the same value. Restores read a chain of three backups between which every row changed, so a stalled
node that writes rows from an older backup too late leaves a wrong value.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis.scene import Scene
from txndb.sim.trace import Trace

_DATABASE: Final = "jobs"
_ROWS: Final = 24
_JOBS_MAX: Final = 12
_TIMEOUT_US: Final = 90_000_000
_CLAIM_S: Final = 2.0
_FAULT_MAX_S: Final = 20.0
"""The job's node returns after this time at the latest. If another has lost its data, nothing works without it."""
_LOOK_S: Final = 0.002
_LOOKS_MAX: Final = 5000
_KEY: Final = f"encryption_key = '{'5a' * 32}'"
_UPDATE: Final = "UPDATE live SET v = v + 1"
_FAULTS: Final = ("kill", "kill", *["pause"] * 5, "pause_and_cancel", "hang_up")
_EXCUSED: Final = (SqlState.DISK_FULL, SqlState.LOCK_NOT_AVAILABLE)
"""The errors with which a job may legitimately fail: a full disk, or its statement's lock timeout."""


class _Job(msgspec.Struct):
    """A backup, restore or index build that the test starts, and what is known about its outcome.

    `name` appears in the job's description, by which the test finds the job.
    """

    kind: str
    name: str
    options: list[str]
    updates_before: int
    may_be_canceled: bool = False
    is_protected: bool = False
    """Whether the job started quickly enough to protect its read timestamp from garbage collection.

    Simulated nodes keep old versions for only 3 seconds, so a slower job may fail with "snapshot too old".
    """
    told: str = ""
    """The final status that a client was told, if any."""

    def sql(self, *, detached: bool) -> str:
        if self.kind == "index":
            return f"CREATE INDEX CONCURRENTLY {self.name} ON live (v, k) WHERE k <> -{self.name[4:]}"
        options = self.options + ["detached"] * detached
        if self.kind == "backup":
            return f"BACKUP TABLE live INTO '{self.name}' WITH {', '.join(options)}"
        return f"RESTORE DATABASE {_DATABASE} FROM 'chain' WITH {', '.join(options)}"


class JobActor:
    """Starts background jobs, kills or pauses the node that runs each one, and later checks their results."""

    def __init__(self, hosts: list[SimHost], trace: Trace, problem: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._trace = trace
        self._problem = problem
        self._jobs: list[_Job] = []
        self._updates = 0
        """The number of updates of `live` that are known to have committed."""

    async def set_up(self) -> None:
        rng = Random(0)
        full = f"BACKUP DATABASE {_DATABASE} INTO 'chain'"
        await self._run(rng, f"CREATE DATABASE {_DATABASE}", "defaultdb")
        for sql in (
            "CREATE TABLE live (k int PRIMARY KEY, v int, filler text)",
            f"INSERT INTO live SELECT k, 0, repeat('x', 80) FROM generate_series(1, {_ROWS}) k",
            f"ALTER TABLE live SPLIT AT VALUES ({_ROWS // 3}), ({2 * _ROWS // 3})",
            full,
        ):
            await self._run(rng, sql)
        for _ in range(2):
            await self._run(rng, _UPDATE)
            self._updates += 1
            try:
                await self._run(rng, full.replace("INTO", "INTO LATEST IN"))
            except TxndbError as error:
                if (
                    error.code != SqlState.SNAPSHOT_TOO_OLD
                ):  # with latency between regions, a backup may outlast the versions that it reads
                    raise
                await self._run(rng, full)

    async def act(self, rng: Random) -> None:
        if len(self._jobs) == _JOBS_MAX:
            return
        kind = rng.choice(("backup", "restore") * 2 + ("index",))
        name = f"job_{len(self._jobs) + 10}"
        options = (
            [f"new_db_name = '{name}'"] if kind == "restore" else rng.choice((["no_hold"], [_KEY], [_KEY]))
        )
        job = _Job(kind, name, options, self._updates)
        self._jobs.append(job)
        detached = kind != "index" and rng.random() < 0.3
        statement = asyncio.create_task(self._submit(Random(rng.random()), job, detached=detached))
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            if (found := await self._find_claim(job, statement)) is not None:
                job.is_protected = loop.time() < began_s + 2
                # A stalled restore does harm only while it copies the older backups of its chain, which come first.
                await asyncio.sleep(rng.random() * (0.15 if kind == "backup" else 0.02))
                await self._wait_for_write(job)
                await self._disturb(rng, job, *found, statement)
        finally:
            statement.cancel()
            await asyncio.wait([statement])

    async def _submit(self, rng: Random, job: _Job, *, detached: bool) -> bool:
        with suppress(TxndbError, ConnectionLostError):
            await self._run(rng, job.sql(detached=detached))
            job.told = job.told or ("" if detached else "succeeded")
            return True
        return False

    async def _find_claim(self, job: _Job, statement: asyncio.Task[bool]) -> tuple[SimHost, int] | None:
        for _ in range(_LOOKS_MAX):
            for host in self._hosts:
                if host.ready and isinstance(host.core, NodeCore):
                    for claim in host.core.node.sql.services.jobs.claims.values():
                        if job.name in claim.record.description:
                            return host, claim.id
            if statement.done() and (job.told or not statement.result()):
                break
            await asyncio.sleep(_LOOK_S)
        return None

    async def _wait_for_write(self, job: _Job) -> None:
        """Wait a little for the moment at which a slow node can do most harm: just before it writes a file or rows."""
        address, event = (job.name, "writing") if job.kind == "backup" else ("chain", "read")
        bucket = self._hosts[0].shared.buckets[address]
        for _ in range(0 if job.kind == "index" else 30):
            if bucket.last_event == event:
                return
            await asyncio.sleep(_LOOK_S)

    async def _disturb(
        self, rng: Random, job: _Job, host: SimHost, job_id: int, statement: asyncio.Task[bool]
    ) -> None:
        fault = rng.choice(_FAULTS)
        process = host.incarnation
        if process is None or not host.ready:
            return
        host.note(f"runs job {job_id}, fault: {fault}")
        self._trace.counts[f"job_{fault}"] += 1
        if fault == "hang_up":
            statement.cancel()
        elif fault == "kill":
            host.kill()
        else:
            process.pause()
        others = [other for other in self._hosts if other is not host]
        try:
            with suppress(TxndbError, ConnectionLostError, TimeoutError):
                async with asyncio.timeout(_FAULT_MAX_S):
                    await self._work_during_fault(rng, job, job_id, fault, others)
        finally:
            if fault == "kill":
                Scene.start(host)
            process.resume()

    async def _work_during_fault(
        self, rng: Random, job: _Job, job_id: int, fault: str, others: list[SimHost]
    ) -> None:
        if fault == "pause_and_cancel":
            job.may_be_canceled = True
            await self._run(rng, f"CANCEL JOB {job_id}", hosts=others)
            job.told = "canceled"
        await self._run(rng, _UPDATE, hosts=others)
        self._updates += 1
        if rng.random() < 0.7:  # the node comes back only after its successor has finished
            await asyncio.sleep(_CLAIM_S)
            await self._run(rng, f"RESUME JOB {job_id}", hosts=others)  # makes a node look for jobs
            await self._run(rng, f"SHOW JOB WHEN COMPLETE {job_id}", hosts=others, timeout_us=5_000_000)
        else:
            await asyncio.sleep(rng.random() * 6)

    async def check(self) -> None:
        """Wait for each job on the healed cluster, and check its result."""
        for job in self._jobs:
            query = f"SELECT job_id FROM txndb_internal.jobs WHERE strpos(description, '{job.name}') > 0"
            found = await self._ask(query)
            status = "absent"
            code = None
            runs = 0
            if found:
                (row,) = await self._ask(f"SHOW JOB WHEN COMPLETE {found[0][0]}")
                status = row[4]
                code = row[11]
                runs = row[13]
            elif job.kind == "backup" and job.told == "succeeded" and self._trace.counts["fault_full"]:
                # A full disk makes BACKUP run without a job. Its result is still compared.
                status = job.told
                self._trace.counts["job_backup_unrecorded"] += 1
            self._trace.counts[f"job_{job.kind}_{status}"] += 1
            self._trace.counts[f"job_{job.kind}_adopted"] += runs > 1
            is_excused = code in _EXCUSED or (status == "canceled" and job.may_be_canceled)
            is_excused |= code == SqlState.SNAPSHOT_TOO_OLD and not job.is_protected
            if job.told not in ("", status) or not (status in ("succeeded", "absent") or is_excused):
                self._problem(
                    f"jobs: {job.kind} {job.name} is {status} ({code}), but the client was told {job.told!r}"
                )
            elif wrong := await self._compare(job, succeeded=status == "succeeded"):
                self._problem(f"jobs: {job.kind} {job.name} is {status}, but {wrong}"[:1000])

    async def _compare(self, job: _Job, *, succeeded: bool) -> str:
        name = job.name
        rows = "SELECT k, v FROM live ORDER BY k"
        if job.kind == "index":
            valid = await self._ask(
                f"SELECT 1 FROM pg_index WHERE indexrelid = to_regclass('{name}') AND indisvalid"
            )
            indexed = f"SELECT k, v FROM live WHERE v BETWEEN 0 AND 999 AND k <> -{name[4:]} ORDER BY v, k"
            is_right = bool(valid) == succeeded and await self._ask(indexed) == await self._ask(rows)
            return "" if is_right else f"its index is {'valid' if valid else 'invalid'} or has other rows"
        if job.kind == "backup" and succeeded:
            options = ", ".join([f"into_db = '{name}'"] + [_KEY] * (_KEY in job.options))
            await self._ask(f"CREATE DATABASE {name}")
            try:
                await self._ask(f"RESTORE TABLE live FROM '{name}' WITH {options}")
            except TxndbError as error:
                return f"it cannot be restored: {error.message}"
        elif bool(await self._ask(f"SELECT 1 FROM pg_database WHERE datname = '{name}'")) != succeeded:
            return "the presence of its database in the catalog contradicts that status"
        if not succeeded:
            return ""
        found = await self._ask(rows, name)
        v = max(found[0][1], job.updates_before) if found and job.kind == "backup" else 2
        return "" if found == [(k, v) for k in range(1, _ROWS + 1)] else f"it has the rows {found}"

    async def _ask(self, sql: str, database: str = _DATABASE) -> list[tuple[Any, ...]]:
        return await self._run(Random(0), sql, database)

    async def _run(
        self,
        rng: Random,
        sql: str,
        database: str = _DATABASE,
        hosts: list[SimHost] | None = None,
        timeout_us: int = _TIMEOUT_US,
    ) -> list[tuple[Any, ...]]:
        ready = [host for host in hosts or self._hosts if host.ready]
        if not ready:
            raise ConnectionLostError("no node is ready")
        connection = SimConnection(rng.choice(ready), timeout_us)
        try:
            await connection.open(database)
            return (await connection.execute(sql)).rows
        finally:
            connection.close()
