"""Checks grow-only sets. Operations: `add` (value: the element) and `read` (result: a list).

The `set` model checks only the last read, as Jepsen's does. That read must contain every element whose add returned
before the read was invoked, and no element that cannot have been added.

The `set-full` model checks all reads, and decides linearizability exactly, without a search. In a valid order, each
read contains the previous one, and an add lies between the last read without its element and the first read with it.
This gives each call a position, called its level. The history is linearizable if and only if no call returned before
a call of a lower level was invoked.

An element is known to be present once its add, or a read that contains it, has returned. An add with an unknown
outcome may take effect late or never, so its element is not required until it has been read. Anomalies are reported
per element, with the names of Jepsen's set-full:

- `lost`: an element known to be present is missing from a later read, and from all reads that began after that one.
- `stale`: such an element is missing from a later read, but then reappears.
- `unexpected`: an element is read although no add of it had begun.
- `revived`: an element is read although all of its adds failed.
- `duplicate`: an element appears twice in one read.
- `incomparable-reads`: two reads each contain an element that the other lacks (a long fork).
- `causal-reverse`: a read contains an element, but lacks another whose add completed before that element's add
  began.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.calls import HistoryError, pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict

_FOREVER: Final = 1 << 60
_ELEMENTS_SHOWN: Final = 10


class Element(msgspec.Struct):
    """When one element was added, as positions in the history. A position is `_FOREVER` if the event never occurred."""

    begun: int = _FOREVER
    """The invocation of the first attempt that did not fail."""
    added: int = _FOREVER
    """The completion of the first successful add."""
    failed: int = _FOREVER
    """The first failed attempt's invocation."""


class Read(msgspec.Struct):
    """One successful read. `call.result` is the list as recorded."""

    call: Call
    returned: int
    elements: frozenset[Hashable]


def check_set(ops: Sequence[Op]) -> Verdict:
    """Check a set by its last read. The verdict is unknown without one. Raises `HistoryError` for a malformed
    history.
    """
    elements, reads = _observe(ops)
    if not reads:
        return Verdict(None, "set", note="the set was never read")
    last = max(reads, key=lambda read: read.returned)
    anomalies = _not_added(ops, elements, [last])
    lost = [
        value
        for value, known in elements.items()
        if known.added < last.call.invoked and value not in last.elements
    ]
    if lost:
        anomalies.append(_named(ops, "lost", "added earlier, but missing in the last read", lost, last))
    return Verdict(not anomalies, "set", tuple(anomalies))


def check_set_full(ops: Sequence[Op], *, allow_stale: bool = False) -> Verdict:
    """Check a set by all of its reads. The verdict is unknown if there are none.

    `allow_stale` permits elements to appear late (`stale`, `incomparable-reads`, `causal-reverse`), as Jepsen does by
    default. Use it for eventually consistent sets.
    """
    elements, reads = _observe(ops)
    if not reads:
        return Verdict(None, "set-full", note="the set was never read")
    anomalies = _not_added(ops, elements, reads) + _duplicates(ops, reads)
    lost, stale = missing(ops, elements, reads)
    anomalies += lost
    if not allow_stale:
        anomalies += stale
        anomalies += [] if anomalies else _order(ops, elements, reads)
    return Verdict(not anomalies, "set-full", tuple(anomalies))


def _observe(ops: Sequence[Op]) -> tuple[dict[Hashable, Element], list[Read]]:
    known_only(ops, ("add", "read"))
    failed = [msgspec.structs.replace(op, type="info") if op.type == "fail" else op for op in ops]
    failures = {place for place, op in enumerate(ops) if op.type == "fail"}
    ends = {}
    open_calls: dict[int, int] = {}
    for place, op in enumerate(ops):
        if op.type == "invoke":
            open_calls[op.process] = place
        elif op.process in open_calls:
            ends[open_calls.pop(op.process)] = place
    elements: dict[Hashable, Element] = {}
    reads: list[Read] = []
    for call in pair_strictly(failed):
        if call.f == "read":
            if call.returned is not None and call.result is not None:
                if not isinstance(call.result, tuple):
                    raise HistoryError(f"operation {ops[call.returned].index}: read did not return a list")
                reads.append(Read(call, call.returned, frozenset(call.result)))
            continue
        known = elements.setdefault(call.argument, Element())
        if ends.get(call.invoked) in failures:
            known.failed = min(known.failed, call.invoked)
        else:
            known.begun = min(known.begun, call.invoked)
            known.added = min(known.added, _FOREVER if call.returned is None else call.returned)
    return elements, reads


def _not_added(ops: Sequence[Op], elements: dict[Hashable, Element], reads: Sequence[Read]) -> list[Anomaly]:
    anomalies = []
    for read in reads:
        never = [v for v in read.elements if elements.get(v, Element()).begun > read.returned]
        revived = [v for v in never if v in elements and elements[v].failed < read.returned]
        unexpected = [v for v in never if v not in revived]
        if revived:
            what = "read, although every attempt to add them failed"
            anomalies.append(_named(ops, "revived", what, revived, read))
        if unexpected:
            what = "read before any attempt to add them"
            anomalies.append(_named(ops, "unexpected", what, unexpected, read))
    return anomalies


def _duplicates(ops: Sequence[Op], reads: Sequence[Read]) -> list[Anomaly]:
    anomalies = []
    for read in reads:
        if len(read.call.result) > len(read.elements):
            twice = [value for value, count in Counter(read.call.result).items() if count > 1]
            anomalies.append(_named(ops, "duplicate", "more than once in one read", twice, read))
    return anomalies


def missing(
    ops: Sequence[Op], elements: dict[Hashable, Element], reads: Sequence[Read]
) -> tuple[list[Anomaly], list[Anomaly]]:
    """Find elements that a read missed although they were known to be present before it began.

    Return the `lost` anomalies (never seen again) and the `stale` ones (seen again later). Each cites the last read
    that missed the element.
    """
    known_since = {value: known.added for value, known in elements.items()}
    last_seen: dict[Hashable, int] = {}
    for read in reads:
        for value in read.elements:
            known_since[value] = min(known_since.get(value, _FOREVER), read.returned)
            last_seen[value] = max(last_seen.get(value, -1), read.call.invoked)
    lost: dict[int, list[Any]] = {}
    stale: dict[int, list[Any]] = {}
    latest = sorted(range(len(reads)), key=lambda i: reads[i].call.invoked, reverse=True)
    for value, since in known_since.items():
        for i in latest:
            read = reads[i]
            if read.call.invoked < since:
                break
            if value not in read.elements:
                gone = last_seen.get(value, -1) < read.call.invoked
                (lost if gone else stale).setdefault(i, []).append(value)
                break
    late = "missing in a read that began after they were added, but seen later"
    never = "missing in a read that began after they were added, and never seen again"
    return (
        [_named(ops, "lost", never, values, reads[i]) for i, values in sorted(lost.items())],
        [_named(ops, "stale", late, values, reads[i]) for i, values in sorted(stale.items())],
    )


def _order(ops: Sequence[Op], elements: dict[Hashable, Element], reads: Sequence[Read]) -> list[Anomaly]:
    """Check that the order implied by the reads agrees with real time. Return at most one anomaly."""
    ordered = sorted(reads, key=lambda read: len(read.elements))
    for before, after in itertools.pairwise(ordered):
        if not before.elements <= after.elements:
            first = min(before.elements - after.elements, key=repr)
            second = after.elements - before.elements
            text = (
                f"the reads at index {ops[before.call.invoked].index} and {ops[after.call.invoked].index} cannot be "
                f"ordered: only the first has {short(first)}"
            )
            if second:
                text += f", only the second has {short(min(second, key=repr))}"
            return [Anomaly("incomparable-reads", text, _places(ops, before) + _places(ops, after))]
    return _levels(ops, elements, ordered)


def _levels(ops: Sequence[Op], elements: dict[Hashable, Element], ordered: Sequence[Read]) -> list[Anomaly]:
    level_of: dict[Hashable, int] = {}
    calls: list[tuple[int, int, int, str]] = []
    level = 0
    for place, read in enumerate(ordered):
        if place and read.elements != ordered[place - 1].elements:
            level += 2
        for value in read.elements:
            level_of.setdefault(value, level - 1)
        calls.append(
            (level, read.call.invoked, read.returned, f"the read at index {ops[read.call.invoked].index}")
        )
    for value, known in elements.items():
        if known.begun < _FOREVER and (value in level_of or known.added < _FOREVER):
            at = level_of.get(value, level + 1)
            calls.append((at, known.begun, known.added, f"the addition of {short(value)}"))
    calls.sort(key=lambda call: call[0])
    latest: tuple[int, int, int, str] | None = None
    waiting: list[tuple[int, int, int, str]] = []
    for call in calls:
        if waiting and waiting[0][0] < call[0]:
            latest = max([*waiting, *([latest] if latest else [])], key=lambda other: other[1])
            waiting = []
        if latest is not None and call[2] < latest[1]:
            text = f"{call[3]} ended before {latest[3]} began, but the reads imply the opposite order"
            return [Anomaly("causal-reverse", text, (ops[call[2]].index, ops[latest[1]].index))]
        waiting.append(call)
    return []


def _named(ops: Sequence[Op], kind: str, what: str, values: Sequence[Any], read: Read) -> Anomaly:
    shown = sorted(values, key=repr)[:_ELEMENTS_SHOWN]
    more = "" if len(values) <= len(shown) else f" and {len(values) - len(shown)} more"
    names = ", ".join(short(value) for value in shown) + more
    first, last = _places(ops, read)
    return Anomaly(kind, f"{what}: {names} (read at index {first} to {last})", (first, last))


def _places(ops: Sequence[Op], read: Read) -> tuple[int, int]:
    return ops[read.call.invoked].index, ops[read.returned].index
