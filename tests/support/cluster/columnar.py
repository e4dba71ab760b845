"""Queries that show whether they ran on columnar copies."""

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
    """Run a query, and return the nodes whose copies answered, or else the reason for rows."""
    lines = world.execute(connection, f"EXPLAIN ANALYZE {query}")
    details = dict(line.strip().partition(": ")[::2] for (line,) in lines)
    if "Columnar Nodes" in details:
        return [int(node) for node in details["Columnar Nodes"].split(", ")]
    return details.get("Columnar Not Used")


def forced(world, node=1):
    connection = world.connect(node)
    world.execute(connection, "SET txndb.columnar = on")
    return connection


def on_columns(world, connection, query=ROWS):
    """Return the rows of a query that must be answered from copies, as it is on rows."""
    rows = world.execute(connection, query)
    assert isinstance(found := outcome(world, connection, query), list), found
    assert rows == world.at(1, "SET txndb.columnar = off", query)
    return rows


def states(world, node=1):
    return world.at(
        node, "SELECT node_id, table_name, state FROM txndb_internal.columnar_copies ORDER BY 1, 2"
    )
