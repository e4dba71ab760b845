"""The system catalog differs from that of a live PostgreSQL only as `catalog_differences.toml` says."""

import fnmatch

import psycopg
import pytest

from tests.support.postgres.reference import empty_database
from tests.support.sql.catalog_comparison import (
    KNOWN,
    added_rows,
    differences,
    missing_built_ins,
    referenced_catalogs,
)
from txndb.sql.functions.refused import REFUSED
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node_url(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("compared"), 1) as cluster:
        yield cluster.nodes[0].url


def test_every_difference_in_the_rows_of_user_objects_is_documented(postgres_url, node_url):
    references = referenced_catalogs(postgres_url)
    with empty_database(postgres_url, "compared") as theirs, empty_database(node_url, "compared") as ours:
        examples = differences(added_rows(theirs, references), added_rows(ours, references))
    known = {name: count for entry in KNOWN["relations"] for name, count in entry["rows"].items()}
    assert {name: rows for name, rows in examples.items() if len(rows) != known.get(name)} == {}
    assert known.keys() == examples.keys()


def test_every_missing_function_operator_and_cast_is_documented(postgres_url, node_url):
    with (
        empty_database(postgres_url, "walked") as their_url,
        empty_database(node_url, "walked") as our_url,
        psycopg.connect(their_url, autocommit=True) as theirs,
        psycopg.connect(our_url, autocommit=True) as ours,
    ):
        missing = missing_built_ins(theirs, ours, referenced_catalogs(postgres_url))
    matches = {
        pattern: fnmatch.filter(missing, pattern)
        for entry in KNOWN["built_ins"]
        for pattern in entry["patterns"]
    }
    assert missing.difference(REFUSED, *matches.values()) == set()
    assert [pattern for pattern, names in matches.items() if not names] == []
