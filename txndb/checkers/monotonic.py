"""Checks that inserted numbers increase in commit order (Jepsen's `monotonic` test of CockroachDB).

Each `add` is a transaction that reads the largest number and inserts a larger one. A `read` returns all numbers in
timestamp order. A number is recorded alone, or with the database's timestamp as a row: an object with `val` and
`sts`, or a list that begins with them. An add may return its own row or, as in CockroachDB's test, the largest
earlier row.

The anomalies are:
- `out-of-order`: within a read, a number or timestamp decreases.
- `duplicate`: a number appears twice in a read, or two adds return the same number.
- `lost`, `stale`: a number that was acknowledged or read is missing from a read that begins later.
- `revived`: the row of a failed add is read. This is detected only if the failure records the row.
- `not-monotonic`: an add does not get a larger number, or gets a smaller timestamp, than an add or read that ended
  before it began. Numbers that the client chose at invocation are exempt.
- `unexpected`: a read has more unexplained numbers than there are adds with unknown outcomes, or a number whose add
  began after the read ended. Numbers below all added ones count as initial data.
- `gap` (optional, if every add inserts the maximum plus one): a read skips a number.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Any

import msgspec

from txndb.checkers.calls import HistoryError, frozen, pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.objects import known_only, short
from txndb.checkers.sets import Element, Read, missing
from txndb.checkers.verdict import Anomaly, Verdict

_ROW_FIELDS_MIN = 2


class _Row(msgspec.Struct, frozen=True):
    val: int
    sts: Decimal | None = None


class _Moment(msgspec.Struct, frozen=True):
    """A completed call's positions in the history, with the row that an add returned or the largest row that a read
    saw.
    """

    invoked: int
    returned: int
    row: _Row
    is_add: bool


def check(ops: Sequence[Op], *, real_time: bool = True, gapless: bool = False) -> Verdict:
    """Check one sequence of numbers. The verdict is unknown if it was never read.

    Turn `real_time` off if clocks exceeded their error bound: this skips `not-monotonic`, and looks for missing
    numbers only in the last read. `gapless` enables the `gap` check. Raises `HistoryError` for a malformed history.
    """
    known_only(ops, ("add", "read"))
    calls = pair_strictly(ops)
    adds = [(call, row) for call in calls if call.f == "add" and (row := _added(ops, call)) is not None]
    reads = [(call, _rows(ops, call)) for call in calls if call.f == "read" and _answered(call)]
    if not reads:
        return Verdict(None, "monotonic", note="nothing was read")
    anomalies = _duplicates(ops, adds)
    for call, rows in reads:
        anomalies += _ordered(ops, call, rows, gapless=gapless)
    anomalies += _missing(ops, adds, reads, real_time=real_time)
    anomalies += _revived(ops, reads)
    if real_time:
        anomalies += _rising(ops, adds, reads)
    anomalies += _unexpected(ops, calls, adds, reads)
    return Verdict(not anomalies, "monotonic", tuple(anomalies))


def _answered(call: Call) -> bool:
    return call.returned is not None and call.result is not None


def _row(op: Op, value: Any) -> _Row:
    fields = dict(value) if _is_object(value) else None
    if fields is not None:
        val = fields.get("val")
        sts = fields.get("sts")
    elif isinstance(value, tuple) and len(value) >= _ROW_FIELDS_MIN:
        val = value[0]
        sts = value[1]
    else:
        val = value
        sts = None
    if isinstance(val, bool) or not isinstance(val, int):
        raise HistoryError(
            f"operation {op.index}: {short(value)} is neither a number nor a row containing a number"
        )
    try:
        return _Row(val, None if sts is None else Decimal(str(sts)))
    except InvalidOperation as error:
        raise HistoryError(f"operation {op.index}: timestamp {sts!r} is not a number") from error


def _is_object(value: Any) -> bool:
    """Return whether the value is the hashable form of a JSON object: a tuple of (name, value) pairs."""
    return isinstance(value, tuple) and all(
        isinstance(part, tuple) and len(part) == 2 and isinstance(part[0], str) for part in value
    )


def _added(ops: Sequence[Op], call: Call) -> _Row | None:
    return (
        _row(ops[call.returned], call.result)
        if call.returned is not None and call.result is not None
        else None
    )


def _rows(ops: Sequence[Op], call: Call) -> list[_Row]:
    assert call.returned is not None
    if not isinstance(call.result, tuple):
        raise HistoryError(f"operation {ops[call.returned].index}: read did not return a list")
    return [_row(ops[call.returned], value) for value in call.result]


def _ends(ops: Sequence[Op], call: Call) -> tuple[int, int]:
    assert call.returned is not None
    return ops[call.invoked].index, ops[call.returned].index


def _duplicates(ops: Sequence[Op], adds: Sequence[tuple[Call, _Row]]) -> list[Anomaly]:
    given: dict[int, Call] = {}
    anomalies = []
    for call, row in adds:
        other = given.setdefault(row.val, call)
        if other is not call:
            places = _ends(ops, other) + _ends(ops, call)
            text = f"two additions got {row.val} (index {places[1]} and {places[3]})"
            anomalies.append(Anomaly("duplicate", text, places))
    return anomalies


def _ordered(ops: Sequence[Op], call: Call, rows: Sequence[_Row], *, gapless: bool) -> list[Anomaly]:
    places = _ends(ops, call)
    for before, after in itertools.pairwise(rows):
        where = f"in the read at index {places[1]}"
        if before.val == after.val:
            return [Anomaly("duplicate", f"{before.val} appears twice {where}", places)]
        if after.val < before.val:
            return [Anomaly("out-of-order", f"{after.val} comes after {before.val} {where}", places)]
        if before.sts is not None and after.sts is not None and after.sts < before.sts:
            text = f"{after.val} has timestamp {after.sts}, below {before.sts} of {before.val}, {where}"
            return [Anomaly("out-of-order", text, places)]
        if gapless and after.val != before.val + 1:
            return [Anomaly("gap", f"{after.val} follows {before.val} {where}", places)]
    return []


def _missing(
    ops: Sequence[Op],
    adds: Sequence[tuple[Call, _Row]],
    reads: Sequence[tuple[Call, Sequence[_Row]]],
    *,
    real_time: bool,
) -> list[Anomaly]:
    elements: dict[Any, Element] = {}
    for call, row in adds:
        assert call.returned is not None
        known = elements.setdefault(row.val, Element())
        known.added = min(known.added, call.returned)
    if not real_time:
        reads = [max(reads, key=lambda read: read[0].returned or 0)]
    seen = [Read(call, call.returned or 0, frozenset(row.val for row in rows)) for call, rows in reads]
    lost, stale = missing(ops, elements, seen)
    return lost + stale


def _revived(ops: Sequence[Op], reads: Sequence[tuple[Call, Sequence[_Row]]]) -> list[Anomaly]:
    """Report a `revived` anomaly for each row that was read although its add failed.

    A failed add that records only a number instead of a row is ignored, because that number may be the client's own
    counter rather than the inserted value.
    """
    failed = {}
    for op in ops:
        if op.f == "add" and op.type == "fail" and isinstance(op.value, dict | list | tuple):
            failed[_row(op, frozen(op.value)).val] = op.index
    anomalies = []
    for call, rows in reads:
        for row in rows:
            if row.val in failed:
                places = (failed.pop(row.val), *_ends(ops, call))
                text = f"{row.val}, whose addition failed (index {places[0]}), is in the read at index {places[2]}"
                anomalies.append(Anomaly("revived", text, places))
    return anomalies


def _rising(
    ops: Sequence[Op], adds: Sequence[tuple[Call, _Row]], reads: Sequence[tuple[Call, Sequence[_Row]]]
) -> list[Anomaly]:
    """Report a `not-monotonic` anomaly for each add whose row is not above those of calls that ended before
    it began.
    """
    known = [
        _Moment(call.invoked, call.returned or 0, row, True) for call, row in adds if call.argument != row.val
    ]
    known += [
        _Moment(call.invoked, call.returned or 0, max(rows, key=lambda row: row.val), False)
        for call, rows in reads
        if rows
    ]
    finished = iter(sorted(known, key=lambda moment: moment.returned))
    upcoming = next(finished, None)
    largest: _Moment | None = None
    anomalies = []
    for moment in sorted((moment for moment in known if moment.is_add), key=lambda moment: moment.invoked):
        while upcoming is not None and upcoming.returned < moment.invoked:
            if largest is None or (upcoming.row.val, upcoming.is_add) > (largest.row.val, largest.is_add):
                largest = upcoming
            upcoming = next(finished, None)
        if largest is not None and _falls(largest, moment):
            places = tuple(ops[place].index for place in (largest.returned, moment.invoked, moment.returned))
            text = (
                f"the addition at index {places[1]} to {places[2]} got {_shown(moment.row)}, although "
                f"{_shown(largest.row)} was there before it began (index {places[0]})"
            )
            anomalies.append(Anomaly("not-monotonic", text, places))
    return anomalies


def _falls(before: _Moment, add: _Moment) -> bool:
    """Return whether the row of `add` is too low, given that the call `before` ended before the add began.

    The add must have a larger number, and no smaller timestamp. However, an add that returns a timestamped row may be
    returning the previous largest row, so its number may equal the largest one of an earlier read.
    """
    if add.row.sts is not None and before.row.sts is not None and add.row.sts < before.row.sts:
        return True
    if add.row.sts is not None and not before.is_add:
        return add.row.val < before.row.val
    return add.row.val <= before.row.val


def _shown(row: _Row) -> str:
    return f"{row.val}" if row.sts is None else f"{row.val} at {row.sts}"


def _unexpected(
    ops: Sequence[Op],
    calls: Sequence[Call],
    adds: Sequence[tuple[Call, _Row]],
    reads: Sequence[tuple[Call, Sequence[_Row]]],
) -> list[Anomaly]:
    """Report `unexpected` anomalies: numbers that were read although no add could have inserted them by then.

    The check is skipped if any add returns a timestamped row, because that may not be the row that it inserted.
    """
    if any(row.sts is not None for _, row in adds) or not adds:
        return []
    begun = {row.val: call.invoked for call, row in adds}
    lowest = min(begun)
    unknown = sum(1 for call in calls if call.f == "add" and not _answered(call))
    strange: set[int] = set()
    anomalies = []
    for call, rows in reads:
        places = _ends(ops, call)
        strange |= {row.val for row in rows if row.val not in begun and row.val > lowest}
        future = [row.val for row in rows if begun.get(row.val, -1) > (call.returned or 0)]
        if future:
            text = f"the read at index {places[1]} has {short(future)}, added only after it"
            anomalies.append(Anomaly("unexpected", text, places))
        if len(strange) > unknown:
            text = (
                f"reads up to index {places[1]} saw {len(strange)} numbers that no addition returned, but only "
                f"{unknown} additions had an unknown outcome: {short(sorted(strange))}"
            )
            return [*anomalies, Anomaly("unexpected", text, places)]
    return anomalies
