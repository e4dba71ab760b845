"""Explorations run on a cluster of real processes, with any driver."""

import re
from contextlib import closing

import psycopg
import psycopg2
import pytest

from tests.support.client.exploring import COUNTER, every_increment_counts, failure_of, increment
from tests.support.client.planted_bugs import explore
from txndb.testing.cluster import RealCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = {"compatibility": "postgres18", "settings": {"lock_timeout": "50s"}}
    with RealCluster(tmp_path_factory.mktemp("explore"), **options) as made:
        yield made


def test_blind_retry_is_found_with_its_source_lines(cluster):
    options = {"faults": ["disconnect_after_commit"], "shrink_seconds": 2}
    report = str(failure_of(explore, cluster, "blind retry", fixed=False, **options))
    assert "FAULT: this commits" in report
    assert re.search(r"planted_bugs.py:\d+: conn.commit\(\)", report)


def test_four_drivers_pass_under_connection_faults(cluster):
    url = cluster.postgres_url
    engine = cluster.create_engine()

    def with_psycopg():
        with closing(psycopg.connect(cluster.postgres_url)) as conn:
            assert conn.execute("SHOW lock_timeout").fetchone() == ("50s",)
            conn.execute("UPDATE counter SET n = n + %s", [1])
            conn.commit()

    def with_psycopg2():
        with closing(psycopg2.connect(url)) as conn:
            increment(conn.cursor())
            conn.commit()

    def with_sqlalchemy():
        with engine.begin() as conn:
            conn.exec_driver_sql("UPDATE counter SET n = n + 1")

    async def with_asyncio(conn):
        await conn.execute("UPDATE counter SET n = n + 1")

    setup = f"{COUNTER}; CREATE ROLE app; CREATE SCHEMA other AUTHORIZATION app; CREATE EXTENSION hstore"
    clients = [with_psycopg, with_psycopg2, with_sqlalchemy, with_asyncio]
    faults = ["retry_error", "disconnect_before_commit", "disconnect_after_commit"]
    passed = cluster.explore(setup, clients, every_increment_counts, faults=faults, seeds=6)
    assert passed.ok and passed.failed and passed.unknown


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_node_faults_are_injected_and_healed(cluster, fault):
    cluster.explore(COUNTER, [increment] * 3, every_increment_counts, faults=[fault], seeds=[1], operations=8)
    assert any(fault in line for line in cluster.story)


def test_pipeline_gets_injected_errors_before_its_sync(cluster):
    def client():
        with closing(psycopg.connect(cluster.postgres_url)) as conn:
            for error in (psycopg.errors.SerializationFailure, psycopg.errors.InFailedSqlTransaction):
                with pytest.raises(error), conn.pipeline():
                    conn.execute("SELECT 1").fetchone()
            conn.rollback()
            return conn.execute("SELECT 2").fetchone()

    cluster.force_retry_errors(1)
    assert cluster.run(client, timeout=20) == [(2,)]


def test_dropped_connection_of_a_client_releases_its_locks(cluster):
    clients = [lambda: increment(cluster.connect())]
    assert cluster.explore(COUNTER, clients, faults=[], seeds=1, timeout=20, shrink_seconds=0).ok == 3
