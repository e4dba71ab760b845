"""Checks for causal reverse (Jepsen's `comments`): a read sees a later write but misses an earlier, completed one.

Clients insert ids into several tables, one id per transaction. Readers read all tables in one transaction. If one
insert completed before another was invoked, a read that sees the second must also see the first. Otherwise a page of
comments could show a reply without the comment that it answers. Serializability allows this anomaly, because it
ignores real time. Strict serializability forbids it, and txndb prevents it with commit wait.

    {"process": 0, "type": "ok", "f": "write", "value": 3}
    {"process": 1, "type": "ok", "f": "read", "value": [1, 3]}

An id whose insert failed must not be seen (`G1a`), nor one that was never inserted (`unwritten-read`). An insert with
an unknown outcome may or may not be seen, and never counts as completed. Operations with keys are judged key by key.

For each read, the checker finds the most recently invoked insert that it saw. The read must contain every id whose
insert completed before that invocation. With the ids sorted by completion, these form a prefix, so the check takes
time linear in the size of the read.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Sequence

import msgspec

from txndb.checkers.calls import HistoryError
from txndb.checkers.elle.facts import show
from txndb.checkers.elle.txns import freeze
from txndb.checkers.history import Op
from txndb.checkers.verdict import Anomaly, Verdict
from txndb.resources.limits import ELLE_EXAMPLES_MAX

_WRITES = ("write", "add", "insert")


class Insert(msgspec.Struct):
    """The insert of one id. `invoked` and `completed` are positions in the history."""

    id: Hashable
    index: int
    """The history index that identifies the insert in reports."""
    invoked: int
    completed: int | None = None
    failed: bool = False


def check(ops: Sequence[Op]) -> Verdict:
    """Check a comments history. The verdict is unknown if no read succeeded.

    Raises `HistoryError` for an unknown operation, a read that did not return a list, or an id that is written twice.
    """
    inserts = _inserts(ops)
    done: dict[Hashable, list[Insert]] = {}
    for (key, _), insert in inserts.items():
        if insert.completed is not None:
            done.setdefault(key, []).append(insert)
    for group in done.values():
        group.sort(key=lambda insert: insert.completed or 0)
    reads = _reads(ops)
    anomalies = [a for key, read in reads for a in _judge(key, read, inserts, done.get(key, []))]
    if anomalies:
        shown = _some(anomalies)
        note = f"{len(anomalies)} anomalies in total" if len(anomalies) > len(shown) else ""
        return Verdict(False, "comments", tuple(shown), note=note)
    return Verdict(True if reads else None, "comments", note="" if reads else "nothing was read")


def _some(anomalies: list[Anomaly]) -> list[Anomaly]:
    """Return the first few anomalies of each kind."""
    kinds: dict[str, list[Anomaly]] = {}
    for anomaly in anomalies:
        kinds.setdefault(anomaly.kind, []).append(anomaly)
    return [anomaly for kind in sorted(kinds) for anomaly in kinds[kind][:ELLE_EXAMPLES_MAX]]


def _reads(ops: Sequence[Op]) -> list[tuple[Hashable, Op]]:
    """Return the successful reads with their keys. A completion without a key takes the key of its invocation."""
    asked: dict[int, Hashable] = {}
    reads = []
    for op in ops:
        if op.f == "read" and op.type == "invoke":
            asked[op.process] = freeze(op.key)
        elif op.f == "read" and op.type == "ok" and op.value is not None:
            key = freeze(op.key) if op.key is not None else asked.get(op.process)
            reads.append((key, op))
    return reads


def _inserts(ops: Sequence[Op]) -> dict[tuple[Hashable, Hashable], Insert]:
    inserts: dict[tuple[Hashable, Hashable], Insert] = {}
    running: dict[int, Insert] = {}
    for position, op in enumerate(ops):
        if op.f not in (*_WRITES, "read"):
            raise HistoryError(f"operation {op.index}: unknown function {op.f!r}, expected read or write")
        if op.f == "read":
            continue
        if op.type == "invoke":
            name = (freeze(op.key), freeze(op.value))
            if name in inserts:
                raise HistoryError(f"operation {op.index}: the id {op.value!r} is written twice")
            running[op.process] = inserts[name] = Insert(name[1], op.index, position)
            continue
        insert = running.pop(op.process, None)
        if insert is None:
            raise HistoryError(
                f"operation {op.index}: process {op.process} has a completion without an invocation"
            )
        insert.index = op.index
        insert.completed = position if op.type == "ok" else None
        insert.failed = op.type == "fail"
    return inserts


def _judge(
    key: Hashable, read: Op, inserts: dict[tuple[Hashable, Hashable], Insert], completed: list[Insert]
) -> list[Anomaly]:
    if not isinstance(read.value, list | tuple):
        raise HistoryError(f"operation {read.index}: read returned {read.value!r}, expected a list of ids")
    ids = [freeze(one) for one in read.value]
    anomalies: list[Anomaly] = []
    latest: Insert | None = None
    for one in ids:
        insert = inserts.get((key, one))
        if insert is None:
            text = f"the read at {read.index} saw {show(one)}, which was never written"
            anomalies.append(Anomaly("unwritten-read", text, (read.index,)))
            continue
        if insert.failed:
            text = f"the read at {read.index} saw {show(one)}, whose write at {insert.index} failed"
            anomalies.append(Anomaly("G1a", text, (insert.index, read.index)))
        if latest is None or insert.invoked > latest.invoked:
            latest = insert
    if latest is not None:
        before = bisect_left(completed, latest.invoked, key=lambda insert: insert.completed or 0)
        seen = set(ids)
        missed = [insert for insert in completed[:before] if insert.id not in seen]
        if missed:
            text = (
                f"the read at {read.index} saw {show(latest.id)} (written at {latest.index}) and not "
                f"{show(missed[0].id)}, whose write had completed (at {missed[0].index}) before that one began"
            )
            indexes = (missed[0].index, latest.index, read.index)
            anomalies.append(Anomaly("causal-reverse", text, indexes))
    return anomalies
