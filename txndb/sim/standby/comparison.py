"""Reads a cluster's state at one timestamp, as stored keys and as a client sees it, to compare two sites."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from txndb.encoding.keys import SEQUENCES
from txndb.encoding.locations import IndexLocation
from txndb.primitives.ids import Timestamp
from txndb.sim.clients import SimConnection
from txndb.sql.catalog.descriptors import (
    STANDBY_ID,
    Descriptor,
    SequenceDesc,
    SubscriptionDesc,
    decode_descriptor,
    indexes_of,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import (
    BACKED_UP,
    NEXT_ID_KEY,
    ROWID_KEY,
    decode_counter,
    is_descriptor_key,
    sequence_key,
)
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.executor.sequences.counter import without_blocks
from txndb.txn.api import KV, scan_each

_SHOWN_CHARS: Final = 100
_RELATIONS: Final = """
    SELECT oid, relname, relkind FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY oid"""
_QUERIES: Final = (
    "SELECT sum(balance), count(*), max(balance) FROM accounts",
    "SELECT rate FROM rates WHERE id = 1",
    "SELECT oid, lo_get(oid) FROM pg_largeobject_metadata ORDER BY oid",
)


class StoredState(NamedTuple):
    """What a standby copies."""

    descriptors: dict[int, Descriptor]
    counters: dict[bytes, bytes]
    rows: dict[IndexLocation, list[tuple[bytes, bytes]]]
    next_id: int


async def read_stored(kv: KV, at: Timestamp | None, *, has_temporary: bool) -> StoredState:
    """Read the state at a timestamp, or now. Only if the cluster `has_temporary` objects are those left out."""
    view = kv.snapshot(at)
    system = dict([pair async for page in view.scan(NEXT_ID_KEY, BACKED_UP[1]) for pair in page])
    catalog = Catalog(0, [decode_descriptor(row) for key, row in system.items() if is_descriptor_key(key)])
    descriptors = {
        one.id: one
        for one in catalog.descriptors.values()
        if one.id != STANDBY_ID and not (has_temporary and temporary_schema_of(catalog, one))
    }
    keys = [sequence_key(one.storage_id) for one in descriptors.values() if isinstance(one, SequenceDesc)]
    counters = {key: system.get(key, b"") for key in (ROWID_KEY, *keys)}
    if has_temporary:
        counters |= {
            key: without_blocks(row) for key, row in counters.items() if row and key.startswith(SEQUENCES)
        }
    rows = {
        index: [pair async for page in scan_each(view, index.spans) for pair in page]
        for object_id in sorted(descriptors)
        for index in indexes_of(descriptors[object_id])
    }
    return StoredState(descriptors, counters, rows, decode_counter(system[NEXT_ID_KEY]))


def stored_difference(source: StoredState, standby: StoredState, *, is_promoted: bool) -> str:
    """Describe the first difference, or return "". A promoted cluster may have further objects, and use row ids."""
    if standby.next_id < source.next_id:
        return f"its id counter is {standby.next_id}, below the source's {source.next_id}"
    if is_promoted:
        detached = {
            key: one.detached()
            for key, one in source.descriptors.items()
            if isinstance(one, SubscriptionDesc)
        }
        source = source._replace(descriptors=source.descriptors | detached)
    parts: dict[str, tuple[Mapping[Any, object], Mapping[Any, object]]] = {
        "descriptor": (source.descriptors, standby.descriptors),
        "counter": (source.counters, standby.counters),
        "index": (source.rows, standby.rows),
    }
    for kind, (expected, found) in parts.items():
        for key in expected.keys() - {ROWID_KEY} if is_promoted else {*expected, *found}:
            if expected.get(key) != found.get(key):
                return f"{kind} {key!r} has {_first_difference(str(found.get(key)), str(expected.get(key)))}"
    return ""


def _first_difference(found: str, expected: str) -> str:
    pairs = enumerate(zip_longest(found, expected))
    start = max(0, next((at for at, (one, other) in pairs if one != other), 0) - _SHOWN_CHARS)
    return f"…{found[start : start + 2 * _SHOWN_CHARS]}… instead of …{expected[start : start + 2 * _SHOWN_CHARS]}…"


async def read_as_client(connection: SimConnection) -> dict[str, object]:
    """Return the results of some queries, and of reading every table, in the connection's open transaction."""
    relations = (await connection.execute(_RELATIONS)).rows
    queries = [f"SELECT t::text FROM {name} t ORDER BY 1" for _, name, kind in relations if kind in "rv"]
    results: dict[str, object] = {_RELATIONS: relations}
    for query in (*_QUERIES, *queries):
        results[query] = (await connection.execute(query)).rows
    return results
