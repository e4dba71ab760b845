"""How `bench/regress.py` compares two servers. Two databases of one node stand in for them."""

from __future__ import annotations

import importlib
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.postgres.reference import empty_database
from txndb.tools.localcluster import LocalCluster

STEPS = [
    ("INSERT INTO t VALUES (1)", "REFUSED"),
    ("TABLE t", "SAME"),
    ("INSERT INTO t VALUES (3), (3)", "SAME_ERROR"),
    ("BEGIN", "SAME"),
    ("INSERT INTO t VALUES (3)", "SAME"),
    ("INSERT INTO t VALUES (1)", "REFUSED"),
    ("INSERT INTO t VALUES (2)", "ACCEPTED"),
    ("TABLE t", "SAME"),
    ("SELECT 1 / 0", "SAME_ERROR"),
    ("TABLE t", "ABORTED"),
    ("ROLLBACK", "SAME"),
    ("LOCK t", "SAME_ERROR"),
    ("VACUUM missing", "SAME_ERROR"),
    ("DO $$BEGIN RAISE NOTICE '%', current_database(); END$$", "OTHER_NOTICES"),
    ("DO $$BEGIN RAISE NOTICE 'once'; RAISE 'failed'; END$$", "SAME_ERROR"),
]


@pytest.fixture
def regress(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "bench")
    return importlib.import_module("regress")


@pytest.mark.slow
@pytest.mark.process
def test_refusals_are_undone_and_notices_are_compared(regress, tmp_path):
    with (
        LocalCluster(tmp_path, 1, ["--store=memory"]) as cluster,
        empty_database(cluster.nodes[0].url, "theirs") as their_url,
        empty_database(cluster.nodes[0].url, "ours") as our_url,
        closing(regress.Session(their_url)) as theirs,
        closing(regress.Session(our_url)) as ours,
    ):
        for session, refused in ((ours, 1), (theirs, 2)):
            session.run(
                regress.Statement(f"CREATE TABLE t (a int UNIQUE INITIALLY DEFERRED CHECK (a <> {refused}))")
            )
        for text, outcome in STEPS:
            answers = regress.run_on_both(regress.Statement(text), theirs, ours)
            assert regress.classify(*answers).name == outcome, text


def test_reader_expands_constants_and_leaves_out_what_needs_psql_or_a_publisher(regress, tmp_path):
    lines = [
        "\\set show 'SELECT ''a'''",
        "SELECT $1 \\bind 1 \\g",
        ":show;",
        "SELECT :other;",
        "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false);",
        "ALTER SUBSCRIPTION s ENABLE;",
    ]
    (tmp_path / "sql").mkdir()
    (tmp_path / "sql/sample.sql").write_text("\n".join(lines))
    assert [statement.text for statement in regress.read_statements(tmp_path, "sample")] == ["SELECT 'a'"]
