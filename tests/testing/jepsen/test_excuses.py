"""Tests of the errors that real faults excuse in an application without retries."""

from __future__ import annotations

from random import Random

import pytest

from txndb.checkers.history import History
from txndb.exceptions import reasons
from txndb.sim.application.transaction import CONNECT, Record, Step
from txndb.testing.jepsen.application import JournalConditions, RealApplication
from txndb.testing.jepsen.links import halves
from txndb.testing.jepsen.nemesis import JournalEntry, cut_off

LOST_LOCKS = f"40001: {reasons.retry_error(reasons.NEW_LEADER).message}"
JOURNAL = [JournalEntry(1, 3, "kill", "", ended=(1,)), JournalEntry(1, 3, "pause", "", silent=(2,))]


@pytest.mark.parametrize(
    ("node", "at_s", "sql", "error", "is_excused"),
    [
        (1, 102, "COMMIT", "closed: reset", True),
        (2, 102, "COMMIT", LOST_LOCKS, True),
        (2, 102, CONNECT, "closed: no answer", True),
        (2, 102, "COMMIT", "40P01: deadlock detected", False),
        (2, 120, "COMMIT", LOST_LOCKS, False),
        (3, 102, "COMMIT", LOST_LOCKS, False),
        (3, 102, CONNECT, "closed: reset", False),
    ],
)
def test_error_needs_a_matching_fault_of_the_clients_own_node(node, at_s, sql, error, is_excused):
    application = RealApplication(Random(1), JournalConditions(JOURNAL, began_s=100))
    application.records.append(Record("order", node, steps=[Step(sql, (), at_s, at_s)], error=error))
    assert (application.check(History()) == []) == is_excused


def test_partition_excuses_its_minority_or_else_the_ends_of_its_links():
    assert cut_off([1, 2, 3], halves([1], [2, 3])) == [1]
    assert cut_off([1, 2, 3], [(1, 2), (3, 2)]) == [2]
    assert cut_off([1, 2, 3], halves([1], [3])) == [1, 3]
