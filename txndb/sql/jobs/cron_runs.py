"""The keys that tie the jobs of pg_cron, which are rows of its tables, to the job records of their runs.

    JOB_EXTENSIONS + extension id            the id of a database that has the extension, or had it
    RUNNING + database id + cron job id      the id of the job record of the run that is in progress

A run's key is written with its record and deleted with it. It keeps the next run from starting (rule J12), and fences
the run's transactions (rule J13). The record itself would not do for that, because each renewal of the claim locks it.
Backups and template copies have neither key, so a copy of a database has no run in progress.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import prefix_end
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.store import JOBS, id_in_key
from txndb.sql.jobs.records import id_key
from txndb.txn.api import ReadView, Txn

CHANNEL: Final = "pg_cron"
"""The channel that announces changes of cron.job in its database."""
_RUNNING: Final = JOBS + b"\x06"


class CronRun(msgspec.Struct, frozen=True, kw_only=True):
    """The details of the job record of one run."""

    database_id: int
    """The database that has the extension. The command may run in another."""
    extension_id: int
    cron_job_id: int
    """The `jobid` in cron.job."""
    run_id: int
    """The `runid` in cron.job_run_details."""

    @property
    def key(self) -> bytes:
        return running_key(self.database_id, self.cron_job_id)


def running_key(database_id: int, cron_job_id: int) -> bytes:
    return id_key(_RUNNING, database_id) + cron_job_id.to_bytes(8, "big", signed=True)


def mark_running(txn: Txn, run: CronRun, job_id: int) -> None:
    txn.put(run.key, id_key(b"", job_id))


async def is_running(view: ReadView, database_id: int, cron_job_id: int) -> bool:
    return await view.get([running_key(database_id, cron_job_id)]) != [None]


async def read_running(view: ReadView, database_id: int) -> set[int]:
    """Return the ids of the cron jobs that have a run in progress."""
    prefix = id_key(_RUNNING, database_id)
    pages = view.scan(prefix, prefix_end(prefix))
    return {int.from_bytes(key[-8:], "big", signed=True) async for page in pages for key, _ in page}


class RunFence:
    """Lets the transactions of a run commit only until the run is ended, by whichever node (rule J13)."""

    def __init__(self, run: CronRun, job_id: int) -> None:
        self._run = run
        self._job_id = job_id

    async def check(self, txn: Txn) -> None:
        """Lock the run's key until the commit, or raise 57014 if the run has been ended."""
        (row,) = await txn.get([self._run.key])
        if row is None or id_in_key(row) != self._job_id:
            raise sql_error(SqlState.QUERY_CANCELED, "the run was ended because its node did not respond")
