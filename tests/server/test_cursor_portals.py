"""SQL cursors and protocol portals can both be read and closed with either SQL commands or protocol messages."""

from __future__ import annotations

from contextlib import closing

from tests.support.pgwire.raw_client import Raw
from txndb.pgwire import frontend
from txndb.pgwire.backend import DataRow, ErrorResponse
from txndb.server.embedded import open_embedded

NUMBERS = "SELECT generate_series(1, 5)"


def test_sql_cursors_and_protocol_portals_are_interchangeable() -> None:
    with open_embedded(None) as node, closing((client := Raw(node)).sock):

        def ask(message: str | bytes) -> list[object]:
            replies = client.put(
                frontend.query(message) if isinstance(message, str) else message + frontend.SYNC
            )
            errors = [m.fields["C"] for m in replies if isinstance(m, ErrorResponse)]
            return errors or [m.values[0] for m in replies if isinstance(m, DataRow)]

        ask("BEGIN")
        ask(frontend.parse("", NUMBERS) + frontend.bind("p", "", []) + frontend.bind("q", "", []))
        assert ask(frontend.execute("p", 2)) == [b"1", b"2"]
        assert ask("MOVE p; FETCH p") == [b"4"]
        assert ask(frontend.execute("p", 0)) == [b"5"]
        assert ask("FETCH q") == [b"1"]
        ask(f"CLOSE q; DECLARE q BINARY CURSOR FOR {NUMBERS}")
        assert ask(frontend.execute("q", 1)) == [b"\0\0\0\1"]
        assert ask(frontend.close("P", "q")) == []
        assert ask("FETCH q") == ["34000"]
