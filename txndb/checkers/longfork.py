"""Checks for long forks (Jepsen's `long-fork`): all readers must see writes to different keys in the same order.

Each key is written at most once, in its own transaction. A read fetches several keys in one transaction. Under
snapshot isolation the database passes through a single sequence of states, so given two reads, one sees every write
that the other sees. In a long fork, one read sees x but not y, and another sees y but not x. Parallel snapshot
isolation allows this, but snapshot isolation does not.

    {"process": 0, "type": "ok", "f": "write", "value": [["w", 10, 1]]}
    {"process": 1, "type": "ok", "f": "read", "value": [["r", 10, 1], ["r", 11, null]]}

Only committed reads are checked, and two reads are compared on the keys that they share. A write with an unknown
outcome may or may not appear. Reading a failed write is `G1a`, and reading a value that was never written is
`unwritten-read`. The verdict is unknown if a key is written twice, because its presence then no longer identifies a
version.
"""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Sequence

import msgspec

from txndb.checkers.elle.facts import show
from txndb.checkers.elle.txns import Txn, freeze, transactions
from txndb.checkers.history import Op
from txndb.checkers.verdict import Anomaly, Verdict
from txndb.resources.limits import ELLE_EXAMPLES_MAX, LONG_FORK_PAIRS_MAX


class Read(msgspec.Struct, frozen=True):
    """One read transaction. `keys` is a bit mask of the keys that it read, and `seen` of those that had a value."""

    index: int
    keys: int
    seen: int


def check(ops: Sequence[Op]) -> Verdict:
    """Check a long-fork history. The verdict is unknown if fewer than two reads committed."""
    txns = transactions(ops).all
    bits: dict[Hashable, int] = {}
    for txn in txns:
        for mop in txn.mops:
            bits.setdefault(mop.key, 1 << len(bits))
    twice, anomalies = _writes(txns)
    reads = [read for read in (_read(txn, bits) for txn in txns) if read is not None]
    names = {bit: key for key, bit in bits.items()}
    forks, all_compared = _forks(reads)
    anomalies += [_fork(a, b, names) for a, b in forks]
    note = ""
    if twice:
        note = f"key {show(twice[0])} is written more than once, so its forks cannot be detected"
    elif not all_compared:
        note = f"not all reads of different keys were compared: more than {LONG_FORK_PAIRS_MAX} pairs"
    elif len(reads) < 2:
        note = "fewer than two reads committed"
    if anomalies and not twice:
        return Verdict(False, "long-fork", tuple(anomalies), note=note)
    return Verdict(None if note else True, "long-fork", tuple(anomalies), note=note)


def _writes(txns: Sequence[Txn]) -> tuple[list[Hashable], list[Anomaly]]:
    """Return the keys that were written twice, and anomalies for reads of failed or nonexistent writes."""
    wrote: dict[Hashable, dict[Hashable, Txn]] = {}
    twice: dict[Hashable, None] = {}
    for txn in txns:
        for mop in txn.mops:
            if mop.f != "r":
                if mop.key in wrote and txn.status != "fail":
                    live = [other for other in wrote[mop.key].values() if other.status != "fail"]
                    twice.update({mop.key: None} if live else {})
                wrote.setdefault(mop.key, {})[mop.value] = txn
    anomalies: dict[tuple[Hashable, Hashable], Anomaly] = {}
    for txn in txns:
        for mop in txn.mops if txn.status == "ok" else ():
            if mop.f != "r" or mop.value is None or not wrote:
                continue
            value = freeze(mop.value)
            writer = wrote.get(mop.key, {}).get(value)
            read = f"T{txn.index} read {show(value)} from key {show(mop.key)}"
            if writer is None:
                anomalies[mop.key, value] = Anomaly(
                    "unwritten-read", f"{read}, which was never written", (txn.index,)
                )
            elif writer.status == "fail":
                anomalies[mop.key, value] = Anomaly(
                    "G1a", f"{read}, but T{writer.index}, which wrote it, failed", (writer.index, txn.index)
                )
    return list(twice), list(anomalies.values())[:ELLE_EXAMPLES_MAX]


def _read(txn: Txn, bits: dict[Hashable, int]) -> Read | None:
    if txn.status != "ok" or not any(mop.f == "r" for mop in txn.mops):
        return None
    own = {mop.key for mop in txn.mops if mop.f != "r"}
    keys = seen = 0
    for mop in txn.mops:
        if mop.f == "r" and mop.key not in own:
            keys |= bits[mop.key]
            seen |= bits[mop.key] if mop.value is not None else 0
    return Read(txn.index, keys, seen) if keys else None


def _forks(reads: Sequence[Read]) -> tuple[list[tuple[Read, Read]], bool]:
    """Find long forks: pairs of reads that each saw a write that the other missed.

    Return a few such pairs, and whether all pairs were compared before reaching `LONG_FORK_PAIRS_MAX`.
    """
    groups: dict[int, dict[int, Read]] = {}
    for read in reads:
        groups.setdefault(read.keys, {}).setdefault(read.seen, read)
    found: list[tuple[Read, Read]] = []
    for group in groups.values():
        # Without a fork, each read contains the previous one when they are sorted by size.
        chain = sorted(group.values(), key=lambda read: (read.seen.bit_count(), read.index))
        found += [(a, b) for a, b in itertools.pairwise(chain) if a.seen & ~b.seen]
    distinct = [read for group in groups.values() for read in group.values()]
    pairs = 0
    for place, a in enumerate(distinct if len(groups) > 1 else ()):
        for b in distinct[place + 1 :]:
            if a.keys == b.keys or not a.keys & b.keys:
                continue
            pairs += 1
            if pairs > LONG_FORK_PAIRS_MAX:
                return found[:ELLE_EXAMPLES_MAX], False
            if a.seen & b.keys & ~b.seen and b.seen & a.keys & ~a.seen:
                found.append((a, b))
    return found[:ELLE_EXAMPLES_MAX], True


def _fork(a: Read, b: Read, names: dict[int, Hashable]) -> Anomaly:
    only_a = a.seen & b.keys & ~b.seen
    only_b = b.seen & a.keys & ~a.seen
    x, y = (show(names[mask & -mask]) for mask in (only_a, only_b))
    text = (
        f"T{a.index} saw the write to key {x} but not to {y}; T{b.index} saw the write to {y} but not to {x}"
    )
    return Anomaly("long-fork", text, (a.index, b.index))
