"""Tests that a write is rejected if it arrives after its transaction's catalog lease has expired.

The catalog lease is the period in which a node's cached schema is valid. Without the check, the write could violate a
constraint that was added in the meantime.
"""

from __future__ import annotations

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.checkers.history import History
from txndb.sim.clients import Client
from txndb.sim.operators.latewrite import LateWrite
from txndb.sim.options import RACE_LEASE_US
from txndb.sim.trace import Trace


@pytest.mark.parametrize(
    "canaries", [(), ("D1",), ("M8-catalog",)], ids=lambda rules: "".join(rules) or "sound"
)
def test_catalog_lease_expiry_keeps_a_late_write_from_violating_a_new_constraint(
    canaries: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "tests.support.cluster.lease_world.LEASE_US", RACE_LEASE_US
    )  # The lease must be shorter than the retention of MVCC versions.
    world, trace = LeaseWorld(*canaries), Trace()
    problems: list[str] = []
    race = LateWrite(world.hosts, trace, problems.append)
    client = Client(1, world.hosts, Random(1), History(), lambda what: None, clients=1, timeout_us=30_000_000)
    world.run(race.set_up(client))
    world.run(race.act(Random(1)))
    if canaries:
        assert problems == ["late write: the value 1 and a constraint that forbids it are both committed"]
    else:
        assert not problems and trace.counts["late_write_23514"] == 1
