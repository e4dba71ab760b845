"""The counters of a cluster that seems to have run for years."""

from __future__ import annotations

from typing import Final

from txndb.cluster.options import FirstCounters
from txndb.primitives.ids import PROCESSES_MAX
from txndb.ranges.descriptor import SEQUENCE_BITS
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END

AGED_COUNTERS: Final = FirstCounters(
    object_id=600 * EPOCH_IDS + OID_END - 20,
    catalog_version=2**32 - 3,
    rowid=2**32 - 3,
    replica_sequence=2 ** (32 - SEQUENCE_BITS) - 2,
    range_id=2**32 - 2,
    session=PROCESSES_MAX - 3,
)
"""Each of these is about to wrap around, or to outgrow 32 bits."""
