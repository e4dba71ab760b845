"""Finds the rows that have enough of a text's trigrams to be similar to it, in a trigram index.

The entries of each term are in primary key order. They are read a page at a time, and counted up to the highest key
that all terms have reached. So the memory does not depend on the size of the index.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.scan import scan_spans
from txndb.txn.api import Lock, ScanOptions

TERMS_MAX: Final = 512
"""A text with more trigrams is compared with every row."""
PAGE_ENTRIES = 256
FEW_CANDIDATES = 64
"""So many rows are fetched and compared, if that saves reading the rest of the frequent terms."""


class _Term:
    """A term's entries that have been read but not counted, as encoded primary keys."""

    def __init__(self, start: bytes, weight: int) -> None:
        self.start = start
        self.weight = weight
        """How many of the text's trigrams have this term."""
        self.keys: list[bytes] = []
        self.resume = start
        self.has_more = True


async def candidates(x: ExecContext, weights: Mapping[bytes, int], needed: int) -> AsyncIterator[list[bytes]]:
    """Yield the encoded primary keys of all rows whose terms weigh at least `needed`, and perhaps of a few others.

    `weights` has the terms' key prefixes. Any such row has an entry in a span that is read, which a transaction locks.
    """
    terms = [_Term(start, weight) for start, weight in sorted(weights.items())]
    while True:
        await _read_pages(x, [term for term in terms if term.has_more and 2 * len(term.keys) < PAGE_ENTRIES])
        unfinished = [term for term in terms if term.has_more]
        if not unfinished:
            yield _heavy_keys(terms, needed)
            return
        reached = min(term.keys[-1] for term in unfinished)
        yield _heavy_keys(terms, needed, reached)
        for term in terms:
            del term.keys[: bisect_right(term.keys, reached)]
        # The later rows may have all unfinished terms, but if these weigh too little, they need others too.
        missing = needed - sum(term.weight for term in unfinished)
        if missing > 0:
            rest = _heavy_keys((term for term in terms if not term.has_more), missing)
            if len(rest) <= FEW_CANDIDATES:
                yield rest
                return


async def _read_pages(x: ExecContext, terms: list[_Term]) -> None:
    spans = [(term.resume, prefix_end(term.start)) for term in terms]
    counts = Counter[int]()
    async for numbers, entries in scan_spans(x, spans, ScanOptions(Lock.NONE, PAGE_ENTRIES)):
        counts.update(numbers)
        for number, (key, _) in zip(numbers, entries, strict=True):
            term = terms[number]
            term.keys.append(key[len(term.start) :])
        await x.yield_to_loop(len(entries))
    for number, term in enumerate(terms):
        term.has_more = counts[number] == PAGE_ENTRIES
        if term.has_more:
            term.resume = term.start + term.keys[-1] + b"\0"


def _heavy_keys(terms: Iterable[_Term], needed: int, last: bytes | None = None) -> list[bytes]:
    """Return the keys up to `last` whose terms weigh at least `needed` together, in ascending order."""
    weights = Counter[bytes]()
    for term in terms:
        keys = term.keys if last is None else term.keys[: bisect_right(term.keys, last)]
        weights.update(keys * term.weight)
    return sorted(key for key, weight in weights.items() if weight >= needed)
