"""The simulator's action `mistake` repairs each of its cases on a calm cluster, and notices missing rows."""

from random import Random
from types import SimpleNamespace

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.sim.operators import mistakes
from txndb.sim.trace import Trace


def test_every_case_is_repaired_and_a_missing_row_is_noticed(monkeypatch):
    world = LeaseWorld(started=1)
    connection = world.connect(1)
    client = SimpleNamespace(single=lambda sql, **_: connection.execute(sql), close=lambda: None)
    trace, problems, cases = Trace(), [], mistakes._CASES
    actor = mistakes.MistakeActor(lambda _: client, 0, trace, problems.append)
    monkeypatch.setattr(Random, "choice", lambda _, choices: choices[0])
    try:
        world.run(actor.set_up(client))
        for case in cases:
            monkeypatch.setattr(mistakes, "_CASES", (case,))
            world.run(actor.act(Random(0)))
        assert (problems, trace.counts["mistakes_repaired"]) == ([], len(cases))
        world.execute(connection, "DELETE FROM mistakes.lost_1 WHERE v = 2")
        world.run(actor.check(client))
        assert len(problems) == 1
    finally:
        dispose_worlds()
