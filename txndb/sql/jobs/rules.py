"""What the layers below a job's work need to know of its type. `txndb.sql.job_types.registry` has the values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


class Refusal(NamedTuple):
    """Why a statement does not apply to a job."""

    reason: str
    """It follows "job 7" in the error message."""
    hint: str


@dataclass(frozen=True, kw_only=True)
class JobRules:
    """How the jobs of one type are adopted, controlled and ended."""

    has_run_limit: bool = True
    """Whether a job fails after `RUNS_MAX` runs."""
    is_handed_over: bool = False
    """Whether a node that is stopping releases its claim, because the job must not wait for that to expire."""
    keeps_record: bool = True
    """Whether SHOW JOBS still lists a job that has ended."""
    protects_timestamp: bool = False
    """Whether a job may have a protected timestamp, which its end releases (rule J6)."""
    survives_data_loss: bool = True
    """Whether a job may go on after a range has lost all its replicas. Otherwise the recovery cancels it."""
    waits_for_promotion: bool = False
    """Whether a job changes what backups copy, so that it does not run on a demoted cluster (rule J23)."""
    needs_superuser: bool = True
    """Whether only superusers may cancel, pause and resume a job. Otherwise its owner may too."""
    control_refusal: Refusal | None = None
    """Why nobody may cancel, pause or resume a job."""
    cancel_refusal: Refusal | None = None
    """Why nobody may cancel a job that may be paused."""
    wait_refusal: Refusal | None = None
    """Why SHOW JOB WHEN COMPLETE cannot wait for a job."""
