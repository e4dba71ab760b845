"""Tests that clients receive the same bytes whether or not the server uses its fast path.

The fast path handles all protocol messages of a statement with a cached plan in one step, without creating a portal.
The setting `txndb.batch_statements` turns it on and off. The tests compare results, errors, notices, cancellations and
timeouts.
"""

from __future__ import annotations

import gc
import random
import socket
import sys
import threading
import traceback
from collections import deque
from contextlib import ExitStack

import pytest

from txndb.clock import Clock
from txndb.exceptions import InternalError, RetryError
from txndb.pgwire import frontend
from txndb.primitives.metric_labels import labeled
from txndb.resources.scheduler import Scheduler
from txndb.server.embedded import open_embedded
from txndb.server.pg.stream import PgStream
from txndb.sql.executor.by_key.rows import RowsCompiler
from txndb.sql.executor.by_key.run import KeyedRun
from txndb.sql.executor.context import ExecContext
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.portals import Portal
from txndb.sql.session.shortcuts.at_once import AtOnce
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement
from txndb.sql.session.shortcuts.routing import Route, Router
from txndb.sql.session.shortcuts.starter import Starter

pytestmark = pytest.mark.slow

SYNC = b"S\0\0\0\4"
SCHEMA = """CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (0), (1), (2);
    CREATE TABLE t (k int PRIMARY KEY, name text UNIQUE, v int NOT NULL DEFAULT 3 CHECK (v < 7),
        parent int REFERENCES parent, id serial, twice int GENERATED ALWAYS AS (2 * v) STORED);
    CREATE INDEX ON t (v); CREATE TABLE heap (a int, b int)"""
STATEMENTS = (
    "SELECT * FROM t WHERE k = $1",
    "SELECT k, 6 / (v - $2::int) FROM t WHERE name = $1 LIMIT 1",
    "SELECT t.id, p.id FROM t JOIN parent p ON p.id = parent WHERE k = $1",
    "SELECT to_tsquery('english', 'the & ' || 'a' || name) FROM t WHERE k = $1",
    "INSERT INTO t (k, name, parent) VALUES ($1, $2, $3) RETURNING *",
    "INSERT INTO t (k, v) VALUES ($1, $2), ($3, 1) RETURNING id",
    "INSERT INTO t (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = t.v + excluded.v RETURNING v",
    "INSERT INTO t (k, name) VALUES ($1, $2) ON CONFLICT DO NOTHING",
    "INSERT INTO heap VALUES ($1, 4 / $2)",
    "UPDATE t SET v = v + $2 WHERE k = $1 RETURNING twice",
    "UPDATE t SET k = $2, parent = $3 WHERE name = $1",
    "UPDATE t SET name = $2 WHERE k = $1 AND v > 1",
    "DELETE FROM t WHERE k = $1 RETURNING name",
    "BEGIN",
    "COMMIT",
)
BEGIN, COMMIT = STATEMENTS.index("BEGIN"), STATEMENTS.index("COMMIT")
IN_BLOCK = (
    frontend.execute("") + SYNC,
    frontend.describe("P", "") + SYNC,
    frontend.close("P", "") + SYNC,
    frontend.bind("open", "s0", [b"1"]) + SYNC,
    frontend.execute("open") + SYNC,
    frontend.query("SAVEPOINT s"),
    frontend.query("ROLLBACK TO s"),
    frontend.query("SET LOCAL bytea_output = escape"),
    frontend.query("ALTER TABLE t ADD COLUMN IF NOT EXISTS extra int DEFAULT 1"),
)
BETWEEN = (
    "SET default_transaction_isolation = 'read committed'",
    "RESET default_transaction_isolation",
    "ALTER TABLE t ADD COLUMN IF NOT EXISTS extra int DEFAULT 1",
    "ALTER TABLE t DROP COLUMN IF EXISTS extra",
    "SELECT currval('t_id_seq')",
    "BEGIN; SELECT 1; COMMIT",
)


class Client:
    def __init__(self, stack, node, batching):
        self.socket = stack.enter_context(node.connect())
        self.socket.settimeout(30)
        self.reader = stack.enter_context(self.socket.makefile("rb"))
        self.socket.sendall(frontend.startup({"user": "root", "txndb.batch_statements": batching}))
        self.key = dict(self.answer())[b"K"]

    def answer(self):
        messages = []
        while not messages or messages[-1][0] != b"Z":
            kind = self.reader.read(1)
            assert kind, messages
            messages.append((kind, self.reader.read(int.from_bytes(self.reader.read(4)) - 4)))
        return messages

    def ask(self, *requests):
        self.socket.sendall(b"".join(requests))
        return [self.answer() for _ in requests]


@pytest.fixture
def pair():
    """Yield an exit stack, two identical embedded nodes, and one client for each node.

    Only the first client uses the fast path (`txndb.batch_statements = on`).
    """
    with ExitStack() as stack:
        nodes = [stack.enter_context(open_embedded(None)) for _ in range(2)]
        clients = [Client(stack, node, setting) for node, setting in zip(nodes, ("on", "off"), strict=True)]
        for client in clients:
            client.ask(frontend.query(SCHEMA))
            client.ask(*(frontend.parse(f"s{at}", sql) + SYNC for at, sql in enumerate(STATEMENTS)))
        yield stack, nodes, clients


def metrics_of(node):
    session = next(iter(node._pg._connections.values()))._session
    return session.services.statements.metrics()


def batched_count(node):
    return metrics_of(node)["txndb_statements_batched_total"]


def draw_request(rng):
    if rng.random() < 0.04:
        return frontend.query(rng.choice(BETWEEN))
    return request_for(rng, rng.randrange(BEGIN))


def request_for(rng, at):
    sql = STATEMENTS[at]
    values = [rng.choice("0112233456x_") for _ in range(sum(f"${n}" in sql for n in (1, 2, 3)))]
    way = rng.choice(("text", "unnamed", "named"))
    if way == "text":
        for number, value in enumerate(values, 1):
            sql = sql.replace(f"${number}", "NULL" if value == "_" else f"'{value}'")
        return frontend.query(sql)
    params = [None if value == "_" else value.encode() for value in values]
    return b"".join(
        (
            frontend.parse("", sql) * (way == "unnamed"),
            frontend.bind("", "" if way == "unnamed" else f"s{at}", params, (), (rng.randrange(2),)),
            frontend.describe("P", "") * rng.randrange(2),
            frontend.execute("", rng.choice((0, 0, 0, 1, 5))),
            SYNC,
        )
    )


def test_fast_path_matches_the_regular_path_on_random_statements_and_pipelines(pair):
    _, nodes, (fast, regular) = pair
    rng = random.Random(1)
    for _ in range(300):
        requests = [draw_request(rng) for _ in range(rng.choice((1, 1, 4)))]
        assert fast.ask(*requests) == regular.ask(*requests), requests
    everything = frontend.query("TABLE t; SELECT * FROM heap ORDER BY a, b")
    assert fast.ask(everything) == regular.ask(everything)
    assert batched_count(nodes[0]) > 200
    assert batched_count(nodes[1]) == 0


@pytest.mark.parametrize("is_saturated", [False, True])
def test_fast_path_matches_the_regular_path_on_random_transaction_blocks(pair, monkeypatch, is_saturated):
    _, _, (fast, regular) = pair
    if is_saturated:
        monkeypatch.setattr(Scheduler, "may_run", lambda *_: False)
    tried = []
    start = Starter.start

    def record_route(starter, pending, on_done):
        tried.append(pending.route)
        return start(starter, pending, on_done)

    monkeypatch.setattr(Starter, "start", record_route)
    rng = random.Random(2)
    for _ in range(120):
        requests = [request_for(rng, BEGIN), frontend.query("SAVEPOINT s")]
        for _ in range(rng.randrange(6)):
            is_statement = rng.random() < 0.7
            requests.append(request_for(rng, rng.randrange(COMMIT)) if is_statement else rng.choice(IN_BLOCK))
        requests += [request_for(rng, COMMIT), rng.choice(IN_BLOCK[:2])]
        for part in [requests] if rng.randrange(2) else [[one] for one in requests]:
            assert fast.ask(*part) == regular.ask(*part), requests
    everything = frontend.query("TABLE t; SELECT * FROM heap ORDER BY a, b")
    assert fast.ask(everything) == regular.ask(everything)
    assert tried.count(Route.IN_BLOCK) > 150


@pytest.mark.parametrize("in_block", [False, True])
def test_fast_path_runs_statements_from_the_socket_callback_without_a_new_portal_or_execution_context(
    pair, monkeypatch, in_block
):
    _, _, (client, _) = pair
    requests = [
        frontend.bind("", f"s{at}", params) + frontend.execute("") + SYNC
        for at, params in ((0, [b"1"]), (9, [b"1", b"0"]))
    ]
    client.ask(frontend.query("INSERT INTO t (k) VALUES (1)"), *requests)
    if in_block:
        client.ask(frontend.query("BEGIN"))
    owner, name = (KeyedRun, "call") if in_block else (BatchedStatement, "start")
    allocated, callers, start = [], [], getattr(owner, name)

    def record_callers(*args):
        callers.append({frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._getframe())})
        return start(*args)

    with monkeypatch.context() as patch:
        # On a busy machine, admission control would defer statements to a later iteration of the event loop.
        patch.setattr(Scheduler, "may_run", lambda *_: True)
        patch.setattr(owner, name, record_callers)
        for kind in (ExecContext, Portal):
            patch.setattr(kind, "__init__", lambda self, *_: allocated.append(self))
        for request in requests * 5:
            assert b"C" in dict(client.ask(request)[0])
    assert not allocated
    # The first request may arrive while the connection's task is still running.
    assert ["data_received" in names for names in callers[1:]] == [True] * 9


def test_queued_statement_of_a_block_runs_in_the_schedulers_callback_without_a_task(pair, monkeypatch):
    _, _, (client, _) = pair
    update = frontend.bind("", "s9", [b"1", b"0"]) + frontend.execute("") + SYNC
    client.ask(frontend.query("INSERT INTO t (k) VALUES (1)"), frontend.query("BEGIN"), update)
    callers, call = [], KeyedRun.call

    def record_callers(run):
        callers.append({frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._getframe())})
        return call(run)

    monkeypatch.setattr(Scheduler, "may_run", lambda *_: False)
    monkeypatch.setattr(KeyedRun, "call", record_callers)
    for answer in client.ask(update) + client.ask(update, update):
        assert dict(answer)[b"C"] == b"UPDATE 1\0"
    assert [names & {"_turn", "_run_message_loop"} for names in callers] == [{"_turn"}] * 3


@pytest.mark.parametrize("ending", ["timeout", "cancel", "disconnect"])
def test_statement_of_a_block_can_be_interrupted_in_the_admission_queue(pair, monkeypatch, ending):
    stack, (node, _), (client, _) = pair
    watcher = Client(stack, node, "on")
    update = frontend.bind("", "s9", [b"1", b"1"]) + frontend.execute("") + SYNC
    client.ask(frontend.query("INSERT INTO t (k) VALUES (1)"), frontend.query("BEGIN"), update)
    if ending == "timeout":
        client.ask(frontend.query("SET LOCAL statement_timeout = 30"))
    pid = int.from_bytes(client.key[:4])
    stuck_flow = node._pg._connections[pid]._session.context.flow
    queued, enqueue = threading.Event(), Scheduler.enqueue

    def never_start_stuck_flow(scheduler, flow, start):
        if flow is not stuck_flow:
            return enqueue(scheduler, flow, start)
        flow.queue, flow.start = deque([flow]), start
        return queued.set()

    monkeypatch.setattr(Scheduler, "may_run", lambda *_: False)
    monkeypatch.setattr(Scheduler, "enqueue", never_start_stuck_flow)
    client.socket.sendall(update)
    assert queued.wait(30)
    if ending == "disconnect":
        client.socket.shutdown(socket.SHUT_RDWR)
    else:
        if ending == "cancel":
            watcher.ask(frontend.query(f"SELECT pg_cancel_backend({pid})"))
        answer = dict(client.answer())
        assert b"C57014" in answer[b"E"]
        assert answer[b"Z"] == b"E"
    (answer,) = watcher.ask(frontend.query("SELECT v FROM t WHERE k = 1 FOR UPDATE"))
    assert dict(answer)[b"D"].endswith(b"3")
    assert stuck_flow.queue is None


@pytest.mark.quick
def test_last_fast_path_statement_of_a_pipeline_does_not_wake_the_connections_asyncio_task(pair, monkeypatch):
    """When the last statement of a pipeline finishes on the fast path, the connection's asyncio task must stay
    suspended.

    The socket's callback can start a statement on the fast path only while that task is suspended. If it were running
    when the client's next statement arrived, that statement and all later ones would miss the fast path.
    """
    _, _, (client, _) = pair
    select = frontend.bind("", "s0", [b"1"]) + frontend.execute("") + SYNC
    client.ask(select, SYNC)
    woken, release = [], PgStream.release

    def record_wakeup(stream, handled):
        release(stream, handled)
        woken.append(stream._waiter.done())

    monkeypatch.setattr(PgStream, "release", record_wakeup)
    client.ask(select, select)
    client.ask(SYNC)  # Wait for the release, which happens after the reply is sent.
    assert woken == [True, False]


def test_error_in_the_parse_of_a_cached_statement_fails_the_block_and_keeps_the_connection(pair, monkeypatch):
    _, _, (client, _) = pair
    request = frontend.parse("", "SELECT count(*) FROM pg_class") + frontend.bind("", "", [])
    request += frontend.execute("") + SYNC
    for message in (request, request, frontend.query("BEGIN READ ONLY"), frontend.query("SELECT 1")):
        client.ask(message)
    with monkeypatch.context() as patch:
        patch.setattr(Clock, "within_bound", lambda clock: False)
        (answer,) = client.ask(request)
    assert b"C57P03" in dict(answer)[b"E"]
    assert answer[-1] == (b"Z", b"E")
    assert client.ask(frontend.query("ROLLBACK"))[0][-1] == (b"Z", b"I")


def test_repeated_unnamed_statement_follows_changes_of_its_table_and_of_the_search_path(pair):
    _, _, (fast, regular) = pair
    select = frontend.parse("", STATEMENTS[0]) + frontend.bind("", "", [b"1"])
    select += frontend.describe("P", "") + frontend.execute("") + SYNC
    for change in (
        "INSERT INTO t (k) VALUES (1)",
        "BEGIN",
        "ALTER TABLE t ADD extra int DEFAULT 5",
        "ROLLBACK",
        "CREATE SCHEMA other; CREATE TABLE other.t AS SELECT 1 AS k; SET search_path = other",
        "DROP TABLE t",
    ):
        for request in (frontend.query(change), select, select, select):
            assert fast.ask(request) == regular.ask(request), change


def test_idle_session_timeout_starts_after_a_fast_path_statement_completes(pair):
    _, _, (client, _) = pair
    select = frontend.bind("", "s0", [b"1"]) + frontend.execute("") + SYNC
    client.ask(frontend.query("SET idle_session_timeout = 50"), select, select)
    assert b"C57P05" in client.reader.read()


@pytest.mark.parametrize(
    "first",
    ["SELECT 1", "BEGIN"],
)
def test_fast_path_matches_the_regular_path_when_a_primary_key_lookup_streams_a_large_result(pair, first):
    _, _, (fast, regular) = pair
    keys = ", ".join(map(str, range(900)))
    requests = [
        frontend.query("CREATE TABLE wide (k int PRIMARY KEY, v text)"),
        frontend.query("INSERT INTO wide SELECT g, repeat('x', 20000) || g FROM generate_series(0, 899) g"),
        frontend.query(first),
        frontend.query(f"SELECT k, v FROM wide WHERE k = ANY ('{{{keys}}}') LIMIT 1000"),
    ]
    answers = fast.ask(*requests)
    assert dict(answers[-1])[b"C"] == b"SELECT 900\0"
    assert answers == regular.ask(*requests)


def test_idle_session_frees_the_memory_of_its_last_result(pair):
    _, _, (client, _) = pair
    query = frontend.query("SELECT repeat(name, 1000003) FROM t WHERE k = 1")
    client.ask(frontend.query("INSERT INTO t (k, name) VALUES (1, 'x')"), query, query)
    client.ask(SYNC)
    gc.collect()
    assert not [
        one for one in gc.get_objects() if type(one) is BatchedStatement and "repeat" in one.source.text
    ]


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize("ending", ["statement_timeout = 30", "lock_timeout = 30", "cancel"])
def test_fast_path_matches_the_regular_path_when_a_lock_wait_is_interrupted(pair, ending, in_block):
    stack, nodes, clients = pair
    update = frontend.bind("", "s9", [b"1", b"1"]) + frontend.describe("P", "") + frontend.execute("") + SYNC
    answers = []
    for node, client in zip(nodes, clients, strict=True):
        holder, watcher = Client(stack, node, "off"), Client(stack, node, "off")
        client.ask(frontend.query("INSERT INTO t (k) VALUES (1)"), update)
        holder.ask(frontend.query("BEGIN; SELECT FROM t FOR UPDATE"))
        if in_block:
            client.ask(frontend.query("BEGIN"))
        if ending == "cancel":
            client.socket.sendall(update)
            pid = int.from_bytes(client.key[:4])
            cancel = (
                f"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid = {pid} AND state = 'active'"
            )
            while b"D" not in dict(watcher.ask(frontend.query(cancel))[0]):
                pass
            ended = client.answer()
        else:
            _, ended, _ = client.ask(frontend.query(f"SET {ending}"), update, frontend.query("RESET ALL"))
        holder.ask(frontend.query("COMMIT"))
        # Ignore DETAIL, which contains the id of the other transaction.
        answers.append(([(kind, body.split(b"\0D")[0]) for kind, body in ended], client.ask(update)))
    assert answers[0] == answers[1]
    assert [kind for kind, _ in answers[0][0]] == [b"2", b"T", b"E", b"Z"]


def states_in(answer):
    """Return the SQLSTATEs in an answer, and the transaction status that ends it."""
    return [body.split(b"\0C")[1][:5] for kind, body in answer if kind == b"E"], answer[-1][1]


LOOK_UPS = (
    frontend.query("SELECT * FROM t WHERE k = 1"),
    frontend.bind("", "s0", [b"1"]) + frontend.execute("") + SYNC,
)


@pytest.mark.parametrize(("error", "state"), [(RetryError("aborted"), b"40001"), (KeyError("bug"), b"XX000")])
def test_error_in_the_callback_of_a_socket_fails_only_its_statement(pair, monkeypatch, error, state):
    _, _, (client, _) = pair

    def fail(*_args, **_options):
        raise error

    for step in ((Router, "route"), (AtOnce, "run")):
        for request in LOOK_UPS:
            client.ask(frontend.query("BEGIN"), request)
            with monkeypatch.context() as patch:
                patch.setattr(*step, fail)
                assert states_in(*client.ask(request)) == ([state], b"E")
            assert states_in(client.ask(frontend.query("ROLLBACK"), request)[1]) == ([], b"I")


def test_aborted_transaction_under_snapshot_isolation_gets_40001_for_a_query_by_key(pair):
    stack, (node, _), (older, _) = pair
    older.ask(frontend.query("ALTER ROLE root SET txndb.compatibility = postgres18"))
    younger = Client(stack, node, "on")
    older.ask(frontend.query("BEGIN; SET deadlock_timeout = 1; SELECT 1"))
    younger.ask(frontend.query("BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK heap"), *LOOK_UPS[:1] * 3)
    older.ask(frontend.query("TABLE heap; COMMIT"))
    assert states_in(*younger.ask(LOOK_UPS[0])) == ([b"40001"], b"E")


def insert_of(key):
    return frontend.bind("", "s7", [key, key]) + frontend.execute("")


SHORTCUTS = {
    "batch": ("SELECT", insert_of(b"2") + SYNC),
    "block": ("BEGIN", insert_of(b"2") + SYNC),
    "script": ("SELECT", frontend.query("SELECT; INSERT INTO t (k) VALUES (2)")),
    "set": ("BEGIN", b"".join(insert_of(b"%d" % key) for key in range(2, 12)) + SYNC),
}
"""For each way of running a statement by key: the statement before it, and its request."""


@pytest.mark.parametrize(
    ("shortcut", "owner", "name"),
    [
        ("batch", BatchedStatement, "claim_if_absent"),
        ("batch", Source, "values"),
        ("block", KeyedRun, "claim"),
        ("block", Source, "values"),
        ("script", KeyedRun, "claim"),
        ("script", RowsCompiler, "compile_values"),
        ("set", KeyedRun, "claim"),
    ],
)
def test_internal_error_in_a_shortcut_fails_the_statement(pair, monkeypatch, caplog, shortcut, owner, name):
    """The error occurs only once, so running the statement again in another way would hide it."""
    _, _, (client, _) = pair
    first, request = SHORTCUTS[shortcut]
    client.ask(insert_of(b"1") + SYNC, frontend.query(first))

    def fail_once(*_):
        monkeypatch.undo()
        raise InternalError("injected")

    monkeypatch.setattr(owner, name, fail_once)
    assert states_in(*client.ask(request)) == ([b"XX000"], b"E" if first == "BEGIN" else b"I")
    assert "injected" in caplog.text
    _, rows, retried = client.ask(frontend.query("ROLLBACK"), frontend.query("TABLE t"), request)
    assert dict(rows)[b"C"] == b"SELECT 1\0"
    assert states_in(retried) == ([], b"I")


@pytest.mark.parametrize(("shortcut", "label"), [("batch", "batch"), ("block", "by_key"), ("set", "set")])
def test_statement_that_leaves_a_shortcut_is_counted_with_its_reason(pair, shortcut, label):
    _, (node, _), (client, _) = pair
    first, request = SHORTCUTS[shortcut]
    client.ask(
        frontend.query("ALTER TABLE t ADD CHECK (k <> 2)"), insert_of(b"1") + SYNC, frontend.query(first)
    )
    metric = labeled("txndb_shortcut_exits_total", shortcut=label, reason="error")
    assert metrics_of(node)[metric] == 0
    assert states_in(*client.ask(request))[0] == [b"23514"]
    assert metrics_of(node)[metric] == 1


@pytest.mark.parametrize("max_rows", [0, 1, 2, 3])
def test_statement_that_a_batch_gives_up_keeps_its_row_limit_and_sequence_values(pair, monkeypatch, max_rows):
    _, (node, _), (fast, regular) = pair
    monkeypatch.setattr("txndb.sql.session.shortcuts.batching.statement.WRITE_BYTES_MAX", 0)
    for first, second in ((b"1", b"2"), (b"3", b"4")):
        insert = frontend.bind("", "s5", [first, b"1", second]) + frontend.execute("", max_rows) + SYNC
        requests = insert, frontend.execute("") + SYNC, frontend.query("TABLE t")
        assert fast.ask(*requests) == regular.ask(*requests)
    assert metrics_of(node)[labeled("txndb_shortcut_exits_total", shortcut="batch", reason="unsupported")]
