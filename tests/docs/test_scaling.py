"""The guide to scaling out runs as written.

Each `sh` block stands for the start of one node, which here is in memory and on free ports.
"""

import re
from pathlib import Path

import psycopg
import pytest
from sqlalchemy import Engine

from tests.support.waiting import wait_until
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/guides/scaling.md"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
PLACES = "SELECT DISTINCT tablespace FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1"


def run_sql(url, sql):
    with psycopg.connect(url, autocommit=True) as connection:
        for statement in sql.split(";")[:-1]:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


@pytest.mark.process
def test_scaling_examples_run_and_route_a_tenant_to_its_leaseholder(tmp_path, monkeypatch, capsys, request):
    names = {"__name__": __name__}
    with LocalCluster(tmp_path, 1, ["--store", "memory"]) as cluster:
        url = cluster.nodes[0].url
        monkeypatch.setenv("DATABASE_URL", url)
        connect = Engine.raw_connection

        def connect_and_dispose_later(engine):
            request.addfinalizer(engine.dispose)
            return connect(engine)

        monkeypatch.setattr(Engine, "raw_connection", connect_and_dispose_later)
        for language, block in BLOCK.findall(GUIDE.read_text("utf-8")):
            if language == "python":
                exec(compile(block, GUIDE.name, "exec"), names)
            elif language == "sql":
                run_sql(url, block)
            elif language == "text":
                assert capsys.readouterr().out == block
            elif "--join" in block:
                cluster.add()
        assert run_sql(url, f"{PLACES};") == [("shop",), ("txndb_reference",)]

        def is_routed():
            with names["engine_for"](7).connect() as connection:
                wanted = "SELECT current_setting('txndb.node')::int = pg_backend_pid() >> 20"
                return connection.exec_driver_sql(wanted).scalar()

        wait_until(is_routed)
