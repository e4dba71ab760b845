"""Natural joins in views of earlier releases; `postgres/kepttexts.txt` has those of new views."""

import txndb
from txndb.sql.ddl import dispatch


def test_one_that_is_stored_as_written_keeps_its_columns(monkeypatch):
    with txndb.connect(":memory:", autocommit=True) as conn:
        conn.execute("CREATE TABLE a AS SELECT 1 id, 2 x; CREATE TABLE b AS SELECT 1 id")
        with monkeypatch.context() as earlier:
            earlier.setattr(dispatch, "write_out_natural_joins", lambda *_: None)
            conn.execute("CREATE VIEW v AS SELECT x FROM a NATURAL JOIN b")
        assert "NATURAL" in conn.execute("SELECT pg_get_viewdef('v')").fetchone()[0]
        conn.execute("ALTER TABLE b ADD x int")
        assert conn.execute("TABLE v").fetchall() == [(2,)]
