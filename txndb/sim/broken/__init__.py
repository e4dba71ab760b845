"""Mutations that switch rules off: broken variants that replace the real code while a test runs.

The product knows nothing of this package. Each rule's code is in its own function or attribute. Its broken variant is
here, in the module named after the part that it breaks, and `without` installs it:

    with without(("K1", "R3")):
        world.run()

`txndb.sim.canaries` describes the effect of breaking each rule, and searches for it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from txndb.sim.broken import (
    admission,
    batching,
    catalog,
    columnar,
    jobs,
    placement,
    raft,
    raftlog,
    ranges,
    sql,
    stores,
    txn,
    wires,
)
from txndb.sim.broken.variants import Variant

_PARTS: Final = (
    raft,
    raftlog,
    stores,
    ranges,
    txn,
    catalog,
    sql,
    batching,
    admission,
    columnar,
    wires,
    placement,
    jobs,
)
BROKEN: Final[dict[str, list[Variant]]] = {}
"""For each rule, the replacements that switch it off."""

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
