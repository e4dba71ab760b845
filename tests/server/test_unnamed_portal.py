"""The lifetime of the unnamed portal."""

from tests.support.pgwire.raw_client import Raw, batch
from txndb.pgwire import frontend
from txndb.server.embedded import Embedded


def test_simple_query_ends_the_unnamed_portal_but_not_the_cursor_that_it_declared():
    with Embedded(None, print) as server:
        server.start()
        client = Raw(server)
        with client.sock:
            client.put(batch("BEGIN", "DECLARE numbers CURSOR FOR SELECT 3"), frontend.SYNC)
            assert [name for (name,) in client.query("SELECT name FROM pg_cursors")] == [b"numbers"]
            assert len(client.query("FETCH numbers")) == 1
            assert client.put(frontend.execute("", 0), frontend.SYNC)[0].fields["C"] == "34000"
