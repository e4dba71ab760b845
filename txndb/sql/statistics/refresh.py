"""Refreshes statistics in the background, as PostgreSQL's autovacuum does.

A node looks at the tables that it has written, altered, or planned without knowing their size. It counts the rows of
one that is new, truncated or rewritten, and analyzes one that has changed enough. A node without such tables sends no
request at all.

Invariants:
1. Over time, counting and analyzing take at most `SHARE` of the node's time. Beside a busy workload, each analysis that
   only renews statistics is also followed by a pause that keeps this share.
2. Before a node analyzes a large table, it reserves the table in the stored statistics, so that no other node does the
   same.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from txndb.exceptions import TxndbError, UnavailableError
from txndb.resources.duties import Run
from txndb.resources.pacer import Pacer, Times
from txndb.resources.scheduler import Scheduler
from txndb.sql.catalog.descriptors import TableDesc, holds_index_expression
from txndb.sql.catalog.inheritance import ancestors_of, storage_tables_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.statistics import TableSummary
from txndb.sql.statistics.analyze import storage_parameter
from txndb.sql.statistics.service import StatisticsService
from txndb.sql.statistics.summary import Changes, Claimed
from txndb.sql.types.context import SEQUENTIAL, ScanCounts

THRESHOLD: Final = 50
SCALE_FACTOR: Final = 0.1
"""These two are the defaults of `autovacuum_analyze_threshold` and `autovacuum_analyze_scale_factor`."""
SHARE: Final = 0.05
CREDIT_US_MAX: Final = 15_000_000
"""The most unused time that the refresh can save up. After an idle period it may work this long without a pause, as
after a bulk load of several tables.
"""
BUSY_SHARE: Final = 0.2
"""A node counts as busy while its statements take more than this share of its time."""
INTERVAL_US_MIN: Final = 5_000_000
INTERVAL_US_MAX: Final = 60_000_000
"""The longest enforced gap between automatic analyses of a table. The gap starts at `INTERVAL_US_MIN` and doubles with
each analysis. It is skipped after a bulk load.
"""
BULK_ROWS: Final = 1000
QUIET_US: Final = 500_000
STORE_US: Final = 30_000_000
"""A node stores its row counts of a table at most this often."""
RETRY_US: Final = 5_000_000
CLAIM_US: Final = 60_000_000
CLAIM_US_PER_ROW: Final = 20
SCAN_COUNTS_MIN: Final = 1000
"""A node looks for the scan counts of dropped objects when it has this many more than twice those that it last kept."""


class _Postponed(NamedTuple):
    """A table that is due for analysis at `until_us`. With `may_hurry` it is due as soon as a bulk load has ended."""

    until_us: int
    may_hurry: bool


class Refresher:
    """Counts and analyzes tables in the background on one node."""

    def __init__(
        self,
        service: StatisticsService,
        node_id: Callable[[], int],
        time: Times,
        target: int,
        scheduler: Scheduler,
        scans: ScanCounts,
    ) -> None:
        self.is_behind = True
        """Whether another node may have stored statistics that this one lacks."""
        self._service = service
        self._cache = service.cache
        self._node_id = node_id
        self._now_us = time.monotonic_us
        self._target = target
        self._scheduler = scheduler
        self._scans = scans
        self._scans_kept = 0
        self._has_started = False
        self._catalog_version = 0
        self._pacer = Pacer(time, SHARE, CREDIT_US_MAX)
        self._looked_us = time.monotonic_us()
        self._foreground_us = 0
        self._is_node_busy = False
        self._pause_until_us = 0
        """The earliest time at which a busy node renews the statistics of another table."""
        self._stored_us: dict[int, int] = {}
        self._thresholds: dict[int, float] = {}
        self._postponed: dict[int, _Postponed] = {}

    def refresh(self) -> Run | None:
        """Store, count and analyze, if there is anything to do."""
        now_us = self._now_us()
        foreground_us = self._scheduler.foreground_us()
        self._is_node_busy = foreground_us - self._foreground_us > BUSY_SHARE * (now_us - self._looked_us)
        self._foreground_us = foreground_us
        self._looked_us = now_us
        to_store = [table_id for table_id in self._cache.pending if self._is_worth_storing(table_id, now_us)]
        self._cache.to_examine.update(dict.fromkeys(self._maybe_due(now_us)))
        has_work = self._cache.to_examine and self._pacer.allows_step
        if has_work or self._has_many_scan_counts or to_store or self._cache.storing or self.is_behind:
            return self._run(to_store)
        return None

    def _is_worth_storing(self, table_id: int, now_us: int) -> bool:
        if now_us >= self._stored_us.get(table_id, -STORE_US) + STORE_US:
            return True
        return not all(isinstance(event, Changes) for event in self._cache.pending[table_id])

    def _maybe_due(self, now_us: int) -> list[int]:
        """Return the tables that may need ANALYZE: their changed rows exceed the threshold, or their postponement is
        over.
        """
        due = []
        for table_id in {**self._cache.pending, **self._postponed}:
            summary = self._cache.summary(table_id)
            postponed = self._postponed.get(table_id)
            if postponed is None:
                is_due = summary.changed > self._thresholds.get(table_id, -1)
            else:
                is_due = now_us >= postponed.until_us or (
                    postponed.may_hurry and self._is_loaded(table_id, summary)
                )
            if is_due:
                due.append(table_id)
        return due

    async def _run(self, to_store: list[int]) -> None:
        try:
            await self._round(to_store)
        except TxndbError:  # All work is still queued.
            self.is_behind = True
            raise

    async def _round(self, to_store: list[int]) -> None:
        service = self._service
        cache = self._cache
        self.is_behind = False
        await service.catch_up()
        if not self._has_started:  # the node that wrote these tables may have stopped before it analyzed them
            self._has_started = True
            cache.on_altered(
                key for key, one in cache.summaries.items() if one.changed > _threshold(None, one)
            )
        self._stored_us.update(dict.fromkeys(to_store, self._now_us()))
        await service.store(to_store)
        cache.on_altered(key for key in to_store if key not in self._postponed)
        if self._has_many_scan_counts:
            await self._forget_scans_of_dropped()
        if not (cache.to_examine or cache.summaries):
            return
        examined = list(cache.to_examine)
        catalog = (await service.reading()).catalog
        known = [*cache.summaries, *self._stored_us] if catalog.version != self._catalog_version else []
        await self._forget([key for key in (*examined, *known) if catalog.by_id(key) is None])
        self._catalog_version = catalog.version
        for table_id in examined:
            if self._pacer.allows_step and cache.to_examine.pop(table_id, False) is None:
                await self._examine_within_budget(table_id)

    @property
    def _has_many_scan_counts(self) -> bool:
        return len(self._scans) > 2 * self._scans_kept + SCAN_COUNTS_MIN

    async def _forget_scans_of_dropped(self) -> None:
        """Remove the counts of tables and indexes that no longer exist, such as temporary ones."""
        targets = list(self._scans)
        catalog = (await self._service.reading()).catalog
        for table_id, index_id in targets:
            table = catalog.by_id(table_id)
            if not isinstance(table, TableDesc) or index_id not in (
                SEQUENTIAL,
                *(one.id for one in table.all_indexes),
            ):
                del self._scans[table_id, index_id]
        self._scans_kept = len(self._scans)

    async def _forget(self, table_ids: list[int]) -> None:
        await self._service.store(table_ids)
        for table_id in table_ids:
            for known in (self._cache.to_examine, self._stored_us, self._thresholds, self._postponed):
                known.pop(table_id, None)

    async def _examine_within_budget(self, table_id: int) -> None:
        began_us = self._now_us()
        try:
            await self._scheduler.in_background(lambda: self._examine(table_id))
        except Exception as error:  # noqa: BLE001 - statistics are no reason to stop the node
            # The time may have been spent waiting for one range, so postpone only this table.
            wait_us = max(INTERVAL_US_MAX, round((self._now_us() - began_us) / SHARE))
            self._postponed[table_id] = _Postponed(self._now_us() + wait_us, may_hurry=False)
            # The error's own message could quote a row.
            raise UnavailableError(f"table {table_id} was not analyzed: {type(error).__name__}") from None
        self._pacer.charge(self._now_us() - began_us)
        await asyncio.sleep(0)

    async def _examine(self, table_id: int) -> None:
        """Count a table if its size is unknown, and analyze it if it is due."""
        cache = self._cache
        reading = await self._service.reading()
        table = reading.catalog.by_id(table_id)
        before = cache.summary(table_id)
        self._postponed.pop(table_id, None)
        if not isinstance(table, TableDesc) or table.has_lost_data:
            return
        if table_id in self._service.analyzing:  # a bulk load is often followed by ANALYZE
            self._postponed[table_id] = _Postponed(self._now_us() + RETRY_US, may_hurry=False)
            return
        is_rewritten = before.index_id != table.primary.id
        if is_rewritten:
            counted = await self._service.count(reading, table)
            if cache.summary(table_id).counted_us == before.counted_us:
                cache.add_count(table_id, counted)
        summary = cache.summary(table_id)
        self._thresholds[table_id] = threshold = _threshold(table, summary)
        if threshold < float("inf"):
            is_urgent = _has_new_expression(table, summary)
            if is_urgent or self._changed(reading.catalog, table, summary) > threshold:
                await self._analyze_or_postpone(table, summary, is_urgent or is_rewritten)
        if cache.summary(table_id).counted_us != before.counted_us:
            cache.on_altered(parent.id for parent in ancestors_of(reading.catalog, table))

    def _changed(self, catalog: Catalog, table: TableDesc, summary: TableSummary) -> int:
        """Return the number of rows that have changed since the table's last analysis. For a partitioned table, which
        has no counters of its own, it is estimated from the partitions.
        """
        if not table.strategy:
            return summary.changed
        child_summaries = [self._cache.summary(one.id) for one in storage_tables_of(catalog, table)]
        analyzed_us = max(summary.analyze_us, summary.autoanalyze_us)
        newer = sum(one.rows for one in child_summaries if one.autoanalyze_us > analyzed_us)
        return max(summary.changed, newer, abs(sum(one.rows for one in child_summaries) - summary.rows))

    async def _analyze_or_postpone(self, table: TableDesc, summary: TableSummary, is_urgent: bool) -> None:
        service = self._service
        cache = self._cache
        now_us = service.wall_us()
        interval_us = min(INTERVAL_US_MAX, INTERVAL_US_MIN << min(8, max(0, summary.autoanalyze_count - 1)))
        wait_us = summary.autoanalyze_us + interval_us - now_us
        if wait_us > 0 and not (is_urgent or self._is_loaded(table.id, summary)):
            self._postponed[table.id] = _Postponed(self._now_us() + min(wait_us, interval_us), may_hurry=True)
            return
        if (
            self._is_node_busy
            and self._now_us() < self._pause_until_us
            and summary.analyses
            and not is_urgent
        ):
            self._postponed[table.id] = _Postponed(
                min(self._pause_until_us, self._now_us() + RETRY_US), may_hurry=False
            )
            return
        if not await self._claim(table, summary, now_us):
            self._postponed[table.id] = _Postponed(self._now_us() + RETRY_US, may_hurry=False)
            return
        reading = await service.reading()
        current = reading.catalog.by_id(table.id)
        if isinstance(current, TableDesc):
            began_us = self._now_us()
            event, _ = await service.analyze(reading, current, self._target, automatic=True)
            self._pause_until_us = began_us + round((self._now_us() - began_us) / SHARE)
            if cache.summary(table.id).analyses == summary.analyses:  # otherwise ANALYZE was run meanwhile
                cache.add(table.id, event)
                self._thresholds[table.id] = _threshold(current, cache.summary(table.id))
                await service.store([table.id])

    def _is_loaded(self, table_id: int, summary: TableSummary) -> bool:
        """Return whether a table has grown or shrunk in bulk since its last count, and the writes have paused."""
        events = self._cache.pending.get(table_id, ())
        last_us = max((event.last_us for event in events if isinstance(event, Changes)), default=0)
        is_bulk = abs(summary.rows - summary.counted_rows) > BULK_ROWS + SCALE_FACTOR * summary.counted_rows
        return is_bulk and last_us < self._service.wall_us() - QUIET_US

    async def _claim(self, table: TableDesc, summary: TableSummary, now_us: int) -> bool:
        if summary.rows < BULK_ROWS:  # the claim would cost as much as the analysis
            return True
        claim = Claimed(
            self._node_id(), now_us, now_us + CLAIM_US + CLAIM_US_PER_ROW * summary.rows, summary.analyses
        )
        if claim.applied_to(summary) is not summary:
            self._cache.add(table.id, claim)
            await self._service.store([table.id])
        now = self._cache.summary(table.id)
        return (now.claimed_by, now.claimed_until_us) == (claim.node, claim.until_us)


def _threshold(table: TableDesc | None, summary: TableSummary) -> float:
    """Return the number of changed rows above which a table is analyzed."""
    if table is not None and storage_parameter(table, "autovacuum_enabled") == "off":
        return float("inf")
    base = table and storage_parameter(table, "autovacuum_analyze_threshold")
    factor = table and storage_parameter(table, "autovacuum_analyze_scale_factor")
    return float(base or THRESHOLD) + float(factor or SCALE_FACTOR) * (
        summary.counted_rows if summary.analyses else 0
    )


def _has_new_expression(table: TableDesc, summary: TableSummary) -> bool:
    """Return whether an index on an expression, or a partial one, was built after the table's last analysis."""
    new = [index for index in table.indexes if index.valid and index.id not in summary.index_sizes]
    columns = (table.column_at(position) for index in new for position in index.inputs)
    return bool(summary.analyses and summary.rows) and any(map(holds_index_expression, columns))
