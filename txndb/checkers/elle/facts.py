"""An index of a history's writes: which transaction wrote each value, and which keys hold lists.

Elle's inferences depend on *recoverability*: each value that is read identifies the one transaction that wrote it. A
history that writes the same value to a key twice, in one transaction or in two, is malformed. Such a value is
reported and yields no dependencies, so the verdict may be unknown but is never wrong.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

import msgspec

from txndb.checkers.elle.txns import Mop, Txn, Txns, thaw


class Found(msgspec.Struct):
    """An anomaly found while inferring dependencies from reads. `nodes` are the transactions involved."""

    kind: str
    text: str
    nodes: tuple[int, ...]


class Writer(msgspec.Struct, frozen=True):
    """The transaction that wrote a value."""

    node: int
    final: bool
    """Whether this is the transaction's last write to the key, and so the version that it installed."""


class Facts:
    """An index of a history's writes, with the anomalies and format problems found so far."""

    def __init__(self, txns: Txns, model: str) -> None:
        self.txns: Sequence[Txn] = txns.all
        self.writers: dict[Hashable, dict[Hashable, Writer]] = {}
        self.ambiguous: dict[Hashable, set[Hashable]] = {}
        self.lists: dict[Hashable, None] = {}
        """The keys that hold lists, in order of appearance. Other keys are registers, unless they are used both ways.
        """
        self.registers: dict[Hashable, None] = {}
        self.found: list[Found] = []
        self.malformed: list[str] = []
        """The reasons why parts of the history cannot be checked."""
        self.seen: set[int] = set()
        """The transactions whose writes a committed transaction read."""
        self._sort_keys(model)
        self._collect_writers()

    def _sort_keys(self, model: str) -> None:
        kinds: dict[Hashable, set[str]] = {}
        for txn in self.txns:
            for mop in txn.mops:
                kinds.setdefault(mop.key, set()).add(mop.f)
        for key, kind in kinds.items():
            if {"append", "w"} <= kind:
                self.malformed.append(
                    f"key {show(key)} is both appended to and overwritten, so it was not checked"
                )
            elif "append" in kind or ("w" not in kind and model == "append"):
                self.lists[key] = None
            else:
                self.registers[key] = None

    def _collect_writers(self) -> None:
        for txn in self.txns:
            last = {mop.key: place for place, mop in enumerate(txn.mops) if mop.f != "r"}
            for place, mop in enumerate(txn.mops):
                if mop.f == "r" or not (mop.key in self.lists or mop.key in self.registers):
                    continue
                known = self.writers.setdefault(mop.key, {})
                if mop.value in known:
                    twice = self.ambiguous.setdefault(mop.key, set())
                    if mop.value not in twice:
                        self._written_twice(mop, known[mop.value].node, txn.node)
                    twice.add(mop.value)
                    continue
                known[mop.value] = Writer(txn.node, last[mop.key] == place)
        for key, values in self.ambiguous.items():
            for value in values:
                del self.writers[key][value]
            self.malformed.append(f"values of key {show(key)} were written twice")

    def _written_twice(self, mop: Mop, a: int, b: int) -> None:
        kind, verb = ("appends", "appended to") if mop.f == "append" else ("writes", "written to")
        text = f"{show(mop.value)} is {verb} key {show(mop.key)} twice, by {self.name(a)} and {self.name(b)}"
        self.found.append(Found("duplicate-" + kind, text + ", so its writer is ambiguous", (a, b)))

    def writer(self, key: Hashable, value: Hashable) -> Writer | None:
        return self.writers.get(key, {}).get(value)

    def is_ambiguous(self, key: Hashable, value: Hashable) -> bool:
        return value in self.ambiguous.get(key, ())

    def committed(self, node: int) -> bool:
        """Return whether a transaction is known to have committed: it succeeded, or its outcome is unknown but one of
        its writes was read.
        """
        status = self.txns[node].status
        return status == "ok" or (status == "info" and node in self.seen)

    def failed(self, node: int) -> bool:
        return self.txns[node].status == "fail"

    def name(self, node: int) -> str:
        """Return a transaction's name in reports, which is its history index."""
        return f"T{self.txns[node].index}"


def show(value: Hashable) -> str:
    """Format a key or value for a report."""
    plain = thaw(value)
    return "nil" if plain is None else str(plain)
