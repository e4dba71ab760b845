"""Checks the bank workload with versioned accounts: the total is constant, and transactions are strictly serializable.

Each account has a balance, and a version that counts its updates. Results are lists of `(account, balance,
version)`. A transfer returns the two accounts that it wrote, and a read returns all accounts.

Each reported problem starts with the number of the condition that it violates:

1. Every read sees all accounts, the same total, and no negative balance.
2. Each version of an account has one balance, and is written by only one transfer. Otherwise an update was lost.
3. A read sees both sides of a transfer or neither. Otherwise a commit was not atomic.
4. Reads are totally ordered: given any two, one is at least as recent as the other for every account. Otherwise a
   snapshot was inconsistent.
5. An operation sees all operations that returned before it was invoked (strict serializability).
6. No read sees a version higher than any that could have been written.

These conditions are necessary for strict serializability. They detect write skew, lost updates, partial commits and
stale reads.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from txndb.checkers.history import Call

Row = tuple[int, int, int]


def check_bank(calls: Sequence[Call], accounts: int, total: int) -> list[str]:
    """Return the problems in a history of `read` and `transfer` calls."""
    reads = [call for call in calls if call.f == "read" and call.returned is not None]
    transfers = [call for call in calls if call.f == "transfer" and call.returned is not None and call.result]
    problems = [text for read in reads if (text := check_total(read, accounts, total))]
    if problems:
        return problems
    problems += _check_unique(reads, transfers)
    problems += _check_atomic(reads, transfers)
    problems += _check_order(reads)
    problems += _check_real_time(reads, transfers, accounts)
    unknown = sum(1 for call in calls if call.f == "transfer" and call.returned is None)
    problems += _check_not_invented(reads, transfers, unknown)
    return problems


def _rows(call: Call) -> list[Row]:
    return [(int(a), int(b), int(v)) for a, b, v in call.result]


def check_total(read: Call, accounts: int, total: int) -> str:
    """Check that a read saw all accounts, the expected total and no negative balance (condition 1).

    Return a description of the problem, or an empty string if there is none.
    """
    rows = _rows(read)
    if [row[0] for row in rows] != list(range(accounts)):
        return f"1: read at {read.invoked} saw accounts {[row[0] for row in rows]} instead of {accounts}"
    if (seen := sum(row[1] for row in rows)) != total:
        return f"1: read at {read.invoked} saw a total of {seen} instead of {total}"
    if any(row[1] < 0 for row in rows):
        return f"1: read at {read.invoked} saw a negative balance: {rows}"
    return ""


def _check_unique(reads: Sequence[Call], transfers: Sequence[Call]) -> list[str]:
    balances: dict[tuple[int, int], int] = {}
    problems = []
    for transfer in transfers:
        for account, balance, version in _rows(transfer):
            if (account, version) in balances:
                problems.append(f"2: version {version} of account {account} was written twice")
            balances[account, version] = balance
    for read in reads:
        for account, balance, version in _rows(read):
            if balances.setdefault((account, version), balance) != balance:
                problems.append(
                    f"2: account {account} had {balances[account, version]} at version {version}, "
                    f"the read at {read.invoked} saw {balance}"
                )
    return problems


def _check_atomic(reads: Sequence[Call], transfers: Sequence[Call]) -> list[str]:
    sides = []
    for transfer in transfers:
        (a, _, a_version), (b, _, b_version) = _rows(transfer)
        sides.append((a, a_version, b, b_version))
    problems = []
    for read in reads:
        seen = [version for _, _, version in _rows(read)]
        for a, a_version, b, b_version in sides:
            if (seen[a] >= a_version) != (seen[b] >= b_version):
                side = f"version {a_version} of account {a} and version {b_version} of account {b}"
                problems.append(f"3: read at {read.invoked} saw half of the transfer that wrote {side}")
                break
    return problems


def _check_order(reads: Sequence[Call]) -> list[str]:
    ordered = sorted(reads, key=lambda read: sum(row[2] for row in _rows(read)))
    problems = []
    for first, second in itertools.pairwise(ordered):
        if any(a[2] > b[2] for a, b in zip(_rows(first), _rows(second), strict=True)):
            problems.append(
                f"4: reads at {first.invoked} and {second.invoked} cannot be ordered: each saw an update that the "
                "other missed"
            )
    return problems


def _check_real_time(reads: Sequence[Call], transfers: Sequence[Call], accounts: int) -> list[str]:
    """Check that each operation sees all operations that returned before it was invoked (condition 5).

    One pass in real-time order tracks each account's highest version in the operations completed so far.
    """
    moments: list[tuple[int, bool, Call]] = []
    for call in (*reads, *transfers):
        assert call.returned is not None
        moments.append((call.invoked, False, call))
        moments.append((call.returned, True, call))
    moments.sort(key=lambda moment: moment[0])
    known = [0] * accounts
    floor: dict[int, list[int]] = {}
    problems = []
    for _, returned, call in moments:
        if not returned:
            floor[call.invoked] = list(known)
            continue
        below = floor.pop(call.invoked)
        writes = call.f == "transfer"
        for account, _, version in _rows(call):
            if version < below[account] + writes:
                problems.append(
                    f"5: {call.f} at {call.invoked} used version {version} of account {account} although an earlier "
                    f"operation had seen version {below[account]}"
                )
            known[account] = max(known[account], version)
    return problems


def _check_not_invented(reads: Sequence[Call], transfers: Sequence[Call], unknown: int) -> list[str]:
    """Check that no read sees more updates than the transfers could have made (condition 6).

    Each transfer raises two versions by one, which bounds the sum of a read's versions. `unknown` is the number of
    transfers that may or may not have committed.
    """
    updates_max = 2 * (len(transfers) + unknown)
    problems = []
    for read in reads:
        seen = sum(row[2] for row in _rows(read))
        if seen > updates_max:
            problems.append(f"6: read at {read.invoked} saw {seen} updates, at most {updates_max} were made")
    return problems
