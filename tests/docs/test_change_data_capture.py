"""The guide to change data capture runs as written, with PostgreSQL's server and programs and with psycopg2."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster

GUIDE = Path(__file__).parents[2] / "docs/guides/change-data-capture.md"
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
INTERPRETERS = {"sh": ["bash", "-ec"], "python": [sys.executable, "-c"]}


@pytest.mark.process
def test_change_data_capture_examples_run_and_print_the_documented_output(postgres_url, tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute("CREATE DATABASE capture")
        urls = {
            "TXNDB": cluster.nodes[0].url,
            "POSTGRES": psycopg.conninfo.make_conninfo(postgres_url, dbname="capture"),
        }
        output = ""
        for language, block in BLOCK.findall(GUIDE.read_text("utf-8")):
            if language == "text":
                assert re.search(".*".join(map(re.escape, block.split("…"))), output), output
            else:
                command = [*INTERPRETERS[language], block]
                output = subprocess.check_output(command, env=os.environ | urls, text=True, timeout=60)
        assert "2|cake" in output
        admin.execute("DROP DATABASE capture")
