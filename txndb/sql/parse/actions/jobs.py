"""Parser actions for jobs and backup schedules."""

from __future__ import annotations

from txndb.sql.parse.actions.context import NodeBuilder
from txndb.sql.parse.jobtree import ControlJob, ShowJobs

show_jobs = NodeBuilder(ShowJobs)
show_job = NodeBuilder(ShowJobs, "job_id")
show_job_when_complete = NodeBuilder(ShowJobs, "job_id", when_complete=True)
control_job = NodeBuilder(ControlJob, "verb job_id")
