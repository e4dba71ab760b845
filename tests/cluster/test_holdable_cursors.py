"""A COMMIT that fails ends its transaction, and leaves none of its cursors WITH HOLD behind."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        (
            "DECLARE failing CURSOR WITH HOLD FOR SELECT 1 / (9000 - i) FROM generate_series(1, 9000) i",
            "22012",
        ),
        ("INSERT INTO t VALUES (2, 7)", "23503"),
    ],
    ids=["query of a cursor", "deferred constraint"],
)
def test_failed_commit_ends_the_transaction_and_drops_only_its_own_cursors(cause: str, code: str) -> None:
    world = LeaseWorld(started=1)
    session = world.connect(1)
    world.execute(
        session,
        "CREATE TABLE t (k int PRIMARY KEY, parent int REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
        "DECLARE earlier CURSOR WITH HOLD FOR SELECT 1",
        "BEGIN",
        "INSERT INTO t VALUES (1, 1)",
        "DECLARE uncommitted CURSOR WITH HOLD FOR TABLE t",
        cause,
    )
    with pytest.raises(TxndbError) as raised:
        world.execute(session, "COMMIT")
    assert raised.value.code == code
    assert world.execute(session, "SELECT name FROM pg_cursors") == [("earlier",)]
    assert world.execute(session, "TABLE t") == []
