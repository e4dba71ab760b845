"""The simulator checks replicas' invariants after each event, and may skip only the replicas that have not changed."""

from __future__ import annotations

from collections.abc import Sized
from typing import Any

import pytest

from txndb.sim.run import Request, run_seed
from txndb.sim.watchers.promises import WatchedReplica

pytestmark = pytest.mark.slow

Shape = dict[str, Any]


def _shape(machine: object) -> Shape:
    """Summarize an object's fields: the values of scalars and tuples, and the sizes of other collections."""
    return {
        name: len(value) if isinstance(value, Sized) and not isinstance(value, str | bytes | tuple) else value
        for name, value in vars(machine).items()
        if value is None or isinstance(value, int | str | bytes | tuple | list | dict | set)
    }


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
        if not replica.touched:
            assert shapes(replica) == known[replica]
            compared += 1
        validate(replica)
        known[replica] = shapes(replica)

    monkeypatch.setattr(WatchedReplica, "validate", compare)
    request, seed = Request(nodes=3, seconds=3), 30
    assert request.options(seed).validate_every_event
    report, _ = run_seed(request, seed)
    assert report.violation == ""
    assert compared > 1_000
