"""Tests of `PgServer` over real sockets: message flow, errors, pipelining, COPY, cancel, limits and shutdown.

The expected behavior is in section 55.2 of PostgreSQL 15's manual.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.support.pgwire.fake_session import FakeSession
from tests.support.pgwire.serving import BOUND_S, Serving, serving
from tests.support.sql.harness import Database
from txndb.exceptions import RetryError
from txndb.pgwire import backend, frontend
from txndb.pgwire.backend import CommandComplete, DataRow, Done, ErrorResponse, ReadyForQuery
from txndb.pgwire.framing import Malformed
from txndb.resources.limits import NodeLimits
from txndb.server.pg.stream import QUEUE_BYTES_MAX


@pytest.fixture
def server() -> Iterator[Serving]:
    with serving() as running:
        yield running


class Raw:
    """A client that sends raw protocol messages."""

    def __init__(
        self, port: int, user: str = "root", database: str = "defaultdb", start: bool = True
    ) -> None:
        self.sock = socket.create_connection(("127.0.0.1", port), timeout=BOUND_S)
        self.parser = backend.BackendParser()
        self.key = (0, 0)
        if start:
            self.send(frontend.startup({"user": user, "database": database}))
            for message in self.until_ready():
                if isinstance(message, backend.BackendKeyData):
                    self.key = (message.process_id, message.secret)

    def send(self, *data: bytes) -> None:
        self.sock.sendall(b"".join(data))

    def read(self) -> list[Any]:
        """Receive until at least one message is complete, and return the messages. Return an empty list at EOF."""
        while data := self.sock.recv(1 << 20):
            if replies := self.parser.feed(data):
                return replies
        return []

    def until_ready(self, count: int = 1) -> list[Any]:
        """Return the messages up to the `count`-th ReadyForQuery, or up to EOF."""
        replies: list[Any] = []
        while sum(isinstance(message, ReadyForQuery) for message in replies) < count:
            more = self.read()
            if not more:
                return replies
            replies += more
        return replies

    def __enter__(self) -> Raw:
        return self

    def __exit__(self, *_: object) -> None:
        self.sock.close()


@pytest.fixture
def raw(server: Serving) -> Iterator[Raw]:
    with Raw(server.port) as client:
        yield client


def codes(messages: list[Any]) -> list[str]:
    return [message.fields["C"] for message in messages if isinstance(message, ErrorResponse)]


def extended(sql: str, *params: bytes | None, rows: int = 0) -> bytes:
    return (
        frontend.parse("", sql)
        + frontend.bind("", "", list(params))
        + frontend.describe("P", "")
        + frontend.execute("", rows)
    )


def test_simple_query_returns_the_result_of_each_statement_in_order(raw: Raw) -> None:
    raw.send(frontend.query("SELECT 1; SELECT 'x', NULL"))
    replies = raw.until_ready()
    assert [m.values for m in replies if isinstance(m, DataRow)] == [[b"1"], [b"x", None]]
    assert replies[-1] == ReadyForQuery("I")


def test_empty_query_gets_an_empty_query_response(raw: Raw) -> None:
    raw.send(frontend.query("  ;"))
    assert raw.until_ready() == [Done("I"), ReadyForQuery("I")]


def test_extended_query_replies_are_sent_in_one_socket_write(raw: Raw) -> None:
    raw.send(extended("SELECT 5"), frontend.SYNC)
    assert raw.read() == [
        Done("1"),
        Done("2"),
        backend.RowDescription((backend.Column("5", 0, 0, 20, -1, -1),)),
        DataRow([b"5"]),
        CommandComplete("SELECT 1"),
        ReadyForQuery("I"),
    ]


def test_server_discards_messages_after_an_error_until_the_next_sync_message(raw: Raw) -> None:
    """After an error in an extended query, the server discards messages until Sync (PostgreSQL 15 manual, section
    55.2.3).
    """
    raw.send(
        extended("SELEC"),
        frontend.query("SELECT 1"),
        extended("SELECT 2"),
        frontend.SYNC,
        extended("SELECT 3"),
    )
    raw.send(frontend.SYNC)
    replies = raw.until_ready(2)
    assert codes(replies) == ["42601"]
    assert [m.values for m in replies if isinstance(m, DataRow)] == [[b"3"]]


def test_command_complete_is_not_sent_if_the_implicit_commit_at_sync_fails(server: Serving, raw: Raw) -> None:
    server.sessions[0].fail_sync = RetryError("lost against another transaction", detail="which")
    raw.send(extended("SELECT 5"), frontend.SYNC)
    replies = raw.until_ready()
    assert codes(replies) == ["40001"]
    assert not any(isinstance(message, CommandComplete) for message in replies)


def test_a_portal_is_suspended_at_its_row_limit(raw: Raw) -> None:
    raw.send(
        extended("SELECT 1 UNION SELECT 2 UNION SELECT 3", rows=2), frontend.execute("", 2), frontend.SYNC
    )
    replies = raw.until_ready()
    assert [m.values for m in replies if isinstance(m, DataRow)] == [[b"1"], [b"2"], [b"3"]]
    assert [m for m in replies if m == Done("s")] == [Done("s")]


def test_execute_message_is_flagged_as_last_in_its_pipeline_only_if_sync_follows_immediately(
    server: Serving, raw: Raw
) -> None:
    one = frontend.bind("", "", []) + frontend.execute("")
    raw.send(frontend.parse("", "SELECT 1"), one, one, frontend.SYNC)
    raw.until_ready()
    assert server.sessions[0].finals == [False, True]


@pytest.mark.parametrize("simple", [True, False])
def test_long_pipeline_yields_to_the_event_loop(server: Serving, raw: Raw, simple: bool) -> None:
    """A long pipeline of statements must not block the event loop, because that would delay the node's heartbeats."""
    session, count = server.sessions[0], 500
    run = session._run
    ran: list[str] = []
    turns: list[int] = []

    def counted(word: str, sql: str, params: Any) -> Any:
        if not ran:
            server._loop.call_soon(lambda: turns.append(len(ran)))
        ran.append(sql)
        return run(word, sql, params)

    session._run = counted  # type: ignore[method-assign]
    if simple:
        raw.send(frontend.query("SELECT 1") * count)
    else:
        statement = frontend.bind("", "", []) + frontend.execute("", 0)
        raw.send(frontend.parse("", "SELECT 1"), statement * count, frontend.SYNC)
    raw.until_ready(count if simple else 1)
    assert len(ran) == count
    assert turns[0] < 10


def test_prepared_statement_fails_if_its_result_columns_changed(raw: Raw) -> None:
    raw.send(frontend.query("CREATE TABLE t (a)"), frontend.query("INSERT INTO t VALUES (1)"))
    raw.send(frontend.parse("s", "SELECT * FROM t"), frontend.SYNC)
    run = frontend.bind("", "s", []) + frontend.execute("") + frontend.SYNC
    raw.send(run, frontend.query("ALTER TABLE t ADD COLUMN b DEFAULT 'x'"), run)
    replies = raw.until_ready(6)
    assert codes(replies) == ["0A000"]
    assert [m.values for m in replies if isinstance(m, DataRow)] == [[b"1"]]


UNSENDABLE = "SELECT x'00' UNION ALL SELECT 5"
"""A query whose result the server cannot encode for the client.

The fake session infers the column type bytea from the first row, and the second row holds an integer.
"""


def test_unencodable_value_fails_the_statement_but_not_the_connection(server: Serving, raw: Raw) -> None:
    raw.send(frontend.query(UNSENDABLE))
    replies = raw.until_ready()
    assert (codes(replies), replies[-1]) == (["XX000"], ReadyForQuery("I"))
    raw.send(extended(UNSENDABLE), frontend.SYNC, extended("SELECT 3"), frontend.SYNC)
    replies = raw.until_ready(2)
    assert codes(replies) == ["XX000"]
    assert [m.values for m in replies if isinstance(m, DataRow)] == [[b"3"]]
    raw.send(frontend.query("BEGIN"), frontend.query(UNSENDABLE))
    replies = raw.until_ready(2)
    assert (codes(replies), replies[-1]) == (["XX000"], ReadyForQuery("E"))


@pytest.mark.parametrize(
    ("fault", "code"), [(MemoryError, "53200"), (RecursionError, "54000"), (TypeError, "XX000")]
)
def test_python_exception_is_sent_as_an_error_and_aborts_the_transaction(
    server: Serving, raw: Raw, fault: type[Exception], code: str
) -> None:
    def too_large(word: str, sql: str, params: Any) -> Any:
        raise fault

    raw.send(frontend.query("BEGIN"))
    raw.until_ready()
    server.sessions[0]._run = too_large  # type: ignore[method-assign]
    raw.send(frontend.query("SELECT 1"))
    replies = raw.until_ready()
    assert (codes(replies), replies[-1]) == ([code], ReadyForQuery("E"))


@pytest.mark.parametrize("step", ["prepare", "bind", "run_portal", "sync"])
def test_internal_error_in_an_extended_query_is_logged_and_keeps_the_connection_usable(
    server: Serving, raw: Raw, step: str, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(*args: Any, **options: Any) -> Any:
        delattr(server.sessions[0], step)
        raise TypeError("a bug")

    setattr(server.sessions[0], step, broken)
    raw.send(extended("SELECT 1"), frontend.SYNC, extended("SELECT 3"), frontend.SYNC)
    replies = raw.until_ready(2)
    assert (codes(replies), replies[-1]) == (["XX000"], ReadyForQuery("I"))
    assert DataRow([b"3"]) in replies
    assert "TypeError: a bug" in caplog.text


def test_server_starts_replying_to_a_long_pipeline_before_the_sync_message(raw: Raw) -> None:
    """The server flushes replies in chunks, so a pipeline without Sync cannot buffer unlimited output."""
    one = frontend.bind("", "", []) + frontend.execute("")
    raw.send(frontend.parse("", "SELECT 1"), one * 1000)
    replies = raw.read()
    assert replies[0] == Done("1")
    raw.send(frontend.SYNC)
    replies += raw.until_ready()
    assert sum(message == DataRow([b"1"]) for message in replies) == 1000


def test_binary_parameter_is_described_and_decoded(raw: Raw) -> None:
    raw.send(frontend.parse("", "SELECT $1", (20,)), frontend.describe("S", ""))
    raw.send(frontend.bind("", "", [(7).to_bytes(8, "big")], (1,), (0,)), frontend.execute(""), frontend.SYNC)
    replies = raw.until_ready()
    assert backend.ParameterDescription((20,)) in replies
    assert DataRow([b"7"]) in replies


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (frontend.bind("", "nowhere", []), "26000"),
        (frontend.execute("nowhere"), "34000"),
        (frontend.describe("S", "nowhere"), "26000"),
        (frontend.parse("", "SELECT $1") + frontend.bind("", "", []), "08P01"),
        (frontend.parse("", "SELECT $1", (20,)) + frontend.bind("", "", [b"x"]), "22P02"),
        (frontend.parse("", "SELECT $1") + frontend.bind("", "", [b"x"], (0, 1)), "08P01"),
        (b"B\0\0\0\6zz", "08P01"),
        (frontend.password(b""), "08P01"),
    ],
)
def test_invalid_protocol_request_aborts_the_transaction(
    server: Serving, raw: Raw, request_: bytes, code: str
) -> None:
    raw.send(frontend.query("BEGIN"), request_, frontend.execute(""), frontend.SYNC)
    replies = raw.until_ready(2)
    assert codes(replies) == [code]
    assert replies[-1] == ReadyForQuery("E"), "the error must abort the transaction"
    assert code in [error.code for error in server.sessions[0].failures]


def test_query_with_invalid_utf8_fails_and_keeps_the_connection_usable(raw: Raw) -> None:
    raw.send(b"Q\0\0\0\6\xff\0", frontend.query("SELECT 1"))
    replies = raw.until_ready(2)
    assert codes(replies) == ["22021"]
    assert DataRow([b"1"]) in replies


def test_unknown_message_type_closes_the_connection(raw: Raw) -> None:
    raw.send(b"?\0\0\0\4")
    replies = raw.until_ready()
    assert replies[0].fields["S"] == "FATAL"
    assert raw.read() == []


@pytest.mark.parametrize(
    ("user", "database", "code"),
    [("mallory", "defaultdb", "28000"), ("root", "nowhere", "3D000"), ("", "", "28000")],
)
def test_unknown_roles_and_databases_are_refused(
    server: Serving, user: str, database: str, code: str
) -> None:
    with Raw(server.port, start=False) as client:
        client.send(frontend.startup({"user": user, "database": database}))
        assert codes(client.until_ready()) == [code]
    assert server.call(lambda: asyncio.sleep(0, server.server.connection_count)) == 0


def test_connection_over_the_limit_is_rejected_until_another_closes() -> None:
    with serving(limits=NodeLimits(connections=1)) as server:
        with Raw(server.port), Raw(server.port, start=False) as second:
            second.send(frontend.startup({"user": "root", "database": "defaultdb"}))
            assert codes(second.until_ready()) == ["53300"]
        server.call(lambda: _until(lambda: server.sessions[0].closed))
        with Raw(server.port) as third:
            assert third.key != (0, 0)


async def _until(condition: Any) -> None:
    """Yield to the event loop until the condition holds."""
    async with asyncio.timeout(BOUND_S):
        while not condition():  # noqa: ASYNC110 - the server has no event to wait on
            await asyncio.sleep(0)


def test_ssl_request_is_declined_when_tls_is_not_configured(server: Serving) -> None:
    with Raw(server.port, start=False) as client:
        client.send(frontend.ssl_request())
        assert client.sock.recv(1) == b"N"
        client.send(frontend.startup({"user": "root", "database": "defaultdb"}))
        assert client.until_ready()[-1] == ReadyForQuery("I")


def test_startup_parameters_are_passed_to_the_session(server: Serving) -> None:
    with Raw(server.port, start=False) as client:
        options = "-c statement_timeout=5s --search-path=a\\ b"
        start = {
            "user": "root",
            "database": "defaultdb",
            "application_name": "me",
            "options": options,
            "_pq_.x": "1",
        }
        client.send(frontend.startup(start))
        replies = client.until_ready()
    assert server.sessions[0].options == {
        "application_name": "me",
        "statement_timeout": "5s",
        "search_path": "a b",
    }
    assert backend.Negotiate(0, ("_pq_.x",)) in replies
    reported = {m.name: m.value for m in replies if isinstance(m, backend.ParameterStatus)}
    assert reported["application_name"] == "me"
    assert reported["session_authorization"] == "root"
    assert "crdb_version" not in reported


def test_changed_setting_is_reported_with_parameter_status(raw: Raw) -> None:
    raw.send(frontend.query("SET TimeZone = 'Asia/Tokyo'"))
    assert backend.ParameterStatus("TimeZone", "Asia/Tokyo") in raw.until_ready()


def test_notices_are_sent_before_command_complete(raw: Raw) -> None:
    raw.send(frontend.query("NOTICE me"))
    replies = raw.until_ready()
    assert isinstance(replies[0], backend.NoticeResponse)
    assert replies[0].fields == {"S": "NOTICE", "V": "NOTICE", "C": "00000", "M": "look here", "H": "there"}


def test_cancel_request_is_ignored_unless_it_has_the_sessions_secret_key(server: Serving, raw: Raw) -> None:
    raw.send(frontend.query("SELECT hang()"))
    server.call(lambda: _until(lambda: server.sessions[0].hanging.is_set()))
    process_id, secret = raw.key
    for guess in (secret ^ 1, secret):
        with Raw(server.port, start=False) as other:
            other.send(frontend.cancel_request(process_id, guess))
            assert other.read() == []
        if guess != secret:
            assert server.sessions[0].hanging.is_set()
    assert codes(raw.until_ready()) == ["57014"]


def test_client_disconnect_cancels_the_statement_and_closes_the_session(server: Serving) -> None:
    with Raw(server.port) as client:
        client.send(frontend.query("SELECT hang()"))
        server.call(lambda: _until(lambda: server.sessions[0].hanging.is_set()))
    server.call(lambda: _until(lambda: server.sessions[0].closed))
    assert server.server.connection_count == 0


def _record_statements(session: FakeSession) -> list[str]:
    """Return a list that collects the statements that the session runs from now on."""
    run, ran = session._run, list[str]()

    def recorded(word: str, sql: str, params: Any) -> Any:
        ran.append(sql)
        return run(word, sql, params)

    session._run = recorded  # type: ignore[method-assign]
    return ran


def test_queued_statements_do_not_run_after_the_client_disconnects(server: Serving) -> None:
    """Running a disconnected client's queued statements would take locks for results that cannot be delivered."""
    with Raw(server.port) as client:
        ran = _record_statements(server.sessions[0])
        client.send(frontend.query("SELECT hang()"), frontend.query("CREATE TABLE t (a)"))
        server.call(lambda: _until(lambda: server.sessions[0].hanging.is_set()))
    server.call(lambda: _until(lambda: server.sessions[0].closed))
    assert ran == []


@pytest.mark.parametrize("sql", ["DEALLOCATE a", "DEALLOCATE ALL", "DISCARD ALL"])
def test_deallocated_statement_does_not_count_toward_the_prepared_statement_limit(sql: str) -> None:
    """A statement that DEALLOCATE or DISCARD ALL has removed leaves room under the limit on prepared statements.

    If it still counted, the server would eventually reject every Parse message.
    """
    with serving(limits=NodeLimits(prepared_statements=1)) as server:
        server.server.new_session = lambda user, database, options: Database().session()
        with Raw(server.port) as client:
            another = frontend.parse("b", "SELECT 1") + frontend.SYNC
            client.send(frontend.parse("a", "SELECT 1"), frontend.SYNC, another)
            assert codes(client.until_ready(2)) == ["54000"]
            client.send(frontend.query(sql), frontend.describe("S", "a"), frontend.SYNC, another)
            assert codes(client.until_ready(3)) == ["26000"]


def test_copy_in_and_copy_out_transfer_rows(raw: Raw) -> None:
    raw.send(frontend.query("CREATE TABLE t (a)"), frontend.query("COPY t FROM STDIN"))
    raw.send(frontend.copy_data(b"1\n2"), frontend.copy_data(b"2\n"), frontend.FLUSH, frontend.COPY_DONE)
    assert CommandComplete("COPY 2") in raw.until_ready(2)
    raw.send(frontend.query("COPY t TO STDOUT"))
    replies = raw.until_ready()
    assert [m.data for m in replies if isinstance(m, frontend.CopyData)] == [b"1\n", b"22\n"]
    assert CommandComplete("COPY 2") in replies


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frontend.copy_fail("why not"), "57014"),
        (frontend.copy_data(b"bad") + frontend.copy_data(b"more") + frontend.COPY_DONE, "22P04"),
        (frontend.query("SELECT 1"), "08P01"),
    ],
)
def test_failed_copy_sends_one_error_and_discards_the_remaining_data(
    raw: Raw, data: bytes, code: str
) -> None:
    raw.send(frontend.query("CREATE TABLE t (a)"), frontend.query("COPY t FROM STDIN"), data)
    assert codes(raw.until_ready(2)) == [code]
    raw.send(frontend.query("SELECT 1"))
    assert DataRow([b"1"]) in raw.until_ready()


def test_client_that_sends_without_reading_gets_backpressure(server: Serving, raw: Raw) -> None:
    """The server stops reading from a client's socket while its queue of incoming messages is full.

    The test fills the queue behind a query that hangs. Once that query is canceled, the server answers the queued ones.
    """
    raw.send(frontend.query("SELECT hang()"))
    server.call(lambda: _until(lambda: server.sessions[0].hanging.is_set()))
    query = frontend.query("SELECT '" + "x" * 60_000 + "'")
    raw.sock.settimeout(0.2)
    sent = 0
    with pytest.raises(TimeoutError):
        while True:
            sent += raw.sock.send(query[sent % len(query) :])  # resume after a partial send
    assert sent > QUEUE_BYTES_MAX
    raw.sock.settimeout(BOUND_S)
    server._loop.call_soon_threadsafe(server.sessions[0].cancel)
    replies = raw.until_ready(sent // len(query))
    assert sum(isinstance(message, DataRow) for message in replies) >= sent // len(query) - 1


@pytest.mark.slow
def test_large_result_arrives_complete_and_in_order(raw: Raw) -> None:
    count = 40_000
    series = f"WITH RECURSIVE s(a) AS (SELECT 1 UNION ALL SELECT a + 1 FROM s WHERE a < {count})"
    raw.send(frontend.query(f"{series} SELECT a, '{'y' * 200}' FROM s"))
    replies = raw.until_ready()
    values = [m.values[0] for m in replies if isinstance(m, DataRow)]
    assert values == [b"%d" % number for number in range(1, count + 1)]


@pytest.mark.slow
@pytest.mark.parametrize("result_bytes", [1_000_000, 10_000])
def test_multi_statement_query_pauses_while_the_client_does_not_read(
    server: Serving, raw: Raw, result_bytes: int
) -> None:
    """The server must wait for a slow client between statements as well as between rows. Otherwise a query with many
    one-row statements could buffer unlimited output.
    """
    ran, count = _record_statements(server.sessions[0]), 20_000_000 // result_bytes
    raw.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    raw.send(frontend.query(f"SELECT hex(zeroblob({result_bytes // 2}));" * count))
    (connection,) = server.server._connections.values()
    server.call(lambda: _until(lambda: connection.stream._drained is not None or len(ran) == count))
    assert len(ran) < count
    assert sum(isinstance(message, DataRow) for message in raw.until_ready()) == count


def test_graceful_shutdown_closes_idle_connections_at_once_and_busy_ones_after_their_transaction(
    server: Serving,
) -> None:
    with Raw(server.port) as idle, Raw(server.port) as busy:
        busy.send(frontend.query("BEGIN"))
        busy.until_ready()
        draining = asyncio.run_coroutine_threadsafe(server.server.drain(BOUND_S), server._loop)
        assert codes(idle.until_ready()) == ["57P01"]
        busy.send(frontend.query("COMMIT"))
        replies = busy.until_ready(2)
        assert CommandComplete("COMMIT") in replies
        assert codes(replies) == ["57P01"]
        draining.result(BOUND_S)
    with pytest.raises(OSError):
        Raw(server.port)


@pytest.mark.parametrize(
    ("begun", "answer", "rest"),
    [
        (
            frontend.query("COPY t FROM STDIN"),
            backend.CopyResponse,
            frontend.copy_data(b"1\n") + frontend.COPY_DONE,
        ),
        (extended("INSERT INTO t VALUES (1)") + frontend.FLUSH, CommandComplete, frontend.SYNC),
    ],
    ids=["copy", "batch"],
)
def test_graceful_shutdown_waits_for_a_running_copy_or_pipeline(
    server: Serving, begun: bytes, answer: type, rest: bytes
) -> None:
    """A graceful shutdown must treat a session in a COPY or a pipeline as busy, although its transaction status is
    idle.
    """
    with Raw(server.port) as idle, Raw(server.port) as busy:
        busy.send(frontend.query("CREATE TABLE t (a)"))
        busy.until_ready()
        busy.send(begun)
        assert any(isinstance(message, answer) for message in busy.read())
        draining = asyncio.run_coroutine_threadsafe(server.server.drain(BOUND_S), server._loop)
        assert codes(idle.until_ready()) == ["57P01"]
        busy.send(rest)
        replies = busy.until_ready(2)
        assert ReadyForQuery("I") in replies
        assert codes(replies) == ["57P01"]
        draining.result(BOUND_S)


def test_closing_the_server_sends_an_admin_shutdown_error_to_a_client_in_a_transaction(
    server: Serving,
) -> None:
    with Raw(server.port) as busy:
        busy.send(frontend.query("BEGIN"))
        busy.until_ready()
        server.call(server.server.close)
        assert codes(busy.until_ready()) == ["57P01"]
    assert server.sessions[0].closed


def test_psycopg_can_use_pipelines_prepared_statements_and_error_positions(server: Serving) -> None:
    where = f"host=127.0.0.1 port={server.port} user=root dbname=defaultdb"
    with psycopg.connect(where, autocommit=True, prepare_threshold=1) as conn:
        for number in range(5):
            assert conn.execute("SELECT %s", (str(number),)).fetchone() == (str(number),)
        with conn.pipeline():
            results = [conn.execute("SELECT 4") for _ in range(50)]
            assert [cursor.fetchone() for cursor in results] == [(4,)] * 50
        with pytest.raises(psycopg.errors.SyntaxError) as caught:
            conn.execute("SELEC")
        assert caught.value.diag.statement_position == "1"
        assert conn.execute("SELECT 1").fetchone() == (1,)


def test_server_keeps_running_after_garbage_input(server: Serving) -> None:
    for data in (b"GET / HTTP/1.1\r\n\r\n", b"\0" * 64, b"\xff" * 64, frontend.startup({"user": "root"})[:9]):
        with Raw(server.port, start=False) as client:
            client.send(data)
            client.sock.shutdown(socket.SHUT_WR)
            assert all(isinstance(m, ErrorResponse | Malformed) for m in client.until_ready())
    with Raw(server.port) as client:
        client.send(frontend.query("SELECT 1"))
        assert DataRow([b"1"]) in client.until_ready()
