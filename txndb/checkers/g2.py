"""Checks predicate anti-dependencies (Jepsen's `adya` workload, G2): at most one of two conflicting inserts succeeds.

Two transactions run for each key. Each searches two tables by a predicate for a row with that key, and inserts one
only if it finds none. One transaction inserts into the first table (`[key, [a_id, null]]`), and the other into the
second (`[key, [null, b_id]]`). Under serializability, the later transaction sees the earlier one's row.

Both succeed only if each read before the other wrote. That is a cycle of two predicate anti-dependencies, Adya's G2.
Snapshot isolation allows it, and row locks cannot prevent it, because the rows do not exist yet.

    {"process": 0, "type": "ok", "f": "insert", "value": [7, [1, null]]}

An insert that failed either saw a row or did nothing, and one with an unknown outcome proves nothing. If an
operation has a `key` field, its value is only the pair of ids.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from txndb.checkers.calls import HistoryError
from txndb.checkers.elle.facts import show
from txndb.checkers.elle.txns import freeze
from txndb.checkers.history import Op
from txndb.checkers.verdict import Anomaly, Verdict
from txndb.resources.limits import ELLE_EXAMPLES_MAX


def check(ops: Sequence[Op]) -> Verdict:
    """Check a G2 history. The verdict is unknown if no insert succeeded.

    Raises `HistoryError` if the value of a successful insert is not `[key, [a, b]]`.
    """
    inserted: dict[Hashable, list[int]] = {}
    for op in ops:
        if op.f == "insert" and op.type == "ok":
            inserted.setdefault(_key(op), []).append(op.index)
    if not inserted:
        return Verdict(None, "g2", note="no insert succeeded")
    doubles = [(key, indexes) for key, indexes in inserted.items() if len(indexes) > 1]
    anomalies = tuple(_anomaly(key, indexes) for key, indexes in doubles[:ELLE_EXAMPLES_MAX])
    note = f"{len(doubles)} of {len(inserted)} keys were inserted more than once" if doubles else ""
    return Verdict(not doubles, "g2", anomalies, note=note)


def _key(op: Op) -> Hashable:
    value = op.value
    if op.key is not None and _is_ids(value):
        return freeze(op.key)
    if isinstance(value, list | tuple) and len(value) == 2 and _is_ids(value[1]):
        return freeze(value[0])
    raise HistoryError(f"operation {op.index}: insert has the value {value!r}, expected [key, [a, b]]")


def _is_ids(value: object) -> bool:
    """Return whether `value` is a pair of one id and one null, in either order."""
    return isinstance(value, list | tuple) and len(value) == 2 and (value[0] is None) != (value[1] is None)


def _anomaly(key: Hashable, indexes: list[int]) -> Anomaly:
    names = " and ".join(f"T{index}" for index in indexes[:4])
    text = f"{names} inserted rows of key {show(key)}, each only if there was none: each read before the others wrote"
    a, b = indexes[:2]
    return Anomaly("G2", text, tuple(indexes), ((a, "rw", b), (b, "rw", a)))
