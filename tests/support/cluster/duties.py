"""Lets a test change the periods of the duties of the nodes that it starts afterwards."""

from txndb.cluster import node

NEVER_S = 10**9


def set_period(monkeypatch, every_s, *names, **options):
    table = node.duty_table

    def changed(*parts):
        duties = table(*parts)
        assert set(names) <= {duty.name for duty in duties}
        return [duty._replace(every_s=every_s, **options) if duty.name in names else duty for duty in duties]

    monkeypatch.setattr(node, "duty_table", changed)


def without_garbage_collection(monkeypatch):
    set_period(monkeypatch, NEVER_S, "old versions", "dropped tables", alarm=None)
