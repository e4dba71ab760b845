"""Tests of optimistic scans, which lock only the matching rows and do not wait for locks on the other rows."""

from tests.support.cluster.lease_world import LeaseWorld
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder


def test_optimistic_scan_sees_committed_writes_that_are_not_yet_resolved(monkeypatch):
    """An optimistic scan may ignore the locks of an uncommitted writer, but must see committed rows that are still
    stored only in a prepare record.
    """
    world, handle = LeaseWorld(started=1), Leaseholder.handle
    session, other = world.connect(1), world.connect(1)
    world.execute(session, "CREATE TABLE t (k int PRIMARY KEY)", "ALTER TABLE t SPLIT AT VALUES (5)")

    def reject_resolves(self, request, who):
        return self._redirect() if type(request) is api.Resolve else handle(self, request, who)

    with monkeypatch.context() as patched:
        patched.setattr(Leaseholder, "handle", reject_resolves)
        world.execute(session, "INSERT INTO t VALUES (1), (9)")
        world.execute(other, "BEGIN", "INSERT INTO t VALUES (7)")
        world.execute(session, "BEGIN")
        search = world.start(session.execute("SELECT k FROM t WHERE k + 0 = 9 FOR UPDATE"))
        world.wait(0.1)
    world.execute(other, "COMMIT")
    assert world.finish(search).rows == [(9,)]
