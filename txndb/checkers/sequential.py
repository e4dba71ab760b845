"""Checks that one client's writes appear in order (Jepsen's `sequential` tests of CockroachDB, TiDB and Dgraph).

A `write` inserts the subkeys of a key in order, and a `read` fetches them in reverse order. Both use one transaction
per subkey. A read returns `[key, [values in the order read]]`, with null for a missing subkey. If operations have a
`key` field, it returns only the inner list.

A read that has seen a later subkey must see all earlier ones, so a null after a non-null value is an anomaly
(`out-of-order`).

Unlike linearizability, this model allows stale reads.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from txndb.checkers.calls import HistoryError
from txndb.checkers.history import Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict


def check(ops: Sequence[Op]) -> Verdict:
    """Check a history. The verdict is unknown if nothing was read. Raises `HistoryError` for a malformed read."""
    known_only(ops, ("read", "write", "add"))
    reads = [op for op in ops if op.f == "read" and op.type == "ok" and op.value is not None]
    if not reads:
        return Verdict(None, "sequential", note="nothing was read")
    anomalies = []
    for read in reads:
        key, answers = _answers(read)
        seen = [place for place, answer in enumerate(answers) if answer is not None]
        missing = [
            place for place, answer in enumerate(answers) if answer is None and seen and place > seen[0]
        ]
        if missing:
            text = (
                f"the read of key {short(key)} at index {read.index} saw {short(answers[seen[0]])} but missed an "
                f"earlier write: {short(answers)}"
            )
            anomalies.append(Anomaly("out-of-order", text, (read.index,)))
    return Verdict(not anomalies, "sequential", tuple(anomalies))


def _answers(read: Op) -> tuple[Any, list[Any]]:
    value = read.value
    if isinstance(value, list | tuple) and len(value) == 2 and isinstance(value[1], list | tuple):
        return value[0], list(value[1])
    if read.key is not None and isinstance(value, list | tuple):
        return read.key, list(value)
    raise HistoryError(f"operation {read.index}: read returned {short(value)}, expected [key, [answers]]")
