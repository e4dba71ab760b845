"""The behavior of a node whose cluster has an old version (`txndb.versions`), or whose store an old release wrote.

This module imports nothing from its package, so that every part can use it. Old behavior that needs other parts is in
the `compat` modules of `catalogleases`, `housekeeping` and `members`.
"""

from __future__ import annotations

from txndb.ids import Timestamp
from txndb.versions import Since

# -- clocks ------------------------------------------------------------------------------------------------


def infer_left_host(error_bound_us: int) -> bool:
    """Infer `off_host` for an identity or a join response without that field. Only a shared clock has no error."""
    return error_bound_us > 0


def infer_settled_bound_us(latest_bound_us: int, *, left_host: bool) -> int:
    """Infer `settled_us` for an identity without that field."""
    return latest_bound_us if left_host else 0


# -- failure detection -------------------------------------------------------------------------------------


def polls_all_members(version: int) -> bool:
    """Return whether a node must report to every member, and read every member's clock, in each round. Old members
    expect regular reports, and neither answer probes nor pass on their suspects (rule F1)."""
    return version < Since.GOSSIP


def is_live_without_report(version: int) -> bool:
    """Return whether a member can count as live although it has sent no report. Old members send none."""
    return version < Since.PLACEMENT


# -- snapshots ---------------------------------------------------------------------------------------------


def buffers_whole_snapshots(version: int) -> bool:
    """Return whether a snapshot stays in memory until it is complete, and starts over if its stream breaks. Old
    releases cannot open a store that holds part of a snapshot."""
    return version < Since.STREAMED_SNAPSHOTS


def limit_split_discount(version: int, discount: int) -> int:
    """Return the divisor for the size of old row versions when a range is weighed for a split. They count in full
    while a snapshot of the range has to fit into memory."""
    return 1 if buffers_whole_snapshots(version) else discount


# -- garbage collection ------------------------------------------------------------------------------------


def protection_expiry(version: int, backup_threshold: Timestamp) -> Timestamp:
    """Return the timestamp below which all protected timestamps have expired. It is 0 once the cluster has jobs, whose
    protection never expires. In older clusters, all protection ends at the threshold for backups."""
    return Timestamp(0) if version >= Since.JOBS else backup_threshold
