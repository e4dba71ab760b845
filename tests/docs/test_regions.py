"""The guide on regions runs as written on a simulated cluster, and its statements take the stated round trips."""

import re
from pathlib import Path

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.waiting import do_nothing
from txndb.resources.limits import CATALOG_LEASE_US
from txndb.sim.machine.network import NetworkOptions

GUIDE = (Path(__file__).parents[2] / "docs/guides/regions.md").read_text("utf-8")
HOME_SCHEMA, REGIONAL_SCHEMA = re.findall(r"^```sql\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
REGIONS = ("eu", "us", "ap")
"""Node 1 is in eu, node 2 in us, node 3 in ap, node 4 in eu, and so on."""
ONE_WAY_US = ((0, 35_000, 75_000), (35_000, 0, 55_000), (75_000, 55_000, 0))
L_MS, Q_MS = 150, 70
"""The guide's two round trips, for a client in ap and leaseholders in eu."""
LOCAL_MS = 30
"""An upper bound on the time that a statement or a short transaction spends within a region."""


@pytest.fixture(autouse=True)
def as_in_production(monkeypatch):
    monkeypatch.setattr("tests.support.cluster.lease_world.LEASE_US", CATALOG_LEASE_US)
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._collect_versions", do_nothing)


def start_cluster(nodes):
    world = LeaseWorld(
        started=nodes,
        machines=nodes,
        localities=[f"region={REGIONS[number % 3]}" for number in range(nodes)],
        network=NetworkOptions(regions_us=ONE_WAY_US),
    )
    world.at(1, "ALTER DATABASE defaultdb SET txndb.compatibility = postgres18")
    ((preferences,),) = world.at(1, *statements_of(HOME_SCHEMA))
    assert f"-\n {preferences}\n(1 row)\n" in GUIDE
    return world


def statements_of(block):
    return block.split(";")[:-1]


def duration_ms(world, session, *statements):
    async def timed():
        began_us = world.loop.now_us
        for sql in statements:
            await session.execute(sql)
        return (world.loop.now_us - began_us) / 1000

    return world.run(timed())


def formula_ms(formula):
    """Return the milliseconds of a formula such as `2 L + Q`."""
    terms = re.findall(r"(\d?) ?([LQ])\b", formula)
    return sum(int(factor or 1) * {"L": L_MS, "Q": Q_MS}[name] for factor, name in terms)


def test_transaction_with_a_foreign_key_takes_the_documented_round_trips():
    steps = dict(re.findall(r"^\| `([A-Z].*)` \| (.*) \|$", GUIDE, re.MULTILINE))
    total = re.search(r"foreign key takes (.*) at READ COMMITTED", GUIDE)[1]
    assert sum(map(formula_ms, steps.values())) == formula_ms(total) > 0
    world = start_cluster(3)
    world.at(1, "INSERT INTO users VALUES (3, 0)", "ALTER TABLE orders SPLIT AT VALUES (0)")
    world.wait(5)
    world.at(1, *steps)  # This makes node 1 the source of the sequence's values.
    session = world.connect(3)
    world.execute(session, *steps)
    world.wait(0.5)
    for sql, formula in steps.items():
        assert 0 <= duration_ms(world, session, sql) - formula_ms(formula) < LOCAL_MS, sql

    world.execute(session, *(sql for sql in steps if sql.startswith(("BEGIN", "INSERT"))))
    validating = re.search(r"validate\sthe\slock,\sand\stakes\s([^.]*)", GUIDE)[1].replace("\n", " ")
    assert 0 <= duration_ms(world, session, "COMMIT") - formula_ms(validating) < LOCAL_MS


def nodes_that_store(world, value):
    """Return the nodes that have the value in their engine, in their Raft log or in their cached statistics."""
    nodes = set()
    for host in world.hosts:
        node = world.node(host.machine)
        contents = [host.disk.contents(name) for name in host.disk.list()]
        contents += [key + data for key, data in node.store.engine.iterate(b"", b"\xff" * 8)]
        contents += node.sql.services.statistics.cache.columns.values()
        if any(value in content for content in contents):
            nodes.add(host.machine)
    return nodes


def test_rows_of_the_regional_schema_stay_in_their_region_and_need_no_other():
    world = start_cluster(8)
    us_nodes = {2, 5, 8}
    world.at(1, *statements_of(REGIONAL_SCHEMA))
    world.at(1, "ALTER TABLE people ADD nickname text", "CREATE INDEX ON people (lower(email))")

    def is_placed(table):
        ranges = world.at(1, f"SHOW RANGES FROM TABLE {table}")
        return all(set(map(int, re.findall(r"\d+", replicas))) == us_nodes for *_, replicas in ranges)

    while not (is_placed("people_us") and is_placed("carts_us")):
        assert world.loop.now_us < 200_000_000
        world.wait(2)

    session = world.connect(2)
    fill = "INSERT INTO people (region, email, nickname) SELECT 'us', g || '@private', 'public-' || g"
    ((person,), *_) = world.execute(session, f"{fill} FROM generate_series(1, 60) g RETURNING id::text")
    analyzed = "SELECT count(*) FROM pg_stats WHERE attname = 'nickname'"
    while world.at(3, analyzed) != [(2,)]:  # The partition and its parent are analyzed automatically.
        assert world.loop.now_us < 200_000_000
        world.wait(1)
    assert nodes_that_store(world, b"@private") == us_nodes
    assert nodes_that_store(world, b"public-") > us_nodes, "the statistics of other columns must spread"

    transaction = (
        "BEGIN",
        f"SELECT email FROM people WHERE region = 'us' AND id = '{person}'",
        f"INSERT INTO carts (region, person) VALUES ('us', '{person}')",
        f"UPDATE people SET nickname = 'Ada' WHERE region = 'us' AND id = '{person}'",
        "COMMIT",
    )
    world.execute(session, *transaction)
    assert duration_ms(world, session, *transaction) < LOCAL_MS
