"""Lets a run of `txndb jepsen` last until it has done what a test needs, however slow the machine is."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from contextlib import suppress

import pytest

from tests.support.waiting import wait_until
from txndb.checkers.history import History
from txndb.testing.jepsen import nemesis


def prolong_run(monkeypatch: pytest.MonkeyPatch, *, faults: Collection[str], operations: int) -> Counter[str]:
    """Prolong the run until each kind of fault has ended once, and more than `operations` operations have succeeded.

    Return the number of successful operations of each kind, which grows during the run.
    """
    left = set(faults)
    succeeded = Counter[str]()
    add, end, stop = History.add, nemesis.Journal.end, nemesis.Nemesis.stop
    init = nemesis.Nemesis.__init__

    def note_kinds(self, fleet, kinds, *args):
        self.kinds = kinds  # A round may have only some of the run's faults.
        init(self, fleet, kinds, *args)

    def count(history, *args, **options):
        op = add(history, *args, **options)
        succeeded[op.f] += op.type == "ok"
        return op

    def on_end(journal, entry):
        end(journal, entry)
        left.discard(entry.kind)

    def stop_later(self):
        with suppress(AssertionError):  # The run must stop, and its report shows what is missing.
            wait_until(
                lambda: left.isdisjoint(self.kinds) and succeeded.copy().total() > operations, bound_s=150
            )
        stop(self)

    monkeypatch.setattr(nemesis.Nemesis, "__init__", note_kinds)
    monkeypatch.setattr(History, "add", count)
    monkeypatch.setattr(nemesis.Journal, "end", on_end)
    monkeypatch.setattr(nemesis.Nemesis, "stop", stop_later)
    return succeeded
