"""Backups to a mock S3 server. Restores are verified with pg_dump, and a proxy injects HTTP faults."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from base64 import b64encode
from contextlib import closing
from hashlib import sha256
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from urllib.request import Request, urlopen

import psycopg
import pytest

import txndb
from tests.support.sql.dumps import SCRIPT, definitions, restored, rows
from tests.support.waiting import wait_until
from txndb.exceptions import SqlError
from txndb.resources.limits import NodeLimits
from txndb.server.backup_locations import bucket_clients, buckets
from txndb.server.backup_locations.locations import open_location
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoint():
    from moto.server import ThreadedMotoServer

    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    url = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    urlopen(Request(f"{url}/backups", method="PUT")).close()
    yield url
    server.stop()


@pytest.fixture
def bucket(endpoint, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name in ("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT", "AWS_ENDPOINT_URL_STS"):
        monkeypatch.setenv(name, endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    return "s3://backups"


def test_a_missing_s3_object_is_reported_like_a_missing_file(bucket):
    with pytest.raises(SqlError) as caught:
        asyncio.run(open_location(bucket).read("gone"))
    assert caught.value.message == f"could not read {bucket}/gone: No such file or directory"


def test_listing_of_s3_can_begin_after_a_name_and_omits_the_files_in_directories(bucket):
    async def run():
        for name in ("offset/a", "offset/b", "offset/b/c", "offset/d", "offset-other"):
            await open_location(bucket).write(name, b"")
        return await open_location(f"{bucket}/offset").names_after("a")

    assert asyncio.run(run()) == ["b", "d"]


@pytest.mark.process
def test_cluster_backup_in_s3_is_restored_into_a_new_cluster(bucket, tmp_path):
    with LocalCluster(tmp_path / "old", 1) as old, LocalCluster(tmp_path / "new", 1) as new:
        with psycopg.connect(old.nodes[0].url, autocommit=True) as conn:
            conn.execute(
                "CREATE TABLE gone (k serial); DROP TABLE gone; ALTER ROLE root SET work_mem = '7MB'"
            )
            conn.execute(f"BACKUP INTO '{bucket}/all'")
            first = restored(old.nodes[0].url, "first", SCRIPT)
            conn.execute(f"BACKUP INTO LATEST IN '{bucket}/all'")
            with pytest.raises(psycopg.OperationalError, match="NoSuchBucket"):
                conn.execute("BACKUP INTO 's3://missing'")
        with psycopg.connect(new.nodes[0].url, autocommit=True) as conn:
            conn.execute(f"RESTORE FROM LATEST IN '{bucket}/all'")
        copy = new.nodes[0].url.replace("defaultdb", "first")
        assert (definitions(copy), rows(copy)) == (definitions(first), rows(first))
        with psycopg.connect(copy) as conn:
            assert conn.execute("SHOW work_mem").fetchone() == ("7MB",)


@pytest.mark.process
def test_console_and_metrics_tell_a_working_schedule_to_s3_from_a_failing_one(bucket, proxy, tmp_path):
    proxy.refused_paths = re.compile(r"/refused/.*\.data")

    def page(name):
        with urlopen(f"http://{node.info.http}/{name}") as answer:
            return re.sub("<[^>]*>", "", answer.read().decode().replace("</td>", " | "))

    with LocalCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        with psycopg.connect(node.url, autocommit=True) as conn:
            conn.execute("CREATE TABLE t AS SELECT 1")
            create = "CREATE SCHEDULE {} FOR BACKUP INTO '{}' RECURRING '@yearly' "
            create += "WITH SCHEDULE OPTIONS first_run = 'now'"
            conn.execute(create.format("working", f"{bucket}/scheduled"))
            conn.execute(create.format("broken", f"{bucket}/refused"))
        wait_until(
            lambda: re.search(
                r"broken \| failing \| never \|[^|]*403 Forbidden.*working \| active \| \d+ s ago",
                page("jobs"),
            )
        )
        metrics = page("metrics")
        assert (
            'schedule_failing{schedule="broken"} 1' in metrics
            and 'schedule_failing{schedule="working"} 0' in metrics
        )


class Proxy(ThreadingHTTPServer):
    """An HTTP proxy that injects faults in front of the mock S3 server.

    Each item of `faults` fails one request. An item is an HTTP status to return, "hang" (never reply), "stall" (send
    half of the body), "drop" (close the connection) or "lose" (pass the request on, but return 503). Requests
    that match the pattern `refused_paths` get 403.
    """

    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.upstream = upstream
        self.faults = []
        self.refused_paths = None
        self.requests = []
        self.closing = Event()


class ProxyHandler(BaseHTTPRequestHandler):
    def handle_request(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.command, self.headers.get("x-amz-checksum-sha256")))
        fault = self.server.faults.pop(0) if self.server.faults else None
        if self.server.refused_paths and self.server.refused_paths.search(self.path):
            fault = 403
        if isinstance(fault, int):
            self.answer(
                fault, {}, b"<Error><Code>Code</Code><Message>No.</Message><Token>sesame</Token></Error>"
            )
        elif fault == "hang":
            self.server.closing.wait()
        elif fault != "drop":
            with closing(HTTPConnection(self.server.upstream)) as upstream:
                upstream.request(self.command, self.path, body, dict(self.headers))
                response = upstream.getresponse()
                status = 503 if fault == "lose" else response.status
                self.answer(status, dict(response.headers), response.read(), stalls=fault == "stall")

    do_GET = do_PUT = do_POST = do_DELETE = handle_request

    def answer(self, status, headers, body, *, stalls=False):
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if stalls else body)
        if stalls:
            self.server.closing.wait()


@pytest.fixture
def proxy(bucket, monkeypatch):
    with Proxy(os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setattr(buckets, "FIRST_PAUSE_S", 0.001)
        monkeypatch.setattr(buckets, "LONGEST_PAUSE_S", 0.002)
        yield server
        server.closing.set()
        server.shutdown()
        thread.join()


@pytest.mark.quick
def test_s3_upload_carries_a_checksum_and_deletion_uses_a_single_object_request(bucket, proxy):
    async def run():
        location = open_location(bucket)
        await location.write("locked", b"data")
        await location.delete("locked")

    asyncio.run(run())
    assert proxy.requests == [("PUT", b64encode(sha256(b"data").digest()).decode()), ("DELETE", None)]


@pytest.mark.parametrize("refusal", [403, 409])
def test_refused_repetition_of_an_upload_succeeds_only_if_the_store_has_the_content(bucket, proxy, refusal):
    async def run():
        location = open_location(f"{bucket}/once-{refusal}")
        proxy.faults = ["lose", refusal]
        await location.write("stored", b"data")
        for name in ("stored", "missing"):
            proxy.faults = [503, refusal]
            with pytest.raises(SqlError, match="could not write"):
                await location.write(name, b"other data")

    asyncio.run(run())


def test_child_that_was_forked_after_a_request_is_refused_at_once(bucket):
    program = """
import asyncio, os, signal
from txndb.exceptions import SqlError
from txndb.server.backup_locations.locations import open_location

asyncio.run(open_location("s3://backups").names())
if not os.fork():
    signal.alarm(20)
    try:
        asyncio.run(open_location("s3://backups").names())
    except SqlError as error:
        print(error.message, flush=True)
    os._exit(0)
os.wait()
"""
    assert "was forked after its parent" in subprocess.check_output(
        [sys.executable, "-c", program], text=True
    )


def test_transient_errors_and_requests_that_hang_are_retried(bucket, proxy):
    async def run():
        location = open_location(f"{bucket}/prefix", NodeLimits(s3_request_us=150_000))
        for request, faults, expected in (
            (lambda: location.write("a/b", b"data"), [503] * 20 + [500, 429, "drop", "hang"], None),
            (lambda: location.read("a/b"), [503, "drop", "hang", "stall"], b"data"),
            (location.names, [503, "stall"], ["a"]),
            (lambda: location.names("a"), ["drop"], ["b"]),
            (lambda: location.delete("a/b"), [503, "drop"], None),
            (location.names, [], []),
        ):
            proxy.faults = faults
            assert (await request(), faults) == (expected, [])

    asyncio.run(run())


@pytest.mark.parametrize(("status", "is_retried"), [(503, True), (403, False), (400, False)])
def test_persistent_s3_error_reports_only_status_code_and_message(bucket, proxy, status, is_retried):
    class CountingLoop(asyncio.SelectorEventLoop):
        """Its clock advances by a second with each request, and otherwise only by a little at each reading."""

        readings = 0

        def time(self):
            self.readings += 1
            return len(proxy.requests) + self.readings * 1e-4

    proxy.faults = [status] * 10_000
    with (
        pytest.raises(
            SqlError, match=f"could not write {bucket}/a: {status} [A-Za-z ]+: Code: No.$"
        ) as caught,
        asyncio.Runner(loop_factory=CountingLoop) as runner,
    ):
        runner.run(open_location(bucket, NodeLimits(s3_retry_us=5_000_000)).write("a", b""))
    assert (caught.value.code, len(proxy.faults) < 9_999) == ("58030", is_retried)


@pytest.mark.quick
def test_unreachable_s3_endpoint_fails_quickly_with_a_hint(bucket, monkeypatch):
    monkeypatch.setattr(buckets, "FIRST_CONTACT_S", 0.05)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{unused.getsockname()[1]}")
        with pytest.raises(SqlError, match="Connection refused") as caught:
            asyncio.run(open_location(bucket).names())
    assert "AWS_ENDPOINT_URL" in caught.value.hint


def test_invalid_s3_setting_is_reported_without_leaking_secrets_or_ending_the_session(bucket, monkeypatch):
    address = os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")
    with txndb.connect(":memory:", autocommit=True) as conn:
        for name, value in (
            ("AWS_ENDPOINT_URL", address),
            ("AWS_ENDPOINT_URL", f"ftp://{address}"),
            ("AWS_ENDPOINT_URL", f"http://user:sesame@{address}"),
            ("AWS_ENDPOINT_URL", f"http://{address}/a b"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:port"),
            ("AWS_REGION", "eu west"),
            ("AWS_ACCESS_KEY_ID", "sesame\n"),
        ):
            with monkeypatch.context() as patch, pytest.raises(txndb.Error, match=name) as caught:
                patch.setenv(name, value)
                conn.execute(f"BACKUP INTO '{bucket}'")
            assert caught.value.sqlstate == "22023" and "sesame" not in str(caught.value)
        for location in (
            f"{bucket}/a?AWS_REGION=sesame",
            "s3://key:sesame@backups",
            "s3://",
            f"{bucket}/a//b",
        ):
            with pytest.raises(txndb.Error) as caught:
                conn.execute(f"BACKUP INTO '{location}'")
            assert caught.value.sqlstate == "22023" and "sesame" not in str(caught.value)
        with monkeypatch.context() as patch, pytest.raises(txndb.Error, match="could not build a request"):
            patch.setattr(bucket_clients, "_PATTERNS", {})  # Simulate a setting that is not validated.
            patch.setenv("AWS_ACCESS_KEY_ID", "a\nb")
            conn.execute(f"BACKUP INTO '{bucket}'")
        conn.execute(f"BACKUP INTO '{bucket}/fine é%#'")
        assert len(conn.execute(f"SHOW BACKUPS IN '{bucket}/fine é%#' WITH check_files").fetchall()) == 1
