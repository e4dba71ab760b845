"""Whatever a session can hold counts against the node's budget, and a shortage falls on the largest role (rule A5)."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.pgwire.raw_client import Raw
from tests.support.waiting import wait_until
from txndb.exceptions import DiskFullError
from txndb.memory.budget import MemoryBudget, MemoryKind, MemoryPlan
from txndb.pgwire import frontend
from txndb.pgwire.backend import ErrorResponse, NoticeResponse, NotificationResponse
from txndb.server import embedded
from txndb.server.disk.scratch import FileScratch
from txndb.storage import extent_map as extents

KB = 1024
WORKING_BYTES = 4096 * KB
HALF_OF_IT = f"SELECT length(repeat('y', {WORKING_BYTES // 2 - 200 * KB}))"


class Server(embedded.Embedded):
    """A node with little working memory, and a role without privileges."""

    budget: MemoryBudget

    def __init__(self) -> None:
        super().__init__(None, print)
        self._memory = MemoryPlan(working_bytes=WORKING_BYTES)
        self.clients: list[Raw] = []

    async def _open_node(self, environment: Any) -> Any:
        node = await super()._open_node(environment)
        self.budget = node.memory
        return node

    @property
    def held_bytes(self) -> int:
        """The counted memory without large values, which are released only once a second."""
        return self.budget.bytes - self.budget.bytes_by_kind[MemoryKind.VALUE]

    def client(self, user: str = "report") -> Raw:
        self.clients.append(Raw(self, user))
        return self.clients[-1]


@pytest.fixture(scope="module")
def _server() -> Iterator[Server]:
    with Server() as server, pytest.MonkeyPatch.context() as patch:
        # The tests fill the budget to its last kilobytes. Lists of recent changes would take a share of it that depends
        # on the earlier tests.
        patch.setattr(extents, "LISTED_BYTES_MAX", 0)
        server.start()
        server.client("root").query("CREATE ROLE report LOGIN")
        yield server


@pytest.fixture
def server(_server: Server) -> Iterator[Server]:
    """The node, on which sessions must leave nothing counted, without the help of the garbage collector."""
    gc.disable()
    try:
        yield _server
        while _server.clients:
            _server.clients.pop().sock.close()
        wait_until(lambda: not (_server.budget.holders or _server.budget.scratch_bytes), 10)
        wait_until(lambda: _server.held_bytes < 8 * KB, 10)
    finally:
        gc.enable()


def error_in(replies: list[Any]) -> dict[str, str]:
    return next((reply.fields for reply in replies if isinstance(reply, ErrorResponse)), {})


def run(client: Raw, sql: str) -> str:
    """Run a query, and return the SQLSTATE of its error, if any."""
    return error_in(client.put(frontend.query(sql))).get("C", "")


def last_words(client: Raw) -> dict[str, str]:
    return error_in(client.send_and_wait_for(ErrorResponse))


def _sql(template: str) -> Callable[[int], bytes]:
    return lambda number: frontend.query(template.format(n=number))


def _each(count: int, statement: str) -> Callable[[int], bytes]:
    return _sql(f"DO $$ BEGIN FOR i IN 1..{count} LOOP {statement}; END LOOP; END $$")


WIDE = "repeat('x', 100000 + {n})"
LITERAL = "x" * 100_000
MANY_SETTINGS = "SELECT count(set_config('app.s' || g, '', false)) FROM generate_series(1, 1000) g"
HOLDINGS: dict[str, tuple[str, Callable[[int], bytes], str]] = {
    "large settings": ("", _sql(f"SELECT set_config('app.s{{n}}', {WIDE}, false) = ''"), "settings"),
    "many settings": (
        "",
        _sql(
            "SELECT count(set_config(repeat('x', 2000) || '{n}.' || g, '', false)) FROM generate_series(1, 50) g"
        ),
        "settings",
    ),
    "names of local settings": (
        "BEGIN",
        _sql(
            f"DO $$ BEGIN PERFORM set_config('app.' || {WIDE}, NULL, true); "
            "EXCEPTION WHEN undefined_object THEN NULL; END $$"
        ),
        "settings",
    ),
    "settings under savepoints": (
        "BEGIN",
        _sql(f"SAVEPOINT s; SELECT set_config('app.s', {WIDE}, true) = ''"),
        "settings",
    ),
    "savepoints": (f"{MANY_SETTINGS}; BEGIN", _sql("SAVEPOINT a; SAVEPOINT b"), "savepoints"),
    "paused cursors": (
        "BEGIN",
        _sql(f"DECLARE c{{n}} CURSOR FOR SELECT {WIDE} || g FROM generate_series(1, 1) g; MOVE c{{n}}"),
        "cursors and results",
    ),
    "cursors of functions": (
        "BEGIN",
        _sql(
            "DO $$ DECLARE c refcursor; BEGIN FOR i IN 1..30 LOOP c := NULL; OPEN c FOR SELECT; END LOOP; END $$"
        ),
        "cursors and results",
    ),
    "cursors with hold": (
        "",
        _sql(f"DECLARE c{{n}} CURSOR WITH HOLD FOR SELECT length('{LITERAL}')"),
        "cursors and results",
    ),
    "parameters of portals": (
        "BEGIN",
        lambda n: frontend.parse("", "SELECT $1::text") + frontend.bind(f"p{n}", "", [LITERAL.encode()]),
        "cursors and results",
    ),
    "rows of portals": (
        "BEGIN",
        lambda n: (
            frontend.parse("", "SELECT repeat('x', 1000) || g FROM generate_series(1, 100) g")
            + frontend.bind(f"p{n}", "", [])
            + frontend.execute(f"p{n}", 1)
        ),
        "cursors and results",
    ),
    "Parse messages": ("", lambda n: frontend.parse(f"s{n}", f"SELECT '{LITERAL}'"), "prepared statements"),
    "PREPARE": ("", _sql(f"PREPARE s{{n}} AS SELECT '{LITERAL}'"), "prepared statements"),
    "channels": (
        "",
        lambda n: frontend.query("; ".join(f"LISTEN c{n}_{i}" for i in range(200))),
        "notifications",
    ),
    "pending notifications": (
        "BEGIN",
        _each(15, "PERFORM pg_notify('c{n}_' || i, repeat('x', 7000))"),
        "notif",
    ),
    "temporary objects": (
        "",
        _sql(f"CREATE TEMP TABLE t{{n}} (v text DEFAULT '{LITERAL}')"),
        "temporary objects",
    ),
}
"""How a session begins, the request with which it adds to what it holds, and what it is told that it held."""


def _add(client: Raw, request: bytes) -> str:
    return error_in(client.put(request if request[:1] == b"Q" else request + frontend.SYNC)).get("C", "")


@pytest.mark.slow
@pytest.mark.parametrize("name", HOLDINGS)
def test_session_that_accumulates_too_much_gets_an_error_and_continues(server: Server, name: str) -> None:
    beginning, request, _ = HOLDINGS[name]
    client = server.client()
    if name == "channels":  # They are too small to fill the budget quickly.
        _hold_setting(client, WORKING_BYTES - 200 * KB)
    run(client, beginning)
    code = ""
    for number in range(100):
        code = _add(client, request(number))
        # The node's periodic check would end an idle session that has overdrawn the budget.
        assert server.held_bytes <= WORKING_BYTES
        if code:
            break
    assert code == "53200"
    assert [run(client, sql) for sql in ("ROLLBACK", "DISCARD ALL", HALF_OF_IT)] == [""] * 3


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(HOLDINGS.keys() - {"channels"}))
def test_idle_session_that_holds_the_most_ends_when_another_role_needs_memory(
    server: Server, name: str
) -> None:
    beginning, request, held = HOLDINGS[name]
    holder = server.client()
    run(holder, beginning)
    for number in range(100):
        if server.held_bytes < 0.6 * WORKING_BYTES:
            assert not _add(holder, request(number))
    assert not run(server.client("root"), HALF_OF_IT)
    error = last_words(holder)
    assert (error["S"], error["C"]) == ("FATAL", "53200")
    assert held in error["D"].split(", ")[1]


def _hold_setting(client: Raw, size: int) -> None:
    part = f"set_config('app.s' || g, repeat('x', {size // 20}), false)"
    assert not run(client, f"SELECT count({part}) FROM generate_series(1, 20) g")


def test_shortage_falls_on_the_role_with_the_most_although_another_session_is_larger(server: Server) -> None:
    holders = [server.client() for _ in range(8)]
    for number, holder in enumerate(holders):
        _hold_setting(holder, 300 * KB + 10 * KB * number)
    assert not run(server.client("root"), HALF_OF_IT)
    assert last_words(holders[-1])["C"] == "53200"
    assert not any(run(holder, "SELECT") for holder in holders[:-2])


def test_request_that_can_never_fit_ends_no_session(server: Server) -> None:
    holders = [server.client() for _ in range(3)]
    for holder in holders:
        _hold_setting(holder, 1200 * KB)
    assert run(server.client("root"), f"SELECT length(repeat('y', {3300 * KB}))") == "53200"
    assert not any(run(holder, "SELECT") for holder in holders)


def test_busy_session_loses_its_statement_first_and_ends_if_that_has_freed_nothing(server: Server) -> None:
    holder = server.client()
    other = server.client("root")
    _hold_setting(holder, 2600 * KB)
    for severity in ("ERROR", "FATAL"):
        holder.sock.sendall(frontend.query("SELECT pg_sleep(600)"))
        wait_until(
            lambda: other.query("SELECT FROM pg_stat_activity WHERE usename = 'report' AND state = 'active'")
        )
        assert not run(other, HALF_OF_IT)
        error = last_words(holder)
        assert (error["S"], error["C"]) == (severity, "53200")


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "DO $$ BEGIN FOR i IN 1..100 LOOP RAISE NOTICE '%', repeat('x', 100000); END LOOP; END $$",
        "SELECT count(pg_advisory_unlock(1)) FROM generate_series(1, 10000)",
    ],
)
def test_statement_that_raises_too_many_notices_fails_and_sends_those_that_fit(
    server: Server, statement: str
) -> None:
    replies = server.client().put(frontend.query(statement))
    assert error_in(replies)["C"] == "53200"
    assert any(isinstance(reply, NoticeResponse) for reply in replies)


def test_advisory_locks_count_against_the_budget(server: Server) -> None:
    client = server.client()
    _hold_setting(client, WORKING_BYTES - 25 * KB)
    assert run(client, "SELECT count(pg_advisory_lock(g)) FROM generate_series(1, 100) g") == "53200"


@pytest.mark.slow
def test_listener_whose_notifications_do_not_fit_loses_its_connection(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Each sending statement overdraws the full budget for a moment. A periodic check then would end the listener.
    monkeypatch.setattr(server.budget, "relieve", lambda: None)
    listener = server.client()
    sender = server.client("root")
    listener.query("LISTEN c")
    listener.query("BEGIN")
    for _ in range(8):
        assert not run(sender, "SELECT pg_notify('c', repeat('x', 7000) || g) FROM generate_series(1, 30) g")
    _hold_setting(listener, 2300 * KB)
    for _ in range(8):
        assert not run(sender, "SELECT pg_notify('c', repeat('x', 7000) || g) FROM generate_series(1, 30) g")
    replies = listener.send_and_wait_for(ErrorResponse, frontend.query("COMMIT"))
    assert 0 < sum(isinstance(reply, NotificationResponse) for reply in replies) < 480
    error = error_in(replies)
    assert (error["S"], error["C"]) == ("FATAL", "57P02")


def test_sessions_count_a_shared_syntax_tree_once_and_not_after_deallocate(server: Server) -> None:
    sql = f"SELECT {', '.join(f'$1::int + {number} > 0' for number in range(100))}"
    by_kind = server.budget.bytes_by_kind
    clients = [server.client() for _ in range(2)]
    _add(clients[0], frontend.parse("s", sql))
    first_bytes = by_kind[MemoryKind.PREPARED_STATEMENTS]
    _add(clients[1], frontend.parse("s", sql))
    assert by_kind[MemoryKind.PREPARED_STATEMENTS] < 1.3 * first_bytes
    for client in clients:
        run(client, "DEALLOCATE s")
    assert not by_kind[MemoryKind.PREPARED_STATEMENTS]


def test_unfinished_message_counts_against_the_budget(server: Server) -> None:
    client = server.client()
    sender = threading.Thread(
        target=_send_quietly, args=(client, frontend.query("x" * 2 * WORKING_BYTES)[:-1])
    )
    sender.start()
    assert "network buffers" in last_words(client)["D"]
    sender.join()


def _send_quietly(client: Raw, data: bytes) -> None:
    try:
        client.sock.sendall(data)
    except OSError:
        return


def test_session_with_an_unread_result_ends_when_another_role_needs_memory(server: Server) -> None:
    client = server.client()
    client.sock.sendall(frontend.query("SELECT repeat('x', 100000) || g FROM generate_series(1, 30) g"))
    wait_until(lambda: server.held_bytes > 0.6 * WORKING_BYTES, 10)
    assert not run(server.client("root"), HALF_OF_IT)
    wait_until(lambda: server.held_bytes < 64 * KB, 10)


SPILLED = "DECLARE c{} CURSOR WITH HOLD FOR SELECT repeat('x', 100000) || g FROM generate_series(1, 8) g"


@pytest.mark.slow
def test_idle_cursors_spill_all_their_rows_and_share_one_file_descriptor(server: Server) -> None:
    client = server.client()
    before = len(os.listdir("/dev/fd"))
    assert not any(run(client, SPILLED.format(number)) for number in range(40))
    assert len(os.listdir("/dev/fd")) <= before + 1
    assert server.held_bytes < WORKING_BYTES // 2
    assert [row[0][-2:] for row in client.query("FETCH ALL c17")] == [b"x%d" % g for g in range(1, 9)]


def test_shortage_of_scratch_space_falls_on_the_role_with_the_most(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_now = FileScratch.write_now

    def write_to_small_disk(self: FileScratch, data: bytes, *, from_reserve: bool = False) -> int:
        if server.budget.scratch_bytes.total() > 4000 * KB and not from_reserve:
            raise DiskFullError("no disk space is left for temporary files")
        return write_now(self, data)

    monkeypatch.setattr(FileScratch, "write_now", write_to_small_disk)
    holder = server.client()
    assert [run(holder, SPILLED.format(number)) for number in range(6)][4:] == ["", "53100"]
    assert not run(server.client("root"), SPILLED.format(0))
    error = last_words(holder)
    assert (error["S"], error["C"]) == ("FATAL", "53100")
    assert "temporary files" in error["D"]


@pytest.mark.slow
@pytest.mark.parametrize(("max_rows", "code", "stored_count"), [(1000, "53200", 0), (5, "", 1200)])
def test_statement_whose_returned_rows_do_not_fit_does_not_commit(
    server: Server, max_rows: int, code: str, stored_count: int
) -> None:
    client = server.client("root")
    client.query("CREATE TABLE returned (i int PRIMARY KEY)")
    insert = "INSERT INTO returned SELECT generate_series(1, 1200) RETURNING repeat('x', 6000) || i"
    request = frontend.parse("", insert) + frontend.bind("", "", []) + frontend.execute("", max_rows)
    outcome = _add(client, request), len(client.query("TABLE returned"))
    client.query("DROP TABLE returned")
    assert outcome == (code, stored_count)
