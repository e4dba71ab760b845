"""Tests of the check that no transaction commits after it has lost a lock on which it relies."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from txndb.primitives.ids import make_timestamp
from txndb.ranges.api import TxnMeta
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.sim.watchers.locks import LockWatch
from txndb.txn.api import LockWaits
from txndb.txn.footprint import LockFootprint
from txndb.txn.state import CommitState, Phase
from txndb.txn.yield_state import YieldState

RANGE = RangeDescriptor(1, b"a", b"z", (), 1, 2)


class Holder:
    """The parts of an attempt that the watch reads. Its methods are the steps of a story about one lock."""

    def __init__(self, span):
        self.meta = TxnMeta(b"first", 1, b"", 1, 1)
        self.state = CommitState()
        self.footprint = LockFootprint()
        self.yielding = YieldState(LockWaits(0))
        self.span = span
        self.now_us = 1_000
        self.watch = LockWatch(lambda: self.now_us)
        self.watch.register(self)

    def grant(self):
        self.watch.on_grant(RANGE, self.meta.attempt, b"token", [(*self.span, SHARED)])

    def record(self):
        self.footprint.add(RANGE, b"token", [self.span])

    def release(self):
        self.footprint.spans.clear()

    def rival(self):
        self.watch.on_grant(RANGE, b"rival", b"other", [(b"k", None, EXCLUSIVE)])

    def sharer(self):
        self.watch.on_grant(RANGE, b"rival", b"other", [(b"b", b"y", SHARED)])

    def prepare(self):
        self.state.enter(Phase.PREPARING)

    def validate(self):
        self.watch.on_grant(RANGE, self.meta.attempt, b"token", [])

    def restart(self):
        self.meta = replace(self.meta, attempt=b"second")
        self.watch.register(self)

    def decide(self):
        self.watch.on_commit_proposal(self.meta.attempt)

    def stamp(self):
        """Commit at the present time, which differs from that of all other steps."""
        self.watch.on_commit(self.meta.attempt, make_timestamp(self.now_us + 1))
        self.now_us += 2

    def commit(self):
        self.state.enter(Phase.COMMITTED)
        self.watch.forget(self)


@pytest.mark.parametrize("span", [(b"k", None), (b"j", b"m")], ids=["key", "span"])
@pytest.mark.parametrize(
    ("story", "is_wrong"),
    [
        ("grant record rival commit", True),
        ("grant record rival validate", False),
        ("grant record sharer validate commit", False),
        ("grant record prepare rival validate decide", True),
        ("grant record prepare validate rival commit", False),
        ("grant record prepare rival stamp", True),
        ("grant record prepare stamp rival commit", False),
        ("grant record release prepare rival stamp commit", False),
        ("grant record prepare rival restart validate commit", True),
        ("grant rival record grant validate commit", True),
        ("grant rival grant record validate commit", False),
        ("grant record release rival grant record commit", False),
    ],
)
def test_only_a_commit_that_relies_on_a_lost_lock_is_reported(span, story, is_wrong):
    holder = Holder(span)
    for step in story.split():
        getattr(holder, step)()
    assert len(holder.watch.violations()) == is_wrong
