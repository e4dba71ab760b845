"""Shuts down the simulated clusters of each test of pg_cron."""

import pytest

from tests.support.cluster.lease_world import dispose_worlds


@pytest.fixture(autouse=True)
def _dispose_worlds():
    yield
    dispose_worlds()
