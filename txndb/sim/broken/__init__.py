"""Rules switched off from outside: what the code would be without one of them, put in its place while a test runs.

The product does not know that this exists. A rule's code stands in a function or attribute of its own; its broken
variant stands here, in the module named after the part it breaks, and `without` puts it in place:

    with without(("K1", "R3")):
        world.run()

`txndb.sim.canaries` says what happens without each rule, and hunts for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from txndb.sim.broken import catalog, placement, raft, raftlog, ranges, sql, stores, txn, wires
from txndb.sim.broken.variants import Variant

_PARTS: Final = (raft, raftlog, stores, ranges, txn, catalog, sql, wires, placement)
BROKEN: Final[dict[str, list[Variant]]] = {}
"""Rule -> everything that has to be replaced to be without it."""

for _part in _PARTS:
    for _rule, _variants in _part.VARIANTS.items():
        BROKEN.setdefault(_rule, []).extend(_variants)


@contextmanager
def without(rules: Iterable[str]) -> Iterator[None]:
    """Run the `with` block without these rules. This affects every node of the process, so only one run at a time."""
    undo: list[Variant] = []
    try:
        for rule in rules:
            for variant in BROKEN.get(rule, ()):
                undo.append(variant.put())
        yield
    finally:
        for variant in reversed(undo):
            variant.put()
