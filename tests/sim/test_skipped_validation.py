"""The simulator checks replicas' invariants after each event, and may skip only the replicas that have not changed."""

from __future__ import annotations

from typing import Any

import pytest

from txndb.sim.run import Request, run_seed
from txndb.sim.watchers.promises import WatchedReplica

pytestmark = pytest.mark.slow

Shape = dict[str, Any]
COLLECTIONS = (list, dict, set)
SUMMARIZED = (int, str, bytes, tuple, *COLLECTIONS)


def _shape(machine: object) -> Shape:
    """Summarize an object's fields: the values of scalars and tuples, and the sizes of other collections."""
    return {
        name: len(value) if isinstance(value, COLLECTIONS) else value
        for name, value in vars(machine).items()
        if value is None or isinstance(value, SUMMARIZED)
    }


@pytest.mark.long(reason="It repeats a simulation with a check after every event.")
def test_simulator_skips_invariant_checks_only_for_unchanged_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    known: dict[WatchedReplica, tuple[Shape, Shape]] = {}
    compared = 0
    validate = WatchedReplica.validate

    def shapes(replica: WatchedReplica) -> tuple[Shape, Shape]:
        return _shape(replica._raft), _shape(replica._leaseholder) if replica._leaseholder else {}

    def compare(replica: WatchedReplica) -> None:
        nonlocal compared
        was_touched = replica.touched
        if not was_touched:
            assert shapes(replica) == known[replica]
            compared += 1
        validate(replica)
        if was_touched:
            known[replica] = shapes(replica)

    monkeypatch.setattr(WatchedReplica, "validate", compare)
    request, seed = Request(nodes=3, seconds=3), 30
    assert request.options(seed).validate_every_event
    report, _ = run_seed(request, seed)
    assert report.violation == ""
    assert compared > 1_000
