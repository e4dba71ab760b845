"""Tracks how the runs of each backup schedule have ended, for the metrics and the console.

The outcomes come from the records of finished jobs, so they are the same on every node and after a restart. A node
remembers how far it has read for each schedule, and reads nothing while no schedule starts a job. A continuous
schedule's job does not end, and reports in its own record.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.primitives.metric_labels import with_labels
from txndb.sql.jobs.records import (
    CLOCKS_APART_US,
    FINISHED_JOBS,
    JobError,
    JobRecord,
    Status,
    decode_job,
    id_key,
    read_job,
)
from txndb.sql.jobs.schedules import Schedule, read_schedules
from txndb.txn.api import KV, ReadView

STALLED_US: Final = 300_000_000
"""A continuous schedule that has got no further for this long is failing, even without an error."""


class ScheduleState(enum.StrEnum):
    ACTIVE = "active"
    PAUSED = "paused"
    FAILING = "failing"


class ScheduleHealth(msgspec.Struct):
    """A schedule, with its latest job that has ended and its latest job that has succeeded."""

    schedule: Schedule
    last_ended: JobRecord | None = None
    last_success: JobRecord | None = None
    checked_job_id: int = 0
    """All of the schedule's jobs up to this id have ended and have been considered."""
    lasting: JobRecord | None = None
    """The latest job of a continuous schedule."""

    @property
    def error(self) -> JobError | None:
        """The error of the latest run that has ended, or the one that hinders a continuous schedule."""
        job = self.lasting or self.last_ended
        return job.error if job else None

    @property
    def is_paused(self) -> bool:
        return self.schedule.is_paused or (self.lasting is not None and self.lasting.status is Status.PAUSED)

    def is_failing(self, now_us: int) -> bool:
        """Return whether the latest run that has ended has failed or was canceled, or a continuous one is hindered."""
        if self.lasting is not None and self.lasting.backed_up_us and not self.is_paused:
            progress_us = max(self.lasting.backed_up_us, self.lasting.created_us)
            return self.error is not None or now_us - progress_us > STALLED_US
        return self.error is not None

    def state(self, now_us: int) -> ScheduleState:
        if self.is_paused:
            return ScheduleState.PAUSED
        return ScheduleState.FAILING if self.is_failing(now_us) else ScheduleState.ACTIVE

    @property
    def backed_up_us(self) -> int:
        """When the last successful run began, or how far a continuous schedule has come. It is 0 before a success."""
        if self.lasting is not None:
            return self.lasting.backed_up_us
        return self.last_success.created_us if self.last_success else 0

    def age_us(self, now_us: int) -> float:
        """Return the time since `backed_up_us`, or infinity if there is none or its clock was wrong."""
        if not 0 < self.backed_up_us <= now_us + CLOCKS_APART_US:
            return math.inf
        return max(0, now_us - self.backed_up_us)


class ScheduleMonitor:
    """The health of all schedules, as this node has last read it."""

    def __init__(self) -> None:
        self._by_id: dict[int, ScheduleHealth] = {}

    async def refresh(
        self,
        view: ReadView,
        schedules: Sequence[Schedule],
        active: Mapping[int, JobRecord] = MappingProxyType({}),
    ) -> list[ScheduleHealth]:
        """Update and return the health of `schedules`, which are all the schedules in the snapshot `view`.

        `active` has the jobs that the caller has already read there, by id.
        """
        by_id = {
            schedule.id: replace(self._by_id.get(schedule.id, ScheduleHealth(schedule)), schedule=schedule)
            for schedule in schedules
        }
        outdated = {
            schedule_id: health
            for schedule_id, health in by_id.items()
            if health.checked_job_id < health.schedule.last_job_id and not health.schedule.is_continuous
        }
        for health in by_id.values():
            if health.schedule.is_continuous:
                job_id = health.schedule.last_job_id
                health.lasting = active.get(job_id) or await read_job(view, job_id)
        if outdated:
            await _read_outcomes(view, outdated)
        self._by_id = by_id
        return list(by_id.values())

    async def read_needed_job_ids(self, kv: KV) -> set[int]:
        """Return the ids of the job records from which a restarted node learns the schedules' health."""
        snapshot = kv.snapshot()
        schedules = await self.refresh(snapshot, await read_schedules(snapshot))
        jobs = [
            job for health in schedules for job in (health.last_ended, health.last_success, health.lasting)
        ]
        return {job.id for job in jobs if job}

    def backed_up_times_us(self) -> list[int]:
        """Return how far each continuous schedule has come that has anything to restore."""
        return [
            health.backed_up_us for health in self._by_id.values() if health.lasting and health.backed_up_us
        ]

    def metrics(self, now_us: int) -> dict[str, float]:
        samples: dict[str, float] = {}
        for health in self._by_id.values():
            values = {
                "txndb_backup_schedule_age_seconds": health.age_us(now_us) / 1e6,
                "txndb_backup_schedule_paused": health.is_paused,
                "txndb_backup_schedule_failing": health.is_failing(now_us),
            }
            samples |= with_labels(values, schedule=health.schedule.label)
        return samples


async def _read_outcomes(view: ReadView, outdated: dict[int, ScheduleHealth]) -> None:
    """Read the unchecked jobs of some schedules, from the newest back to each schedule's last success."""
    first_id = min(health.checked_job_id for health in outdated.values()) + 1
    last_id = max(health.schedule.last_job_id for health in outdated.values())
    unresolved = dict(outdated)
    async for page in view.scan(
        id_key(FINISHED_JOBS, first_id), id_key(FINISHED_JOBS, last_id + 1), reverse=True
    ):
        for _, row in page:
            job = decode_job(row)
            if (health := unresolved.get(job.schedule_id)) is None:
                continue
            if health.last_ended is None or health.last_ended.id < job.id:
                health.last_ended = job
            if job.status is Status.SUCCEEDED:
                health.last_success = job
                del unresolved[job.schedule_id]
        if not unresolved:
            break
    for health in outdated.values():
        last_job_id = health.schedule.last_job_id
        has_ended = health.last_ended is not None and health.last_ended.id == last_job_id
        health.checked_job_id = last_job_id if has_ended else last_job_id - 1
