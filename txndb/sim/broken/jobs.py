"""Jobs: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.primitives.ids import Timestamp
from txndb.sim.broken.variants import Variant
from txndb.sql.backup.archive import BackupWriter
from txndb.sql.job_types.backup_job import BackupPlan
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.cron_runs import RunFence
from txndb.sql.jobs.records import JobRecord
from txndb.txn.api import Txn

_new_writer = BackupWriter.__init__


def _always_holds(self: Claim, record: JobRecord | None) -> JobRecord:
    """Break rule J1: keep executing a background job without checking that this node still owns it."""
    return record or replace(self.record)


def _writer_of_first_run(self: BackupWriter, archive: Any, backup: Any, _run: int, random_bytes: Any) -> None:
    """Break rule J3: a restarted backup job writes to the same file names as its first run."""
    _new_writer(self, archive, backup, 1, random_bytes)


async def _any_timestamp(self: Claim) -> Timestamp:
    """Break rule J4: a job writes rows at the current time, without checking that its node still owns it then."""
    return self._kv.snapshot().fix()


async def _no_fence(self: RunFence, txn: Txn) -> None:
    """Break rule J13: a run of a cron job commits without checking that no other node has ended it."""


VARIANTS: Final[dict[str, list[Variant]]] = {
    "J1": [Variant(Claim, "_must_hold", _always_holds)],
    "J3": [Variant(BackupWriter, "__init__", _writer_of_first_run)],
    "J4": [Variant(Claim, "fenced_timestamp", _any_timestamp)],
    "J6": [Variant(BackupPlan, "protect", lambda self, txn, job_id: None)],
    "J13": [Variant(RunFence, "check", _no_fence)],
}
