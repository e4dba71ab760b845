"""The system catalog differs from those of live PostgreSQL 18 only as `catalog_differences.toml` says."""

import fnmatch

import psycopg
import pytest

from tests.support.postgres.reference import empty_database
from tests.support.sql.catalog_comparison import (
    added_rows,
    differences,
    differing_built_in_rows,
    known_patterns,
    known_row_differences,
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


@pytest.fixture
def connections(postgres_url, node_url):
    """Connections to an empty database of PostgreSQL, and to one of txndb."""
    with (
        empty_database(postgres_url, "walked") as their_url,
        empty_database(node_url, "walked") as our_url,
        psycopg.connect(their_url, autocommit=True) as theirs,
        psycopg.connect(our_url, autocommit=True) as ours,
    ):
        yield theirs, ours


def check_documented(names, patterns):
    matches = {pattern: fnmatch.filter(names, pattern) for pattern in patterns}
    assert sorted(names.difference(*matches.values())) == []
    assert [pattern for pattern, matched in matches.items() if not matched] == []


def test_every_difference_in_the_rows_of_user_objects_is_documented(postgres_url, node_url):
    references = referenced_catalogs(postgres_url)
    with empty_database(postgres_url, "compared") as theirs, empty_database(node_url, "compared") as ours:
        examples = differences(*(added_rows(url, references) for url in (theirs, ours)))
    known = known_row_differences()
    assert {name: (len(rows), rows) for name, rows in examples.items() if len(rows) != known.get(name)} == {}
    assert known.keys() == examples.keys()


def test_every_difference_in_the_rows_of_built_in_objects_is_documented(connections):
    check_documented(differing_built_in_rows(*connections), known_patterns("built_in_rows"))


def test_every_missing_function_operator_and_cast_is_documented(connections, postgres_url):
    missing = missing_built_ins(*connections, referenced_catalogs(postgres_url))
    check_documented(missing.difference(REFUSED), known_patterns("built_ins"))
