"""Tests that the runs of a cron job happen once, as their owner and one after another, while their nodes fail.

Each run commits several numbered steps. A step takes the next position from a counter, so the positions give the order
of all commits. In that order, the steps of each run must be consecutive (rules J12 and J13).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import groupby
from random import Random
from typing import Any, Final

from txndb.primitives.ids import Timestamp
from txndb.sim.clients import SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis.scene import Scene
from txndb.sim.trace import Trace
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import JobRecord, JobType
from txndb.txn.api import Txn

_DATABASE: Final = "cron"
_OWNER: Final = "cron_owner"
_STEPS: Final = 10
_TIMEOUT_US: Final = 90_000_000
_FAULTS: Final = ("kill", "pause", "delay_renewals", "delay_renewals")
_FAULT_MAX_S: Final = 8.0
_RECOVERY_S: Final = 90
"""The time in which a healed cluster must complete a new run, or end the last one."""
_SET_UP: Final = (
    "CREATE EXTENSION pg_cron",
    f"CREATE ROLE {_OWNER} LOGIN",
    "CREATE TABLE counter AS SELECT 0 AS position",
    "CREATE TABLE steps (position int PRIMARY KEY, runid bigint, step int, username text DEFAULT session_user)",
    f"""CREATE PROCEDURE work() LANGUAGE plpgsql AS $$
    DECLARE
        own bigint;
        taken int;
    BEGIN
        LOOP  -- The run's row comes late if the history was locked at its start.
            SELECT max(runid) INTO own FROM cron.job_run_details
            WHERE job_pid = pg_backend_pid() AND status = 'running';
            EXIT WHEN own IS NOT NULL;
            COMMIT;
            PERFORM pg_sleep(0.5);
        END LOOP;
        FOR step IN 1..{_STEPS} LOOP
            COMMIT;
            PERFORM pg_sleep(0.5);
            UPDATE counter SET position = position + 1 RETURNING position INTO taken;
            INSERT INTO steps VALUES (taken, own, step);
        END LOOP;
    END $$""",
    f"GRANT USAGE ON SCHEMA cron TO {_OWNER}",
    f"GRANT ALL ON counter, steps TO {_OWNER}",
    f"SELECT cron.schedule_in_database('work', '1 second', 'CALL work()', '{_DATABASE}', '{_OWNER}')",
)


class CronActor:
    """Kills, pauses or slows down the node that runs a cron job, and later checks what the runs have committed."""

    def __init__(self, hosts: list[SimHost], trace: Trace) -> None:
        self._hosts = hosts
        self._trace = trace

    async def set_up(self) -> None:
        await self._run(f"CREATE DATABASE {_DATABASE}", "defaultdb")
        for sql in _SET_UP:
            await self._run(sql)

    async def act(self, rng: Random) -> None:
        claims = [
            (host, claim)
            for host in self._hosts
            if host.ready and isinstance(host.core, NodeCore)
            for claim in host.core.node.sql.services.jobs.claims.values()
            if claim.record.type is JobType.CRON
        ]
        if not claims:
            return
        host, claim = rng.choice(claims)
        process = host.incarnation
        assert process is not None
        fault = rng.choice(_FAULTS)
        fault_s = _FAULT_MAX_S * rng.uniform(0.2, 1.0)
        host.note(f"runs cron job {claim.id}, fault: {fault}")
        self._trace.counts[f"cron_{fault}"] += 1
        if fault == "kill":
            host.kill()
        elif fault == "pause":
            process.pause()
        else:
            _delay_renewals(claim, fault_s)
        try:
            await asyncio.sleep(fault_s)
        finally:
            if fault == "kill":
                Scene.start(host)
            elif fault == "pause":
                process.resume()

    async def settle(self) -> list[str]:
        """Require a new successful run in the healed cluster. Then stop the job, and check all its runs."""
        succeeded = "SELECT count(*) FROM cron.job_run_details WHERE status = 'succeeded'"
        ((before,),) = await self._run(succeeded)
        if not await self._comes_true(f"SELECT ({succeeded}) > {before}"):
            return [f"jobs: the cron job has completed no run in {_RECOVERY_S} s"]
        await self._run("SELECT cron.unschedule(jobid) FROM cron.job")
        if not await self._comes_true(
            "SELECT count(*) = 0 FROM cron.job_run_details WHERE status = 'running'"
        ):
            return [f"jobs: a run of the cron job has not ended in {_RECOVERY_S} s"]
        statuses = dict(await self._run("SELECT runid, status FROM cron.job_run_details"))
        self._trace.counts["cron_run_failed"] += list(statuses.values()).count("failed")
        return problems_in(
            statuses, await self._run("SELECT runid, step, username FROM steps ORDER BY position")
        )

    async def _comes_true(self, query: str) -> bool:
        for _ in range(_RECOVERY_S):
            if await self._run(query) == [(True,)]:
                return True
            await asyncio.sleep(1)
        return False

    async def _run(self, sql: str, database: str = _DATABASE) -> list[tuple[Any, ...]]:
        connection = SimConnection(next(host for host in self._hosts if host.ready), _TIMEOUT_US)
        try:
            await connection.open(database)
            return (await connection.execute(sql)).rows
        finally:
            connection.close()


def _delay_renewals(claim: Claim, delay_s: float) -> None:
    """Hold up the renewals of a claim while its run goes on, so that the node does not notice losing it."""
    update = claim.update

    async def delayed(change: Callable[[Txn, JobRecord], Awaitable[None] | None]) -> Timestamp:
        await asyncio.sleep(delay_s)
        return await update(change)

    claim.update = delayed  # type: ignore[method-assign]


def problems_in(statuses: dict[int, str], steps: list[tuple[Any, ...]]) -> list[str]:
    """Check the (run id, step, user) of all commits, in their order, against the status of each run."""
    problems = []
    step_counts: dict[int, int] = {}
    for run_id, rows in groupby(steps, lambda row: row[0]):
        committed = [(step, user) for _, step, user in rows]
        if run_id not in statuses:
            problems.append(f"jobs: run {run_id} of the cron job is not in the history")
        elif run_id <= max(step_counts, default=0):
            problems.append(f"jobs: run {run_id} of the cron job has committed after run {max(step_counts)}")
        elif committed != [(step + 1, _OWNER) for step in range(len(committed))]:
            problems.append(f"jobs: run {run_id} of the cron job has committed the steps {committed}")
        step_counts[run_id] = step_counts.get(run_id, 0) + len(committed)
    return problems + [
        f"jobs: run {run_id} of the cron job has succeeded with {step_counts.get(run_id, 0)} of {_STEPS} steps"
        for run_id, status in statuses.items()
        if status == "succeeded" and step_counts.get(run_id) != _STEPS
    ]
