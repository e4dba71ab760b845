"""The cluster on which the tests of migrations run."""

import pytest

from tests.support.cluster.clients import POSTGRES_18
from tests.support.cluster.lease_world import dispose_worlds, leased

SCHEMA = (
    "INSERT INTO t VALUES (2, 20), (3, 30)",
    "CREATE TABLE child (k serial PRIMARY KEY, t int REFERENCES t ON DELETE CASCADE, other int)",
    "CREATE FUNCTION fee() RETURNS int LANGUAGE sql AS 'SELECT 1'",
)


@pytest.fixture
def world():
    """Three nodes with PostgreSQL's isolation levels, with the tables `t` and `u`, and a child table of `t`."""
    made = leased(tables=("t", "u"))
    made.at(1, *SCHEMA, POSTGRES_18)
    yield made
    dispose_worlds()
