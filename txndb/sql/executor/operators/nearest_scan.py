"""Scans for nearest-neighbor queries, such as `ORDER BY embedding <-> $1 LIMIT k`.

They only discard rows that are too far away to be in the result. A sort above them orders the remaining rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from math import ceil, inf, sqrt
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.encoding.rows import join_pages, join_rows
from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.indexes.nearest import NearestRows
from txndb.sql.executor.indexes.vector_index import VectorCodec, code_distances, code_lengths, quantize
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.scan import Fetcher, PageDecoder, Values, pushed_down, scan_spans
from txndb.sql.executor.scans.bounds import BoundsCode
from txndb.sql.executor.scans.scan_spec import Program
from txndb.sql.types.embeddings import distance, load
from txndb.sql.types.index_methods import HNSW
from txndb.txn.api import ScanOptions, Span

NEAREST_MAX: Final = 10_000
"""The largest LIMIT for which a nearest-neighbor scan is used. Above it, all rows are read and sorted."""
CANDIDATES_MAX: Final = 20_000
EF_SEARCH_OF_ALL: Final = 400
"""The value of `hnsw.ef_search` at which a search reads all lists (clusters of vectors) of the index.

A lower value begins with a proportional share of them.
"""
WIDEST_SHARE: Final = 0.3
"""A search that would widen beyond this share of the lists costs more than the exact search."""
MARGIN_ROWS: Final = 10
"""An hnsw search widens while its outer lists have one of the wanted rows, or one of this many next nearest."""
RECENT_SEARCHES: Final = 8
RETRY_INDEX_EVERY: Final = 16
_ROUNDING: Final = 1e-6
"""Distances that differ by less than this fraction may be equal but for rounding."""
ERROR_FACTOR: Final = 2
"""A row that was not fetched may have this many times the largest quantization error of those that were."""
_entries: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class Candidate(NamedTuple):
    """An index entry, with the distance that its code suggests."""

    estimate: float
    primary_key: bytes
    length: float
    """The vector's length if it affects the distance but not the choice of a list, and otherwise 1."""


Candidates = list[Candidate]
"""The candidates of a search, nearest first."""


def _is_settled(best: Candidates, farther: Candidates, top: int) -> bool:
    """Return whether the candidates from farther lists stay out of the `top` best, so that later lists should too.

    For the inner product, lists are chosen by direction alone, and a later list may hold a longer vector. So each
    farther candidate must stay out even if it were as long as the longest.
    """
    if len(best) < top:
        return False
    longest = max(candidate.length for candidate in (*best, *farther))
    return all(
        min(estimate, estimate * longest / (length or longest or 1)) > best[top - 1].estimate
        for estimate, _, length in farther
    )


def _wanted(x: ExecContext, values: Values) -> tuple[bytes, int] | None:
    """Return the query vector and LIMIT + OFFSET, or None if a value is NULL or the row count is out of range."""
    query, *bounds = values((), x.params, x.env)
    if query is None or None in bounds or not 0 < sum(bounds) <= NEAREST_MAX:
        return None
    return query, sum(bounds)


class NearestScan(Operator):
    """The exact search: each leaseholder sends the nearest of its rows that pass the filter."""

    values: Values
    bounds: BoundsCode
    program: Program
    decode: PageDecoder
    whole: Operator

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        wanted = _wanted(x, self.values)
        answers = wanted and pushed_down(x, self.bounds, self.program, *wanted)
        if answers is None:
            async for rows in self.whole.batches(x):
                yield rows
            return
        async for pages in answers:
            for rows in filter(None, map(self.decode, pages)):
                yield rows


class FallbackHistory:
    """Remembers whether a plan's recent hnsw searches needed so many lists that they fell back to the exact search.

    Such a search pays for both. While most of them do, the plan starts with the exact search, and tries the index only
    occasionally, to notice when the data or the query vectors have changed. A fallback because of a filter does not
    count, since it says nothing about the next search's parameters.
    """

    def __init__(self) -> None:
        self._fell_back: deque[bool] = deque(maxlen=RECENT_SEARCHES)
        self._skipped = 0

    def should_try_index(self) -> bool:
        """Decide for the next search. After a success, the index is always tried again."""
        if 2 * sum(self._fell_back) <= RECENT_SEARCHES or not self._fell_back[-1]:
            return True
        self._skipped += 1
        return self._skipped % RETRY_INDEX_EVERY == 0

    def record(self, *, fell_back: bool) -> None:
        self._fell_back.append(fell_back)


class VectorIndexScan(Operator):
    """The approximate nearest-neighbor search through a vector index.

    The index groups vectors into lists (clusters), and stores each as a quantized code. The search reads the lists
    nearest to the query, ranks their entries by the distance estimated from the codes, and fetches the rows in that
    order.

    It stops when the next estimate exceeds the k-th row's distance by more than twice the largest quantization error
    seen so far, including the query vector's. If the candidates run out first, because of the filter, coarse codes or
    many ties, it falls back to the exact search.
    """

    values: Values
    index: VectorCodec
    row_location: IndexLocation
    program: Program
    fetcher: Fetcher
    vectors: Batch
    """Computes the indexed vectors of rows."""
    exact: Operator
    needs_ties: bool
    history: FallbackHistory = msgspec.field(default_factory=FallbackHistory)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        wanted = _wanted(x, self.values)
        if wanted and self.history.should_try_index() and (found := await self._search(x, *wanted)):
            yield found
            return
        async for rows in self.exact.batches(x):
            yield rows

    @property
    def _operator(self) -> str:
        return self.index.index.classes[0].operators[0]

    def _probes(self, x: ExecContext) -> int:
        """Return how many lists (clusters of vectors) to search, according to `ivfflat.probes` or `hnsw.ef_search`."""
        lists = self.index.lists
        is_hnsw = self.index.index.method == HNSW.name
        asked = lists * x.env.hnsw_ef_search / EF_SEARCH_OF_ALL if is_hnsw else x.env.ivfflat_probes
        return ceil(max(asked, sqrt(lists)))

    async def _candidates(self, x: ExecContext, query: bytes, count: int, most: int) -> Candidates:
        """Return up to `most` candidates for the `count` nearest rows, or none to ask for the exact search.

        No fixed share of the lists gives a high recall on unclustered vectors. So an hnsw search doubles the number of
        lists until the farther half of them adds nothing near the top.
        """
        is_hnsw = self.index.index.method == HNSW.name
        probes = ceil(self._probes(x) / 2) if is_hnsw else self._probes(x)
        best = await self._nearest_in(x, self.index.spans(query, probes), query, most)
        # With a filter, any of the candidates may be in the result.
        top = count + MARGIN_ROWS if self.fetcher.keep is None else most
        while is_hnsw and best is not None and probes < self.index.lists:
            farther = await self._nearest_in(x, self.index.spans(query, 2 * probes, probes), query, most)
            if farther is None:
                return []
            is_settled = _is_settled(best, farther, top)
            best = sorted(best + farther)[:most]
            if is_settled:
                break
            probes *= 2
            if probes < self.index.lists and 2 * probes > WIDEST_SHARE * self.index.lists:
                self.history.record(fell_back=True)
                return []
        self.history.record(fell_back=False)
        return best or []

    async def _nearest_in(
        self, x: ExecContext, spans: list[Span], query: bytes, count: int
    ) -> Candidates | None:
        nearest = NearestRows(self._operator, query, count, True)
        is_pushed = x.view.can_push_down(spans[0][0], spans[-1][1])
        program = self.program(x.params, x.env, query, count) if is_pushed else b""
        async for _, pairs in scan_spans(x, spans, ScanOptions(program=program)):
            values = [value for _, value in pairs]
            page = join_pages(values) if is_pushed else join_rows(values)
            nearest.take(page, codes := [code for code, _ in _entries(page)])
            await x.yield_to_loop(len(codes))
            # So many distances are equal that the codes cannot rank the rows.
            if nearest.kept > 2 * CANDIDATES_MAX:
                return None
        entries = _entries(nearest.page())
        if not entries:
            return []
        codes = [code for code, _ in entries]
        keys = [self.row_location.absolute(key) for _, key in entries]
        lengths = code_lengths(codes).tolist() if self._operator == "<#>" else [1.0] * len(codes)
        return sorted(map(Candidate, nearest.measure(codes).tolist(), keys, lengths))[:count]

    def _is_beyond(self, estimate: float, error: float, last: float) -> bool:
        """Return whether rows with this estimated distance cannot displace the last row of the result."""
        if self.needs_ties:
            return estimate - error > last + _ROUNDING * (abs(estimate) + error)
        return estimate - error >= last

    async def _search(self, x: ExecContext, query: bytes, count: int) -> Rows | None:
        x.env.scans[self.index.target] += 1
        most = min(CANDIDATES_MAX, (count + 8) * (8 if self.fetcher.keep is None else 64))
        candidates = await self._candidates(x, query, count, most)
        exact = NearestRows(self._operator, query, count, False)
        found: Rows = []
        distances: list[float] = []
        own_estimate = code_distances(self._operator, [quantize(load(query))], query)[0]
        at = 0
        error = abs(float(own_estimate) - distance(self._operator, query, query))
        while piece := candidates[at : 2 * at + count + 8]:
            at += len(piece)
            tags = [candidate.estimate for candidate in piece]
            keys = [candidate.primary_key for candidate in piece]
            async for estimates, rows in self.fetcher.tagged(x, tags, keys):
                if rows:
                    measured = exact.measure([one for (one,) in self.vectors(rows, x.params, x.env)]).tolist()
                    error = max(error, *(abs(a - b) for a, b in zip(estimates, measured, strict=True)))
                    found = found + rows
                    distances = sorted(distances + measured)
            if len(found) >= count and distances[count - 1] < inf:
                if at == len(candidates) < most or self._is_beyond(
                    tags[-1], ERROR_FACTOR * error, distances[count - 1]
                ):
                    return found
        return None
