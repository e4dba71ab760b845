"""The record that describes a type of job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from txndb.resources.duties import Alarm
from txndb.sql.bridge import bridged
from txndb.sql.job_types.job_runner import attending, run_claimed
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.rules import JobRules
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices

Adopted = Callable[[SqlServices, Claim], Awaitable[None]]


class Poller(Protocol):
    """What a `JobScheduler` uses of the node's `JobPoller`."""

    services: SqlServices
    busy_poll_us: int
    idle_poll_us: int
    schedulers_alarm: Alarm

    def watch_jobs(self) -> None: ...
    def start(self, name: str, work: Callable[[], Awaitable[None]]) -> None: ...


class JobScheduler(Protocol):
    """Starts the jobs that are listed in the tables of an installed extension."""

    async def poll(self) -> None:
        """Start the jobs that are due, and set the poller's alarm for the next ones."""

    def close(self) -> None:
        """Note that the extension has been dropped."""


@dataclass(frozen=True, kw_only=True)
class JobSpec(JobRules):
    """All that sets one type of job apart from the others."""

    run: Adopted
    """What a node does with a job that it has adopted. Most types get this from `resuming`."""
    counts_as_load: bool = True
    """Whether a job counts towards `ADOPTED_MAX`."""
    needs_location: bool = False
    """Whether the details are `LocationDetails`, whose marker a node must find before it adopts a job (rule J7)."""
    open_scheduler: Callable[[Poller, int, int], JobScheduler] | None = None
    """Returns the scheduler for an installation of an extension that `runs_jobs`, given its id and its database's."""


def resuming(work: Callable[[Session, Claim], Awaitable[None]]) -> Adopted:
    """Return a `JobSpec.run` that does `work` in a session of the job's owner, and records the outcome."""

    async def resume(session: Session, claim: Claim) -> None:
        async with attending(session, claim):
            await run_claimed(session, claim, partial(work, session, claim), is_adopted=True)

    async def run(services: SqlServices, claim: Claim) -> None:
        owner = claim.record.owner  # Its privileges were checked when the job was created.
        services.statements.log(f"this node took over job {claim.id}, starting run {claim.run}")
        session = await services.startup.open_maintenance_session(
            services, f"job {claim.id}", owner.role_id, owner.database_id, owner.search_path
        )
        session.backend_status.query = claim.record.description
        try:
            await session.guard.run(bridged(resume(session, claim)))
        finally:
            await session.close()

    return run
