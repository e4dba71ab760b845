"""Statements with a sampled `traceparent` are exported to a collector on loopback."""

import re
import secrets
from urllib.request import urlopen

import psycopg
import pytest

from tests.support.server.otlp import Receiver
from tests.support.sql.harness import new_session, run_async
from tests.support.waiting import wait_until
from txndb.server.config import ConfigError, parse_otlp_endpoint
from txndb.server.traces.statements import STEPS_MAX
from txndb.server.traces.traceparent import sampled_parent
from txndb.tools.localcluster import LocalCluster

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
SPAN = "00f067aa0ba902b7"
SAMPLED = f"traceparent='00-{TRACE}-{SPAN}-01'"


@pytest.mark.parametrize(
    ("sql", "is_sampled"),
    [
        (f"SELECT 1 /*db_driver='psycopg%%3A3',{SAMPLED},tracestate='a%%3Db'*/;\n", True),
        (f"/* {SAMPLED} */ SELECT 1 /* other */", True),
        (f"SELECT '{'x' * 9000}' /*{SAMPLED.replace('-01', '-03')}*/", True),
        (f"SELECT 1 /*{SAMPLED.replace('-01', '-02')}*/", False),
        (f"SELECT 1 /*{SAMPLED.replace(TRACE, '0' * 32)}*/", False),
        (f"SELECT 1 /*{SAMPLED.replace(SPAN, '0' * 16)}*/", False),
        (f"SELECT 1 /*{SAMPLED.replace(SPAN, 'x' * 16)}*/", False),
        (f"SELECT $$/*{SAMPLED}*/$$", False),
        (f"/* a */ SELECT $$/*{SAMPLED}*/$$ /* b */", False),
        (f"/*{SAMPLED}", False),
    ],
    ids=range(10),
)
def test_only_a_valid_sampled_comment_at_either_end_counts(sql, is_sampled):
    assert sampled_parent(sql) == ((int(TRACE, 16), int(SPAN, 16)) if is_sampled else None)


def test_endpoint_must_be_an_http_url():
    assert parse_otlp_endpoint("https://127.0.0.1:1/") == "https://127.0.0.1:1/v1/traces"
    assert parse_otlp_endpoint("http://127.0.0.1:1/own") == "http://127.0.0.1:1/own"
    for text in ("", "127.0.0.1:4318", "grpc://127.0.0.1", "http://", "http://127.0.0.1:port"):
        with pytest.raises(ConfigError):
            parse_otlp_endpoint(text)


def commented(sql, trace=None):
    return f"{sql} /*traceparent='00-{trace or secrets.token_hex(16)}-{secrets.token_hex(8)}-01'*/"


def test_new_comments_add_nothing_to_the_caches_of_syntax_and_plans():
    async def scenario():
        session = await new_session()
        sizes = []
        for _ in range(3):
            await session.execute(commented("SELECT 1 + 2"))
            await session.run_prepared(await session.prepare("", commented("SELECT $1::int") + ";"), [1])
            services = session.services
            sizes.append((len(services.syntax), len(services.normalized), len(services.plans)))
        return sizes

    assert len(set(run_async(scenario()))) == 1


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def node(tmp_path_factory, receiver):
    with LocalCluster(tmp_path_factory.mktemp("traces"), 1, ["--otlp-endpoint", receiver.url]) as cluster:
        with psycopg.connect(cluster.nodes[0].url) as connection:
            connection.execute(
                "CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'sesame')"
            )
        yield cluster.nodes[0]
    assert "Traceback" not in cluster.nodes[0].log_path.read_text()
    assert not any(b"sesame" in body for body in receiver.bodies)


def metric(node, name):
    with urlopen(f"http://{node.info.http}/metrics") as page:
        return float(re.search(rf"^{name}\S* (\S+)$", page.read().decode(), re.MULTILINE)[1])


def statements_of(receiver, trace, count):
    def statements():
        return [span for span in receiver.spans if span.trace == trace and "db.query.text" in span.attributes]

    wait_until(lambda: len(statements()) >= count)
    return statements()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("cursor_factory", [psycopg.Cursor, psycopg.ClientCursor], ids=["extended", "simple"])
def test_sampled_statements_and_their_commit_are_exported_without_values(node, receiver, cursor_factory):
    trace = secrets.token_hex(16)
    with psycopg.connect(node.url, cursor_factory=cursor_factory) as connection:
        for _ in range(2):  # The second round has cached plans, and would take shortcuts.
            connection.execute(commented("UPDATE t SET v = %s WHERE k = 1", trace), ["sesame"])
            connection.execute(commented("SELECT 2", trace).replace("-01'", "-00'"))
            connection.commit()
            connection.execute("SELECT 3")
            connection.commit()
        connection.autocommit = True
        for _ in range(2):
            assert connection.execute(commented("SELECT v FROM t WHERE k = %s", trace), [1]).fetchall() == [
                ("sesame",)
            ]
        with pytest.raises(psycopg.DataError, match="sesame"):
            connection.execute(commented("SELECT v::int FROM t WHERE v = %s", trace), ["sesame"])
        connection.execute(commented("ALTER ROLE postgres PASSWORD NULL; SET a.b = sesame", trace))
        pid = connection.info.backend_pid
    statements = statements_of(receiver, trace, 8)
    assert [span.name for span in statements] == ["UPDATE", "COMMIT"] * 2 + ["SELECT"] * 3 + ["ALTER"]
    assert [span.attributes.get("error.type") for span in statements] == [None] * 6 + ["22P02", None]
    assert {span.attributes["txndb.pid"] for span in statements} == {pid}
    steps = [[step.name for step in receiver.spans if step.parent == span.id] for span in statements]
    assert all(steps[:6]) and any(name.endswith("log round") for name in steps[3])


@pytest.mark.slow
@pytest.mark.process
def test_only_the_longest_steps_of_a_statement_are_exported(node, receiver):
    trace = secrets.token_hex(16)
    loop = "DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE 'SELECT v FROM t WHERE k = ' || i; END LOOP; END $$"
    with psycopg.connect(node.url, autocommit=True) as connection:
        connection.execute(commented(loop, trace))
    (statement,) = statements_of(receiver, trace, 1)
    assert statement.attributes["txndb.steps_omitted"] > 0
    assert sum(span.trace == trace for span in receiver.spans) == 1 + STEPS_MAX


@pytest.mark.slow
@pytest.mark.process
def test_collector_that_hangs_or_refuses_holds_up_neither_statements_nor_the_shutdown(tmp_path):
    with Receiver() as receiver, LocalCluster(tmp_path, 1, ["--otlp-endpoint", receiver.url]) as cluster:
        (node,) = cluster.nodes
        receiver.status = 400
        with psycopg.connect(node.url, autocommit=True) as connection:
            connection.execute(commented("SELECT 1"))
            wait_until(lambda: metric(node, "txndb_trace_exports_failed_total"))
            receiver.may_answer.clear()
            connection.execute(commented("SELECT 1"))
            wait_until(lambda: len(receiver.bodies) == 2)
            while not metric(node, "txndb_traces_skipped_total"):
                for number in range(200):
                    assert connection.execute(commented(f"SELECT {number}")).fetchone() == (number,)
        cluster.close()
        log = node.log_path.read_text()
        assert log.count("traces are dropped") == 1 and "Traceback" not in log
