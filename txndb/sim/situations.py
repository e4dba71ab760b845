"""Counts the rare situations that a run has reached. A run that passes says nothing about the others.

A situation is recognized by a node's log line, by a node's metric, or by one of the simulator's own counts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

LOGGED: Final = {
    "a node was declared dead": "is considered dead",
    "a node was reached through a relay": "and is reached through node",
    "a disk was nearly full": "disk: nearly full",
    "a disk had room again": "disk: space is available again",
    "a range split by itself": "split range ",
    "a lease transfer lost its locks": "did not hand over its locks",
    "the recovery of a transaction was interrupted": "could not recover in-doubt transaction",
    "applying an outcome was interrupted": "could not apply the outcome of transaction",
    "the clock error bound rose": "raising the clock error bound to",
    "the clock error bound fell": "lowered the clock error bound",
    "a clock disagreed with the others": "its clock disagrees with",
    "database time ran ahead": "Database time runs ahead",
    "the cluster version rose": "raised the cluster version",
    "a columnar copy was dropped": "dropped the columnar copy",
    "a replication slot was invalidated": "invalidated replication slot",
}
MEASURED: Final = {
    "a lease was lost": "txndb_leases_lost_total",
    "replicas moved": "txndb_replica_changes_total",
    "ranges merged": "txndb_range_merges_total",
    "a range snapshot was resumed": "txndb_snapshots_resumed_total",
    "a range snapshot was ingested": "txndb_snapshot_files_total",
    "a load was ingested": "txndb_load_files_total",
    "statements ran in a batch": "txndb_statement_batches_total",
    "a node retried a statement": "txndb_transaction_retries_total",
    "admission refused a statement": "txndb_admission_refused_total",
    "data spilled to disk": "txndb_memory_spills_total",
    "a follower answered a read": "txndb_nearby_reads_total",
    "a job failed": "txndb_jobs_failed_total",
}
COUNTED: Final = {
    "a fault lasted for minutes": "long_fault",
    "a gateway did not know an outcome": "outcome_unknown",
    "a client hung up": "client_hung_up",
    "a lock wait timed out": "error_55P03",
    "locks were reclaimed": "locks_reclaimed",
    "locks were reclaimed during a commit": "reclaimed_in_commit",
    "a late grant was discarded": "late_grant_discarded",
    "a commit was hurried": "commit_hurried",
    "a recall was acknowledged": "recall_acknowledged",
    "an unanswered recall led to a revocation": "revocation",
    "a report of locks was left out": "report_left_out",
    "a result was streamed from a snapshot": "streamed_at_snapshot",
    "a result was streamed in a read-write transaction": "streamed_in_transaction",
    "a streamed result ended with 40001": "streamed_result_aborted",
    "a snapshot was too old": "error_72000",
    "a full disk refused a write": "error_53100",
    "a node stopped itself": "self_stop",
    "a node found damaged data": "damage_found",
    "a node was decommissioned": "decommissioned",
    "a backup was restored": "restored",
    "a scheduled backup was restored": "scheduled_backup_restored",
    "a backup ran without a job": "job_backup_unrecorded",
    "another node resumed a backup": "job_backup_adopted",
    "another node resumed a restore": "job_restore_adopted",
    "another node resumed an index build": "job_index_adopted",
}
SITUATIONS: Final = (*LOGGED, *MEASURED, *COUNTED)


class Situations:
    """How often each situation has occurred in one run."""

    def __init__(self) -> None:
        self._seen: Counter[str] = Counter()

    def add_log_line(self, line: str) -> None:
        self._seen.update(name for name, phrase in LOGGED.items() if phrase in line)

    def add_metrics(self, metrics: Mapping[str, float]) -> None:
        """Add the final metrics of one process."""
        self._seen.update({name: int(metrics[metric]) for name, metric in MEASURED.items()})

    def occurred(self, counts: Counter[str]) -> dict[str, int]:
        """Return the situations that have occurred, given the simulator's counts."""
        return dict(self._seen + Counter({name: counts[count] for name, count in COUNTED.items()}))
