"""Jobs without one of their rules."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.ids import Timestamp
from txndb.sim.broken.variants import Variant
from txndb.sql.backup.archive import BackupWriter
from txndb.sql.commands.backup_job import BackupPlan
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import JobRecord

_new_writer = BackupWriter.__init__


def _always_holds(self: Claim, record: JobRecord | None) -> JobRecord:
    """J1: a run goes on whatever has become of its job."""
    return record or replace(self.record)


def _writer_of_first_run(self: BackupWriter, archive: Any, backup: Any, _run: int, random_bytes: Any) -> None:
    """J3: all runs write files of the same names."""
    _new_writer(self, archive, backup, 1, random_bytes)


async def _any_timestamp(self: Claim) -> Timestamp:
    """J4: a run writes rows at the current time."""
    return self._kv.snapshot().fix()


VARIANTS: Final[dict[str, list[Variant]]] = {
    "J1": [Variant(Claim, "_must_hold", _always_holds)],
    "J3": [Variant(BackupWriter, "__init__", _writer_of_first_run)],
    "J4": [Variant(Claim, "fenced_timestamp", _any_timestamp)],
    "J6": [Variant(BackupPlan, "protect", lambda self, txn, job_id: None)],
}
