"""A write that arrives after its catalog lease has ended is refused, and without the rules it breaks a constraint."""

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
def test_only_the_end_of_its_lease_stops_a_late_write(
    canaries: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "tests.support.cluster.lease_world.LEASE_US", RACE_LEASE_US
    )  # shorter than versions are kept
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
