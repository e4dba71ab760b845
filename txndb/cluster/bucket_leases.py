"""The view `txndb_internal.buckets`, which tells clients which node leads each bucket of each group (rule N7).

Any role may read it, so it shows no keys. Many clients read it every few seconds, so all sessions of a node share one
*survey*, in which each live member lists the buckets that it leads. The answers are only a hint, and wake no range.

Invariants:
1. A node runs one survey at a time, and repeats it after `FRESH_US` at the earliest, unless a group is new.
2. A survey ends after `TIMEOUT_US`. A bucket that no member has claimed by then has no leaseholder in the view.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from txndb.cluster.placement.tables import Rows, parse_column
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.primitives.ids import NodeId, RangeId
from txndb.sql.catalog.buckets import group_boundaries
from txndb.sql.catalog.descriptors import Group
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import INTERNAL, VirtualTable

FRESH_US: Final = 2_000_000
_COLUMNS: Final = "tablespace:name bucket:int4 range_id leaseholder sql_address:text load"


class BucketLease(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node's claim that it leads a range that holds a bucket or a part of it."""

    group_id: int
    bucket: int
    range_id: RangeId
    term: int
    node: NodeId
    load: int


_SURVEY: Final = Call("bucket leases", list[Group], list[BucketLease], timeout_us=1_000_000)


class BucketLeases:
    """Surveys the leases of all buckets for this node's sessions, and answers the surveys of other nodes."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._survey: asyncio.Task[None] | None = None
        self._groups: set[Group] = set()
        """The groups that the last survey covered."""
        self._stale_us = 0
        self._leases: dict[tuple[int, int], BucketLease] = {}
        """By group id and bucket, the lease of the busiest range, with the load of the whole bucket."""
        node.member_calls.answer(_SURVEY, self._on_survey)

    def table(self) -> VirtualTable:
        """Return the virtual table to register."""
        columns = tuple(map(parse_column, _COLUMNS.split()))
        return VirtualTable(
            "buckets", INTERNAL, columns, lambda *_: (), fetch=self._rows, checks_privileges=True
        )

    async def _rows(self, catalog: Catalog) -> Rows:
        tablespaces = sorted(catalog.tablespaces(), key=lambda tablespace: tablespace.name)
        if tablespaces:
            await self._refresh([tablespace.group for tablespace in tablespaces])
        addresses = {member.node: member.sql_address or None for member in self._node.all_members()}
        rows = Rows()
        for tablespace in tablespaces:
            for bucket in range(tablespace.bucket_count):
                if (lease := self._leases.get((tablespace.id, bucket))) is None:
                    rows.append((tablespace.name, bucket, None, None, None, None))
                else:
                    holder = (lease.node, addresses.get(lease.node))
                    rows.append((tablespace.name, bucket, lease.range_id, *holder, lease.load))
        return rows

    async def _refresh(self, groups: list[Group]) -> None:
        """Return when the last survey is recent, and has covered these groups."""
        while self._node.env.time.monotonic_us() >= self._stale_us or not self._groups.issuperset(groups):
            if self._survey is None or self._survey.done():
                self._survey = self._node.spawn(self._ask_members(groups), "bucket leases")
                await asyncio.shield(self._survey)
                return
            await asyncio.shield(self._survey)

    async def _ask_members(self, groups: list[Group]) -> None:
        node = self._node
        answers = await node.member_calls.ask_all(_SURVEY, groups)
        self._leases = _busiest_by_bucket(lease for answer in answers.values() for lease in answer)
        self._groups = set(groups)
        self._stale_us = node.env.time.monotonic_us() + FRESH_US

    def _on_survey(self, groups: list[Group]) -> list[BucketLease]:
        return [lease for group in groups for lease in self._own_leases(group)]

    def _own_leases(self, group: Group) -> Iterator[BucketLease]:
        """List this node's leases in a group. Until the group has a table, one range holds all its buckets."""
        boundaries = group_boundaries(group)
        for slot in self._node.store.table.overlapping(boundaries[0], boundaries[-1]):
            replica = slot.replica  # A new leader counts even before it serves.
            if (holder := replica.leaseholder) is None:
                continue
            descriptor = holder.state.descriptor
            first = max(bisect_right(boundaries, descriptor.start) - 1, 0)
            for bucket in range(first, min(bisect_left(boundaries, descriptor.end), group.bucket_count)):
                load = holder.meter.load if descriptor.start >= boundaries[bucket] else 0
                yield BucketLease(
                    group.id, bucket, descriptor.range_id, replica.raft.term, self._node.node, load
                )


def _busiest_by_bucket(claims: Iterable[BucketLease]) -> dict[tuple[int, int], BucketLease]:
    """Choose each bucket's busiest range. If two nodes claim a range, the one with the higher term leads it."""
    ranges: defaultdict[tuple[int, int], dict[RangeId, BucketLease]] = defaultdict(dict)
    for lease in sorted(claims, key=lambda claim: claim.term):
        ranges[lease.group_id, lease.bucket][lease.range_id] = lease
    return {
        bucket: msgspec.structs.replace(
            max(leases.values(), key=lambda lease: (lease.load, -lease.range_id)),
            load=sum(lease.load for lease in leases.values()),
        )
        for bucket, leases in ranges.items()
    }
