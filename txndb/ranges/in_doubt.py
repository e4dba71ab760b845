"""Finds the prepared transactions whose outcome was lost with another range (G13).

Such a transaction may have been acknowledged. Recovery can only abort it, so the tables that it wrote lose data too.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence

from txndb.encoding.keys import TABLES, decode_table_prefix, prefix_end
from txndb.ranges import api
from txndb.ranges.state import RangeState


def find_in_doubt(state: RangeState, request: api.FindInDoubt) -> api.Response:
    """List the attempts prepared in this range whose outcome depends on the lost keys."""
    if not state.descriptor.contains(request.key):
        return api.Moved([state.descriptor])
    index_keys: set[bytes] = set()
    system_writers = []
    for prepared in state.prepares.values():
        deciding_keys = (prepared.anchor, *prepared.listed_keys)
        if not any(request.lost_start <= key < request.lost_end for key in deciding_keys):
            continue
        index_keys.update(_first_key_of_each_index(prepared.listed_keys))
        for number in prepared.parts:
            index_keys.update(
                _first_key_of_each_index(list(map(api.key_of, state.read_part(prepared, number))))
            )
        if min([prepared.first_key(), *prepared.listed_keys]) < TABLES:
            system_writers.append(prepared.txn.attempt)
    return api.InDoubt(state.descriptor.end, sorted(index_keys), system_writers)


def _first_key_of_each_index(sorted_keys: Sequence[bytes]) -> Iterator[bytes]:
    position = bisect_left(sorted_keys, TABLES)
    while position < len(sorted_keys):
        key = sorted_keys[position]
        yield key
        prefix = decode_table_prefix(key)
        position = position + 1 if prefix is None else bisect_left(sorted_keys, prefix_end(key[: prefix[2]]))
