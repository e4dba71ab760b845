"""Checks Jepsen's bank workload: every read of all accounts must sum to the same total.

A `read` returns an object that maps accounts to balances, or a list of `[account, balance]`. A `transfer` moves
money; only its `from` and `to` fields are used. Histories that read `[account, balance, version]` allow stronger
checks, and are passed to `txndb.checkers.bank`.

Each successful read is checked for these anomalies:
- `unexpected-account`: an account is not among the given ones. By default, those are the accounts of the first read
  and of all transfers.
- `missing-account`: checked only if the accounts were given, because a test may delete empty ones.
- `null-balance`, and `negative-balance` unless that is allowed.
- `wrong-total`: the sum differs from the given total, or by default from the first read's.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from txndb.checkers.bank import check_bank
from txndb.checkers.calls import HistoryError, frozen_calls
from txndb.checkers.history import Op, pair
from txndb.checkers.objects import known_only, short
from txndb.checkers.verdict import Anomaly, Verdict

_KINDS: Final = {
    "1": "wrong-read",
    "2": "lost-update",
    "3": "torn-transfer",
    "4": "incomparable-reads",
    "5": "stale-read",
    "6": "unexpected-version",
}
_VERSIONED_FIELDS: Final = 3


def check(
    ops: Sequence[Op],
    *,
    total: int | None = None,
    accounts: Sequence[Any] | None = None,
    negative_allowed: bool = False,
) -> Verdict:
    """Check a bank history. The verdict is unknown if no read succeeded.

    `total` (the sum of all balances) and `accounts` are taken from the first read if they are None.
    `negative_allowed` permits balances below zero. Raises `HistoryError` for a malformed read.
    """
    known_only(ops, ("read", "transfer"))
    reads = [op for op in ops if op.f == "read" and op.type == "ok" and op.value is not None]
    if not reads:
        return Verdict(None, "bank", note="the accounts were never read")
    if all(_is_versioned(op.value) for op in reads) and any(op.value for op in reads):
        return _check_versions(ops, reads, total)
    first = _balances(reads[0])
    expected = {str(account) for account in ({*first, *_named(ops)} if accounts is None else accounts)}
    if total is None:
        total = sum(balance for balance in first.values() if balance is not None)
    anomalies = []
    for op in reads:
        wrong = _wrong(_balances(op), total, expected, whole=accounts is not None, negative=negative_allowed)
        if wrong is not None:
            anomalies.append(Anomaly(wrong[0], f"the read at index {op.index} {wrong[1]}", (op.index,)))
    return Verdict(not anomalies, "bank", tuple(anomalies))


def _named(ops: Sequence[Op]) -> set[str]:
    """Return the accounts that transfers name in their `from` and `to` fields."""
    transfers = [op.value for op in ops if op.f == "transfer" and isinstance(op.value, dict)]
    return {str(transfer[end]) for transfer in transfers for end in ("from", "to") if end in transfer}


def _balances(op: Op) -> dict[str, Any]:
    """Return a read's balances by account. Accounts are strings, like the keys of a JSON object."""
    value = op.value
    rows = list(value.items()) if isinstance(value, dict) else value
    if not isinstance(rows, list | tuple) or not all(
        isinstance(r, list | tuple) and len(r) == 2 for r in rows
    ):
        raise HistoryError(
            f"operation {op.index}: read returned {short(value)}, expected accounts and balances"
        )
    for _, balance in rows:
        if balance is not None and (isinstance(balance, bool) or not isinstance(balance, int | float)):
            raise HistoryError(f"operation {op.index}: balance {short(balance)} is not a number")
    return {str(account): balance for account, balance in rows}


def _wrong(
    balances: dict[str, Any], total: int, expected: set[str], *, whole: bool, negative: bool
) -> tuple[str, str] | None:
    """Return the kind and description of a read's anomaly, or None if it has none."""
    if strange := sorted(set(balances) - expected):
        return "unexpected-account", f"has unknown accounts {', '.join(strange)}"
    if whole and (missing := sorted(expected - set(balances))):
        return "missing-account", f"lacks accounts {', '.join(missing)}"
    if nulls := sorted(account for account, balance in balances.items() if balance is None):
        return "null-balance", f"has a null balance for accounts {', '.join(nulls)}"
    if (seen := sum(balances.values())) != total:
        return "wrong-total", f"sums to {seen} instead of {total}: {short(balances)}"
    below = {account: balance for account, balance in balances.items() if balance < 0}
    if below and not negative:
        return "negative-balance", f"has balances below zero: {short(below)}"
    return None


def _is_versioned(rows: Any) -> bool:
    return isinstance(rows, list | tuple) and all(_is_version(row) for row in rows)


def _is_version(row: Any) -> bool:
    return (
        isinstance(row, list | tuple)
        and len(row) == _VERSIONED_FIELDS
        and all(isinstance(part, int) and not isinstance(part, bool) for part in row)
    )


def _check_versions(ops: Sequence[Op], reads: Sequence[Op], total: int | None) -> Verdict:
    first = next(op.value for op in reads if op.value)
    for op in ops:
        rows = op.value
        if op.f == "transfer" and op.type == "ok" and rows and not _is_transfer(rows, len(first)):
            raise HistoryError(f"operation {op.index}: transfer returned {short(rows)}, expected two rows")
    answered = [op for op in ops if op.f != "read" or op.type != "ok" or op.value is not None]
    sums = sum(row[1] for row in first) if total is None else total
    problems = check_bank(frozen_calls(pair(answered)), len(first), sums)
    anomalies = tuple(Anomaly(_KINDS[text[0]], text[3:]) for text in problems)
    return Verdict(not anomalies, "bank", anomalies, note="checked using account versions")


def _is_transfer(rows: Any, accounts: int) -> bool:
    return _is_versioned(rows) and len(rows) == 2 and all(0 <= row[0] < accounts for row in rows)
