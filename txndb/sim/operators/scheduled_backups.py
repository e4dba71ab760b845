"""Tests that a backup schedule goes on after faults, and that its retention leaves a chain that can be restored."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from txndb.sim.clients import Client, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.trace import Trace

_DATABASE: Final = "scheduled"
_ROWS: Final = 20
_TIMEOUT_US: Final = 90_000_000
_NEXT_BACKUP_S: Final = 200
"""The time in which a healed cluster must finish an interrupted backup and take a new one."""
_POLL_S: Final = 5


class ScheduledBackups:
    """Backs up a database every minute."""

    def __init__(self, hosts: list[SimHost], trace: Trace) -> None:
        self._hosts = hosts
        self._trace = trace

    async def set_up(self, client: Client) -> None:
        await client.single(f"CREATE DATABASE {_DATABASE}")
        await self._run(f"CREATE TABLE t AS SELECT k, 0 AS v FROM generate_series(1, {_ROWS}) k")
        await self._run(
            f"CREATE SCHEDULE minutely FOR BACKUP DATABASE {_DATABASE} INTO 'minutely' RECURRING '* * * * *' "
            "FULL BACKUP '*/3 * * * *' WITH SCHEDULE OPTIONS retention = '1 minute', first_run = 'now'"
        )

    async def check(self) -> list[str]:
        """Change some rows of the healed cluster, and require that the schedule's next backup restores all."""
        await self._run("UPDATE t SET v = 1 WHERE k % 2 = 0")
        jobs = "SELECT job_id, status FROM txndb_internal.jobs WHERE strpos(description, 'minutely') > 0"
        earlier = dict(await self._run(jobs))
        for _ in range(_NEXT_BACKUP_S // _POLL_S):
            await asyncio.sleep(_POLL_S)
            statuses = await self._run(jobs)
            if any(job not in earlier and status == "succeeded" for job, status in statuses):
                break
        else:
            return [f"jobs: the schedule took no backup in {_NEXT_BACKUP_S} s; its jobs are {statuses}"]
        await self._run("DROP SCHEDULE minutely")
        await self._run(f"RESTORE DATABASE {_DATABASE} FROM 'minutely' WITH new_db_name = 'restored'")
        self._trace.counts["scheduled_backup_restored"] += 1
        rows = await self._run("TABLE t ORDER BY k", "restored")
        expected = [(k, 1 - k % 2) for k in range(1, _ROWS + 1)]
        return [] if rows == expected else [f"jobs: the schedule's last backup has the rows {rows}"]

    async def _run(self, sql: str, database: str = _DATABASE) -> list[tuple[Any, ...]]:
        connection = SimConnection(next(host for host in self._hosts if host.ready), _TIMEOUT_US)
        try:
            await connection.open(database)
            return (await connection.execute(sql)).rows
        finally:
            connection.close()
