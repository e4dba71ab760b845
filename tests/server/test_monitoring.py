"""What a real node tells Prometheus and its log, and the alerts and the dashboard that use it."""

import json
import re
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from tests.support.waiting import wait_until
from txndb.server.metrics import DESCRIPTIONS, metric_type
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.process
FILES = Path(__file__).parents[2] / "cluster/monitoring"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    options = ["--set", "log_min_duration_statement=0.2s"]
    with LocalCluster(tmp_path_factory.mktemp("monitored"), 1, options) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def connection(node):
    with psycopg.connect(node.info.sql_url, autocommit=True) as connection:
        yield connection


def scrape(node):
    with urlopen(f"http://{node.info.http}/metrics") as page:
        return page.read().decode()


def value_of(node, sample):
    return float(re.search(rf"^{re.escape(sample)} (.*)", scrape(node), re.MULTILINE)[1])


@pytest.mark.slow
def test_alerts_and_dashboard_use_only_existing_metrics_and_every_histogram(node):
    (group,) = yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"]
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    names = re.compile(r"(?:txndb|process)_\w+")
    buckets = {f"{name}_bucket" for name in DESCRIPTIONS if metric_type(name) == "histogram"}
    for queries in (group["rules"], [target for panel in panels for target in panel["targets"]]):
        used = {name for query in queries for name in names.findall(query["expr"])}
        assert buckets <= used <= set(names.findall(scrape(node)))


def test_metrics_have_their_types_and_measure_the_disk(node):
    assert dict(re.findall(r"# TYPE (\w+) (\w+)", scrape(node))) == {
        name: metric_type(name) for name in DESCRIPTIONS
    }
    families = {family.name: family for family in text_string_to_metric_families(scrape(node))}
    *buckets, count, seconds = (
        sample.value for sample in families["txndb_disk_sync_duration_seconds"].samples
    )
    assert buckets == sorted(buckets) and buckets[-1] == count and seconds > 0
    assert value_of(node, "txndb_replica_bytes") > 0
    log = Path(node.info.data, "log")
    wait_until(
        lambda: (
            value_of(node, 'txndb_store_bytes{part="raft_log"}')
            == sum(path.stat().st_size for path in log.glob("*.log"))
        )
    )


@pytest.mark.slow
def test_logged_duration_includes_all_rows_of_copy_and_of_a_streamed_result(node, connection):
    connection.execute("CREATE TABLE copied (v int, slept text DEFAULT pg_sleep(0.2)::text)")
    with connection.cursor().copy("COPY copied (v) FROM STDIN") as copy:
        copy.write_row([1])
    query = "SELECT repeat('x', 2000), pg_sleep(n / 5000 * 0.2) FROM generate_series(1, 5000) n"
    connection.execute(query)
    with connection.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
        assert len(list(copy)) == 5000
    logged = re.findall(
        r"duration: [\d.]+ ms  statement: (COPY .?\w+|SELECT repeat)", node.log_path.read_text()
    )
    assert logged == ["COPY copied", "SELECT repeat", "COPY (SELECT"]


def test_transaction_that_is_idle_for_too_long_counts_as_canceled(node, connection):
    connection.execute("SET idle_in_transaction_session_timeout = 1; BEGIN")
    wait_until(lambda: value_of(node, 'txndb_transaction_aborts_total{cause="canceled"}') == 1)
    connection.close()
