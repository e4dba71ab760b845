"""Two schema changes race on one table while one of their gateways is paused.

Either both take effect or one is rejected. With the safety rules disabled, one change undoes the other, or the paused
node keeps using a stale catalog.
"""

from __future__ import annotations

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.checkers.history import History
from txndb.exceptions import InternalError
from txndb.sim.clients import Client
from txndb.sim.operators.schemarace import SchemaRace
from txndb.sim.trace import Trace

pytestmark = pytest.mark.slow

RACES = 4


class Setting:
    def __init__(self, *canaries: str) -> None:
        self.world = LeaseWorld(*canaries)
        self.trace = Trace()
        self.race = SchemaRace(self.world.hosts, self.trace, self.world.loop.problems.append)
        self.world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
        for number in (2, 3):
            self.world.at(number, "SELECT * FROM t")

    def run(self) -> None:
        rng = Random(2)
        for _ in range(RACES):
            self.world.run(self.race.act(rng))
            for number in (1, 2, 3):
                self.world.at(number, "SELECT k FROM t")
                self.world.node(number).validate()

    def check(self) -> list[str]:
        client = Client(
            1, self.world.hosts, Random(1), History(), lambda what: None, clients=1, timeout_us=30_000_000
        )
        return self.world.run(self.race.check(client))


def test_schema_change_is_rejected_if_another_commits_while_its_gateway_is_paused() -> None:
    setting = Setting()
    setting.run()
    assert setting.check() == []
    counts = setting.trace.counts
    assert counts["raced"] >= RACES, "at least one change of each race must succeed"
    assert counts["race_refused"] >= 1, "at least one paused change must be rejected"


def test_racing_schema_change_is_lost_without_the_version_check() -> None:
    setting = Setting("D2-version")
    setting.run()
    assert any(text.endswith("_early was acknowledged, but is missing") for text in setting.check())


def test_column_that_exists_although_its_ddl_was_rejected_is_detected() -> None:
    setting = Setting()
    setting.run()
    there = "SELECT column_name FROM information_schema.columns WHERE table_name = 't'"
    names = {name for (name,) in setting.world.at(1, there)}
    refused = min({f"raced_{n}_late" for n in range(1, RACES + 1)} - names)
    setting.world.at(1, f"ALTER TABLE t ADD COLUMN {refused} INT")
    assert setting.check() == [f"race: column t.{refused} was refused, but exists"]


@pytest.mark.quick
def test_paused_node_keeps_a_lease_on_a_stale_catalog_if_safety_rule_d3_is_disabled() -> None:
    with pytest.raises(InternalError, match="catalog leases, invariant 7"):
        Setting("D3").run()
