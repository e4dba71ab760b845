"""Helpers that run a query and report whether it read the columnar copies of its tables."""

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld

ROWS = "SELECT k, v FROM t ORDER BY k"


def with_table(rows=20, **options):
    world = LeaseWorld(**options)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int)",
        f"INSERT INTO t SELECT g, g FROM generate_series(1, {rows}) g",
    )
    return world


def outcome(world, connection, query):
    """Run a query, and return the nodes whose columnar copies answered it, or the reason why none was used."""
    lines = world.execute(connection, f"EXPLAIN ANALYZE {query}")
    details = dict(line.strip().partition(": ")[::2] for (line,) in lines)
    if "Columnar Nodes" in details:
        return [int(node) for node in details["Columnar Nodes"].split(", ")]
    return details.get("Columnar Not Used")


def forced(world, node=1):
    """Open a session whose queries use the columnar engine wherever possible, regardless of estimated cost."""
    connection = world.connect(node)
    world.execute(connection, "SET txndb.columnar = on")
    return connection


def on_columns(world, connection, query=ROWS):
    """Return a query's rows, asserting that it uses columnar copies and that the row engine gives the same result."""
    rows = world.execute(connection, query)
    assert isinstance(nodes_or_reason := outcome(world, connection, query), list), nodes_or_reason
    assert rows == world.at(1, "SET txndb.columnar = off", query)
    return rows


def states(world, node=1):
    return world.at(
        node, "SELECT node_id, table_name, state FROM txndb_internal.columnar_copies ORDER BY 1, 2"
    )


def place(world, *placement):
    """Move each range of table t to the corresponding nodes in `placement`, and return the ranges' leaseholders."""
    for one, nodes in zip(world.ranges(), placement, strict=True):
        for node in world.running():
            node.placement.replicate_queue.pinned[one.range_id] = nodes
    world.until(
        lambda: [row[4] for row in world.sql("SHOW RANGES FROM TABLE t")] == list(map(_array, placement))
    )
    world.wait(1.0)
    return [row[3] for row in world.sql("SHOW RANGES FROM TABLE t")]


def _array(nodes):
    return "{" + ",".join(map(str, nodes)) + "}"


def five_nodes():
    world = PlaceWorld(5, 3, rebalance=False, node_dead_after=300_000_000)
    world.sql("ALTER TABLE t ADD w int", "UPDATE t SET w = k")
    return world


SPREAD = (1, 2, 3), (3, 4, 5), (1, 4, 5)
GROUPS = "SELECT w % 3, sum(w), avg(w), count(*), min(v) FROM t WHERE k > 1 GROUP BY 1 ORDER BY 1"
