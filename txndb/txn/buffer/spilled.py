"""The writes that a write buffer has moved to scratch files, as a list of sorted runs from the oldest to the newest.

Runs are merged in tiers, so that a read has to ask only a few. A merge advances in small steps, for which later writes
pay, and its inputs serve the reads until it is complete.
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby

from txndb.encoding.keys import KEY_MAX
from txndb.memory.budget import Scratch
from txndb.txn.buffer.memtable import Writes
from txndb.txn.buffer.sorted_run import Layers, SortedRun, first_page_span

MERGED_RUNS = 12
"""This many neighboring runs of one level are merged into a run of the next level."""


class _Merge:
    """A merge of neighboring runs in progress. Of each key, it keeps the last version under each open savepoint."""

    def __init__(self, inputs: list[SortedRun], scratch: Scratch, open_epochs: Sequence[int]) -> None:
        self.inputs = inputs
        self.output = SortedRun(scratch, max(run.level for run in inputs) + 1)
        self.credit_bytes = 0
        self._epochs = [0, *open_epochs]
        self._next_key = b""

    @property
    def is_complete(self) -> bool:
        return self._next_key == KEY_MAX

    def step(self) -> None:
        """Merge one page."""
        low, high = first_page_span(self.inputs, self._next_key, KEY_MAX, reverse=False)
        layers: Layers = {}
        for run in self.inputs:
            for versions in run.versions_between(low, high):
                if isinstance(versions.epochs, int):
                    self._layer_of(layers, versions.epochs).update(versions.below(run.epoch_limit))
                    continue
                for key, value, epoch in zip(versions.keys, versions.values, versions.epochs, strict=True):
                    if epoch < run.epoch_limit:
                        self._layer_of(layers, epoch)[key] = value
        earlier_bytes = self.output.size_bytes
        self.output.append(layers)
        self.credit_bytes -= self.output.size_bytes - earlier_bytes
        self._next_key = high

    def _layer_of(self, layers: Layers, epoch: int) -> Writes:
        """Return the layer for an epoch. The writes of a released savepoint belong to the one that enclosed it."""
        return layers.setdefault(self._epochs[bisect_right(self._epochs, epoch) - 1], {})


class SpilledWrites:
    """Sorted runs and their merges. A version in a later run replaces those in earlier runs."""

    def __init__(self, open_scratch: Callable[[], Scratch], filter_bytes_max: int) -> None:
        self.runs: list[SortedRun] = []
        self._open_scratch = open_scratch
        self._filter_bytes_max = filter_bytes_max
        self._merges: list[_Merge] = []

    @property
    def memory_bytes(self) -> int:
        runs = [*self.runs, *(merge.output for merge in self._merges)]
        return sum(run.index_bytes + run.filter_bytes for run in runs)

    def add(self, layers: Layers, open_epochs: Sequence[int]) -> None:
        """Store the newest writes as a run. If that fails, none of them is stored."""
        self.add_run(lambda run: run.append(layers), open_epochs)

    def add_run(self, fill: Callable[[SortedRun], None], open_epochs: Sequence[int]) -> None:
        """Like `add`, but let `fill` write the new run."""
        self._start_merges(open_epochs)
        run = SortedRun(self._open_scratch(), level=0)
        try:
            fill(run)
        except BaseException:
            run.close()
            raise
        self.runs.append(run)

    def rollback_to(self, epoch: int) -> None:
        """Undo the writes from an epoch on."""
        for run in [run for run in self.runs if run.highest_epoch >= epoch]:
            for merge in [merge for merge in self._merges if run in merge.inputs]:
                self._abandon(merge)
            run.rollback_to(epoch)
            if not run.key_count:
                self.runs.remove(run)
                run.close()

    def close(self) -> None:
        """Delete all files."""
        self.rollback_to(0)

    # --- merging

    @property
    def is_merging(self) -> bool:
        return bool(self._merges)

    def _start_merges(self, open_epochs: Sequence[int]) -> None:
        busy_runs = {run for merge in self._merges for run in merge.inputs}
        for level, group in groupby(self.runs, key=lambda run: None if run in busy_runs else run.level):
            neighbors = list(group)
            if level is not None and len(neighbors) >= MERGED_RUNS:
                self._merges.append(_Merge(neighbors, self._open_scratch(), open_epochs))

    def start_full_merge(self, open_epochs: Sequence[int]) -> None:
        """Start to merge all runs into one, unless a merge is in progress."""
        if self.runs and not self._merges:
            self._merges.append(_Merge(list(self.runs), self._open_scratch(), open_epochs))

    def advance_merges(self, size_bytes: int) -> None:
        """Let each merge write about this many bytes."""
        for merge in list(self._merges):
            merge.credit_bytes += size_bytes
            try:
                while merge.credit_bytes > 0 and not merge.is_complete:
                    merge.step()
            except BaseException:
                self._abandon(merge)
                raise
            if merge.is_complete:
                self._merges.remove(merge)
                first = self.runs.index(merge.inputs[0])
                self.runs[first : first + len(merge.inputs)] = [merge.output]
                for run in merge.inputs:
                    run.close()

    def _abandon(self, merge: _Merge) -> None:
        self._merges.remove(merge)
        merge.output.close()

    # --- reading

    def look_up(self, keys: list[bytes], epoch_limit: int) -> Writes:
        """Return the newest versions below an epoch of those ascending keys that have any."""
        adds_filters = sum(run.filter_bytes for run in self.runs) < self._filter_bytes_max
        writes: Writes = {}
        for run in reversed(self.runs):
            if keys and run.lowest_epoch < epoch_limit:
                if in_run := run.look_up(keys, epoch_limit, adds_filters=adds_filters):
                    writes.update(in_run)
                    keys = [key for key in keys if key not in in_run]
        return writes

    def first_page(
        self, low: bytes, high: bytes, epoch_limit: int, *, reverse: bool, is_short: bool
    ) -> tuple[bytes, bytes, Writes]:
        """Return the start and the end of the part of [low, high) that a scan reads first, and the writes in it."""
        runs = [run for run in self.runs if run.lowest_epoch < epoch_limit]
        low, high = first_page_span(runs, low, high, reverse=reverse, is_short=is_short)
        writes: Writes = {}
        for run in runs:
            for versions in run.versions_between(low, high):
                writes.update(versions.below(min(epoch_limit, run.epoch_limit)))
        return low, high, writes

    def block_sizes(self) -> Iterator[tuple[bytes, int]]:
        """Iterate over the first key and the size of all blocks, in key order."""
        return iter(heapq.merge(*(run.block_sizes() for run in self.runs)))
