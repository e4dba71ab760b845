"""Tests of the simulator's check that recovery never aborts a parallel commit whose writes are all prepared.

Such a transaction counts as committed. The check must still allow an abort that the transaction's own gateway requests.
"""

from __future__ import annotations

import pytest

from tests.support.ranges.state import TERM, attempt, bootstrap_engine, entry, load, meta
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.command import AbortCommand, PrepareCommand
from txndb.ranges.state import apply_entries
from txndb.sim.watchers.parallel import ParallelCommits

GATEWAY, OTHER = 1, 2


@pytest.mark.parametrize("sender", [GATEWAY, OTHER], ids=["gateway", "recovery"])
@pytest.mark.parametrize("asked_before", [0, 1], ids=["before the prepare", "after it"])
def test_only_the_transactions_gateway_may_abort_a_fully_prepared_parallel_commit(
    sender: int, asked_before: int
) -> None:
    """The checker reports an abort of a fully prepared parallel commit unless the transaction's gateway requested
    it. This holds even if the abort request reaches the replica before the prepare request.
    """
    problems: list[str] = []
    watcher, state = ParallelCommits(problems.append, lambda at: False), load(bootstrap_engine())
    commands = (
        PrepareCommand(TERM, 1, meta(1), Timestamp(5), b"b", [(b"b", b"1")], True, [b"b"]),
        AbortCommand(TERM, 1, attempt(1), b"b", True),
    )
    for index, command in enumerate(commands):
        if index == asked_before:
            watcher.on_request(sender, api.Recover(attempt(1), b"b", True))
        watcher.on_proposal("n1", command)
        prepared = dict(state.prepares)
        apply_entries(state, [entry(index, command)])
        watcher.on_applied("n1", state, prepared)
    assert ["is aborted by recovery" in text for text in problems] == ([] if sender == GATEWAY else [True])
