"""Stores every eligible table of the tests' process in a group (rule N3).

Descriptors and the system catalog do not show it, and scans keep the order of the keys, so the tests' expected rows
still hold. Plans, ranges and stored keys differ.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from txndb.sql.catalog.descriptors import Group, TableDesc
from txndb.sql.plan.physical import IndexScan

GROUP = Group(16_001, 3)
"""No object has this id."""


@contextmanager
def colocating_all_tables() -> Iterator[None]:
    def in_group(method):
        return lambda table, index: method(table if table.group else replace(table, group=GROUP), index)

    orders_buckets = IndexScan.orders_buckets.fget
    with pytest.MonkeyPatch.context() as patch:
        for name in ("location_of", "is_colocated", "sharding_of"):
            patch.setattr(TableDesc, name, in_group(getattr(TableDesc, name)))
        patch.setattr(
            IndexScan,
            "orders_buckets",
            property(
                lambda scan: orders_buckets(replace(scan, for_order=scan.for_order or not scan.index.buckets))
            ),
        )
        yield
