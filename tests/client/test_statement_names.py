"""Tests the names of the driver's prepared statements."""

from txndb.client.prepared import PreparedStatements


def test_different_statements_of_two_connections_never_share_a_name():
    """Behind a transaction pooler, one connection would otherwise execute the other's statement."""
    keys = [("SELECT $1", (23,)), ("SELECT $1", (25,)), ("DELETE FROM t WHERE k = $1", (23,))]
    names = set()
    for key in keys:
        statements = PreparedStatements()
        statements.use(key)
        name, _ = statements.use(key)
        names.add(name)
    assert len(names) == len(keys)
