"""Bounds that are derived from those of another catalog version equal those that are computed from scratch."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import (
    DEFAULTDB_ID,
    PUBLIC_SCHEMA_ID,
    BoundDatum,
    IndexDesc,
    KeyPart,
    PartitionBound,
    TableDesc,
)
from txndb.sql.catalog.inheritance import children_of, table_of
from txndb.sql.catalog.partition_bounds import PartitionBounds, bounds_of, datum_of, datum_value
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.types.core import INT4

PARENT_ID = 20000
VALUES = range(24)
KEYS = range(-1, 26)
HASHES = range(16)


def table(table_id, **fields):
    primary = IndexDesc(table_id + 1, f"t{table_id}_rowid", (), (), True)
    return replace(
        TableDesc(table_id, DEFAULTDB_ID, PUBLIC_SCHEMA_ID, f"t{table_id}", (), 0, primary, False), **fields
    )


def random_bound(random, strategy):
    if strategy == "hash":
        modulus = random.choice([4, 8, 16])
        return PartitionBound(modulus=modulus, remainder=random.randrange(modulus))
    if random.random() < 0.1:
        return PartitionBound()
    if strategy == "list":
        return PartitionBound(tuple(datum_of(INT4, value) for value in random.sample([*VALUES, None], 2)))
    low = random.choice(VALUES)
    high = low + random.randint(1, 3)
    return PartitionBound(
        (datum_of(INT4, low) if low else BoundDatum(word="MINVALUE"),),
        (datum_of(INT4, high) if high in VALUES else BoundDatum(word="MAXVALUE"),),
    )


def taken_by(bound):
    """List the keys or hashes of a bound, without any search."""
    if bound.modulus:
        return {number for number in HASHES if number % bound.modulus == bound.remainder}
    values = [datum_value(INT4, datum) for datum in (*bound.values, *bound.upper)]
    if not bound.upper:
        return set(values) or {"default"}
    low, high = values
    return {key for key in KEYS if (low is None or low <= key) and (high is None or key < high)}


def answers(bounds):
    pruned = [] if bounds.strategy == "hash" else ["<", "<=", "=", ">=", ">"]
    return (
        (bounds.in_order(), bounds.default, bounds.hashed),
        [bounds.find((key,)) for key in (*KEYS, None)],
        [bounds.may_hold(operator, key) for operator in pruned for key in KEYS[::4]],
    )


def changed(random, catalog):
    """Add or remove a partition, or give it another bound, which may leave its parent as it is."""
    parent = table_of(catalog, PARENT_ID)
    children = {child.id: child for child in children_of(catalog, parent)}
    child_id = PARENT_ID + 2 * random.randint(1, 12)
    children.pop(child_id, None)
    bound = random_bound(random, parent.strategy)
    overlapped = {key for key, child in children.items() if taken_by(child.bound) & taken_by(bound)}
    assert PartitionBounds(parent, list(children.values())).overlapping(bound) in (overlapped or {0})
    if not overlapped:
        children[child_id] = table(child_id, parent_ids=(PARENT_ID,), bound=bound)
    child_ids = PartitionBounds(parent, list(children.values())).in_order()
    put = [children.get(child_id) or table(child_id)]
    return catalog.with_changes(
        put if child_ids == parent.child_ids else [*put, replace(parent, child_ids=child_ids)], ()
    )


@pytest.mark.parametrize("strategy", ["range", "list", "hash"])
def test_derived_bounds_equal_those_from_scratch_and_leave_earlier_ones_unchanged(strategy):
    random = Random(strategy)
    key = KeyPart(Definition(None), INT4.oid, column="k")
    catalogs = [Catalog(1, [table(PARENT_ID, strategy=strategy, partition_key=(key,))])]
    for _ in range(150):
        catalogs.append(changed(random, random.choice(catalogs[-3:])))
    random.shuffle(shuffled := catalogs[100:])
    derived = [(one, bounds_of(one, table_of(one, PARENT_ID))) for one in (*catalogs[:100], *shuffled)]
    for catalog, bounds in derived:
        parent = table_of(catalog, PARENT_ID)
        children = children_of(catalog, parent)
        assert answers(bounds) == answers(PartitionBounds(parent, children))
        for child in children if strategy != "hash" else ():
            for value in taken_by(child.bound) - {"default", None}:
                assert bounds.find((value,)) == child.id
                assert all(child.id in bounds.may_hold(operator, value) for operator in ("<=", ">="))
                assert child.id in bounds.may_hold("<", value + 1) & bounds.may_hold(">", value - 1)
