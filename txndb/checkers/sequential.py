"""Sequential consistency of one writer's order (Jepsen's `sequential` tests of CockroachDB, TiDB and Dgraph).

A `write` inserts the subkeys of a key one after another, each in a transaction of its own. A `read` asks for them in
reverse order, each in a transaction of its own; its result is `[key, [answers in the order asked]]`, null for a
subkey that was not there – or the list alone, where operations have keys. A read that saw a later subkey must then
see all earlier ones: a null after a non-null answer is the anomaly (`out-of-order`).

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
