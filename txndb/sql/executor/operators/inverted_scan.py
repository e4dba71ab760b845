"""Reading a table through an inverted index."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from functools import partial
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.sql.bridge import interruptible
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.indexes.inverted import InvertedCodec
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.scan import Fetcher, Values, scan_spans
from txndb.sql.executor.operators.similarity_search import TERMS_MAX, candidates
from txndb.sql.executor.spill.stores import ValueSet
from txndb.sql.executor.table import TableCodec
from txndb.sql.functions.trigrams import needed_trigrams
from txndb.sql.plan.physical import InvertedSearch
from txndb.sql.types.operator_classes import SIMILARITIES
from txndb.txn.api import Lock, ScanOptions, Span

TERMS_TRIED: Final = 8
SAMPLE_ENTRIES: Final = 256
FETCHED_ROWS: Final = 256


class InvertedScan(Operator):
    """Reads rows through an inverted index, and rechecks the condition on each.

    The condition is an OR of alternatives, each a set of terms that a row must all have. Only the entries of the rarest
    term of each alternative are scanned. In a transaction, locking those entries suffices to block a concurrent write
    of any row that would match. A search by similarity counts the entries of all terms instead (`similarity_search`).
    """

    table: TableCodec
    index: InvertedCodec
    search: InvertedSearch
    value: Values
    fetcher: Fetcher
    whole: Operator
    """A full table scan, used if the index cannot narrow the search, as for `tags @> '{}'`."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        (value,) = self.value((), x.params, x.env)
        place = self.search.place
        operator = self.search.operator
        if value is None:
            return
        if operator in SIMILARITIES:
            threshold = getattr(x.env, SIMILARITIES[operator])
            trigrams, needed = await interruptible(partial(needed_trigrams, value, threshold))
            is_narrowed = self.index.index.has_word_trigrams and needed and len(trigrams) <= TERMS_MAX
            found = self._similar(x, trigrams, needed) if is_narrowed else self.whole.batches(x)
        elif self.index.holds_ranges(place):
            spans = self.index.spans(place, operator, value)
            found = self.whole.batches(x) if spans is None else self._within(x, spans)
        else:
            wanted = self.index.starts(place, operator, value)
            found = self._found(x, wanted) if all(wanted) else self.whole.batches(x)
        async for rows in found:
            yield rows

    async def _within(self, x: ExecContext, spans: list[Span]) -> AsyncIterator[Rows]:
        x.env.scans[self.index.target] += 1
        if spans:
            async for _, entries in scan_spans(x, spans, ScanOptions(Lock.NONE)):
                async for rows in self.fetcher.rows(
                    x, [self.table.primary.location.absolute(own) for _, own in entries]
                ):
                    yield rows

    async def _similar(self, x: ExecContext, trigrams: Collection[str], needed: int) -> AsyncIterator[Rows]:
        x.env.scans[self.index.target] += 1
        if needed <= len(trigrams):
            async for found in candidates(x, self.index.trigram_starts(self.search.place, trigrams), needed):
                async for rows in self._fetch(x, list(map(self.table.primary.location.absolute, found))):
                    yield rows

    async def _fetch(self, x: ExecContext, keys: list[bytes]) -> AsyncIterator[Rows]:
        for first in range(0, len(keys), FETCHED_ROWS):
            piece = keys[first : first + FETCHED_ROWS]
            await x.yield_to_loop(4 * len(piece))  # the rows are mostly large
            async for rows in self.fetcher.rows(x, piece):
                yield rows

    async def _found(self, x: ExecContext, wanted: list[list[bytes]]) -> AsyncIterator[Rows]:
        x.env.scans[self.index.target] += 1
        seen = ValueSet(x.lasting_account())
        for starts in wanted:
            start = await _rarest(x, starts)
            await x.yield_to_loop(FETCHED_ROWS)
            async for entries in x.view.scan(start, prefix_end(start), lock=Lock.NONE):
                keys = [self.table.primary.location.absolute(key[len(start) :]) for key, _ in entries]
                if len(wanted) > 1:
                    keys = await interruptible(partial(seen.keep_new, keys, keys))
                async for rows in self._fetch(x, keys):
                    yield rows


async def _rarest(x: ExecContext, starts: list[bytes]) -> bytes:
    """Return the key prefix, out of `starts`, of the term that probably has the fewest index entries.

    It samples the first entries of a few terms. The shortest sample wins, and in a tie the one that reaches the highest
    primary key, because that term is the sparsest.
    """
    if len(starts) == 1:
        return starts[0]
    tried: list[tuple[int, bytes, bytes]] = []
    for start in starts[:: -(-len(starts) // TERMS_TRIED)]:
        sample = x.view.scan(start, prefix_end(start), lock=Lock.NONE, limit=SAMPLE_ENTRIES)
        keys = [key async for entries in sample for key, _ in entries]
        if len(keys) <= TERMS_TRIED:
            return start
        tried.append((-len(keys), keys[-1][len(start) :], start))
    return max(tried)[2]
