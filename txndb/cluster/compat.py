"""The behavior of a node whose cluster has an old version (`txndb.releases.versions`), or whose store an old release
wrote.

This module imports nothing from its package, so that every part can use it. Old behavior that needs other parts is in
the `compat` modules of `catalogleases`, `housekeeping` and `members`.
"""

from __future__ import annotations

from txndb.primitives.ids import Timestamp
from txndb.releases.versions import Since

# -- clocks ------------------------------------------------------------------------------------------------


def infer_left_host(error_bound_us: int) -> bool:
    """Infer whether the cluster spans several hosts, for an old identity or join response without `off_host`.

    The clock error bound can be zero only while all members share one host's clock.
    """
    return error_bound_us > 0


def infer_settled_bound_us(latest_bound_us: int, *, left_host: bool) -> int:
    """Infer the clock error bound that all members are known to use, for an old identity without `settled_us`."""
    return latest_bound_us if left_host else 0


# -- failure detection -------------------------------------------------------------------------------------


def polls_all_members(version: int) -> bool:
    """Return whether a node must report to every member, and read every member's clock, in each round. Old members
    expect regular reports, and neither answer probes nor pass on their suspects (rule F1)."""
    return version < Since.GOSSIP


def is_live_without_report(version: int) -> bool:
    """Return whether a member can count as live although it has sent no report. Old members send none."""
    return version < Since.PLACEMENT


# -- requests ----------------------------------------------------------------------------------------------


def resends_without_asking(version: int) -> bool:
    """Return whether an unanswered request is simply sent again. Old members cannot say whether they have it."""
    return version < Since.CALL_QUERIES


# -- snapshots ---------------------------------------------------------------------------------------------


def buffers_whole_snapshots(version: int) -> bool:
    """Return whether a snapshot stays in memory until it is complete, and starts over if its stream breaks. Old
    releases cannot open a store that holds part of a snapshot."""
    return version < Since.STREAMED_SNAPSHOTS


def limit_split_discount(version: int, discount: int) -> int:
    """Return the number by which the size of old row versions is divided when deciding whether to split a range.

    It is 1, instead of `discount`, in old clusters, where a Raft snapshot of the range has to fit into memory.
    """
    return 1 if buffers_whole_snapshots(version) else discount


# -- garbage collection ------------------------------------------------------------------------------------


def protection_expiry(version: int, backup_threshold: Timestamp) -> Timestamp:
    """Return the timestamp below which no protected timestamp can still be in force.

    It is 0 in clusters that support jobs, because a job's protection never expires. In older clusters every protection
    expires at `backup_threshold`, the limit for retaining versions for incremental backups.
    """
    return Timestamp(0) if version >= Since.JOBS else backup_threshold
