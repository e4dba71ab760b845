"""Checks that each read sees a single catalog version, and that DDL is strictly serializable with reads and writes.

Four operations write. `put` sets the row with the given key to its argument, or deletes it if that is None. `column`
replaces the last column, and its argument is the default that all rows then have. `truncate` empties the table and
begins the *epoch* that its argument numbers. `side` recreates a second table, also called `side`, with its argument
in each row.

`look` reads, and its result has four parts: all rows by primary key, the same rows by value, single lookups by
value, and the rows of `side`. If the read was a single statement, the last three are None or empty.

Each reported problem includes the number of the condition that it violates:

1. A `look` never sees a partly altered table. The row with key -1, which stores the epoch, is present. All rows have
   four columns, belong to that epoch, and have the same value in the last column.
2. The primary key and the indexes agree within a transaction.
3. `side` has both of its rows, and they hold the same number.
4. Each row, the epoch, the last column's value and the number in `side` behave as linearizable registers. TRUNCATE
   counts as a write too, so this checks the order of DDL against reads and writes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.calls import HistoryError, pair_strictly
from txndb.checkers.history import Call, Op
from txndb.checkers.register import check_key
from txndb.checkers.verdict import Anomaly, Verdict

WIDTH = 4
LOOK_PARTS = 4
KEYS_MAX = 100_000
_KINDS: Final = {"1": "half-altered", "2": "index-differs", "3": "side-differs", "4": "nonlinearizable"}


def check(ops: Sequence[Op]) -> Verdict:
    """Check a recorded history. The verdict is unknown if it has no `look`.

    The keys are taken from the `put` operations. DDL that does not affect the rows is ignored.
    """
    calls = pair_strictly(ops)
    looks = [call for call in calls if call.f == "look" and call.returned is not None]
    if not looks:
        return Verdict(None, "schema", note="the history has no completed look operation")
    for look in looks:
        if not _is_look(look.result):
            raise HistoryError(
                f"operation {ops[look.returned or 0].index}: a 'look' (read) operation must return four "
                "values: rows by primary key, rows by value, single lookups, and the rows of table side"
            )
    puts = [call for call in calls if call.f == "put"]
    for put in puts:
        if not isinstance(put.key, int) or not 0 <= put.key < KEYS_MAX:
            raise HistoryError(
                f"operation {ops[put.invoked].index}: put has the invalid key {put.key!r}, expected an "
                f"integer from 0 to {KEYS_MAX - 1}"
            )
    keys = 1 + max((put.key for put in puts), default=-1)
    anomalies = []
    for text in check_schema(calls, keys):
        number = text.partition(": ")[2][:1] if text.startswith("look at") else text[:1]
        anomalies.append(Anomaly(_KINDS[number], text))
    return Verdict(not anomalies, "schema", tuple(anomalies))


def _is_look(result: Any) -> bool:
    if not (isinstance(result, tuple) and len(result) == LOOK_PARTS):
        return False
    rows, by_value, probes, side = result
    return all(
        isinstance(part, tuple) and all(isinstance(row, tuple) and len(row) >= fields for row in part)
        for part, fields in ((rows, 1), (by_value or (), 2), (probes, 2), (side or (), 2))
    ) and all(isinstance(found, tuple) for _, found, *_ in probes)


def check_schema(calls: Sequence[Call], keys: int) -> list[str]:
    """Return a description of each violation of conditions 1 to 4. `keys` is the number of rows that `put`
    may write.
    """
    looks = [call for call in calls if call.f == "look" and call.returned is not None]
    problems = [f"look at {look.invoked}: {text}" for look in looks if (text := check_look(look.result))]
    if problems:
        return problems
    for name, initial, part in _registers(calls, keys):
        verdict = check_key(part, initial)
        if not verdict.valid:
            how = "is not linearizable" if verdict.valid is False else "is undecided"
            stuck = verdict.stuck
            what = (
                "" if stuck is None else f": {stuck.f} {stuck.argument} -> {stuck.result} at {stuck.invoked}"
            )
            problems.append(f"4: {name} {how}{what}")
    return problems


def check_look(result: Any) -> str:
    """Check that the result of one `look` (a read of both tables) is consistent in itself (conditions 1 to 3).

    Return a description of the problem, or an empty string if there is none.
    """
    rows, by_value, probes, side = result
    if not rows or rows[0][0] != -1:
        return f"1: row -1 is missing in {rows}"
    if any(len(row) != WIDTH for row in rows):
        return f"1: the table is partially altered: {rows}"
    if any(row[2] != rows[0][1] or row[3] != rows[0][3] for row in rows):
        return f"1: rows differ in their epoch or last column: {rows}"
    by_key = sorted(((row[0], row[1]) for row in rows), key=repr)
    if by_value is not None and sorted(by_value, key=repr) != by_key:
        return f"2: the scan by value returned {by_value}, but the scan by key returned {rows}"
    if any(list(found) != [key] for key, found in probes):
        return f"2: look-ups by value found {probes} in {rows}"
    if side is not None and ([row[0] for row in side] != [1, 2] or side[0][1] != side[1][1]):
        return f"3: table side should have rows 1 and 2 with equal values, but has {side}"
    return ""


def _registers(calls: Sequence[Call], keys: int) -> list[tuple[str, Any, list[Call]]]:
    """Translate the history into reads and writes of separate registers, to check their linearizability.

    There is a register for each row, the epoch that TRUNCATE sets, the last column's value and the number in the table
    `side`. Return each register's name, initial value and calls.
    """
    rows: list[list[Call]] = [[] for _ in range(keys)]
    epoch: list[Call] = []
    column: list[Call] = []
    side: list[Call] = []
    for call in calls:
        if call.f == "put":
            rows[call.key].append(_write(call, call.argument))
        elif call.f == "truncate":
            epoch.append(_write(call, call.argument))
            for part in rows:
                part.append(_write(call, None))
        elif call.f in ("column", "side"):
            (column if call.f == "column" else side).append(_write(call, call.argument))
        elif call.f == "look" and call.returned is not None:
            seen, _, _, seen_side = call.result
            values = {row[0]: row[1] for row in seen}
            for key, part in enumerate(rows):
                part.append(_read(call, values.get(key)))
            epoch.append(_read(call, seen[0][1]))
            column.append(_read(call, seen[0][3]))
            if seen_side is not None:
                side.append(_read(call, seen_side[0][1]))
    named = [(f"row {key}", None, part) for key, part in enumerate(rows)]
    return [*named, ("the epoch", 0, epoch), ("the column", 0, column), ("side", 0, side)]


def _write(call: Call, value: Any) -> Call:
    return msgspec.structs.replace(call, f="write", argument=value)


def _read(call: Call, value: Any) -> Call:
    return msgspec.structs.replace(call, f="read", argument=None, result=value)
