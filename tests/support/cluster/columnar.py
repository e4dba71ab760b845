"""Helpers that run a query and report whether it read the columnar copies of its tables."""

from tests.support.cluster.lease_world import LeaseWorld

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
