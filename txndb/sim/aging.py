"""The counters of a cluster that seems to have run for years."""

from __future__ import annotations

from typing import Final

from txndb.cluster.options import FirstCounters
from txndb.primitives.ids import PROCESSES_MAX
from txndb.ranges.descriptor import SEQUENCE_MAX
from txndb.releases.versions import Since
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END

AGED_COUNTERS: Final = FirstCounters(
    object_id=600 * EPOCH_IDS + OID_END - 20,
    catalog_version=2**32 - 3,
    rowid=2**32 - 3,
    replica_sequence=SEQUENCE_MAX - 1,
    range_id=2**32 - 2,
    session=PROCESSES_MAX - 3,
)
"""Each of these is about to wrap around, or to outgrow 32 bits."""


def first_counters(cluster_version: int, *, is_aged: bool) -> FirstCounters:
    return AGED_COUNTERS if is_aged and cluster_version >= Since.LONG_REPLICA_IDS else FirstCounters()
