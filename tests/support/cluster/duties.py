"""Lets a test switch off some of the nodes' periodic work."""

from txndb.cluster import node


def without_garbage_collection(monkeypatch):
    """Keep the nodes that start from now on from collecting garbage by themselves."""
    table = node.duty_table
    left_out = ("old versions", "dropped tables")
    monkeypatch.setattr(
        node, "duty_table", lambda *parts: [duty for duty in table(*parts) if duty.name not in left_out]
    )
