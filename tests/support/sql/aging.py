"""The option `--aged`, with which clusters in the tests' own process begin with counters near their limits."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from txndb.cluster.node import Node
from txndb.sim.aging import AGED_COUNTERS
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.store import NEXT_ID_KEY, take_block


def pytest_addoption(parser):
    parser.addoption("--aged", action="store_true", help="start clusters with counters near their limits")


async def advance_ids(kv, next_id):
    """Use up the ids below `next_id`."""
    await take_block(kv, NEXT_ID_KEY, 0, FIRST_USER_ID, lambda counter: max(counter, next_id))


@pytest.fixture(autouse=True, scope="session")
def aged_clusters(request):
    initialize = Node.__init__

    def initialize_aged(self, env, options):
        # Row ids stay, because tests split tables at them.
        counters = replace(AGED_COUNTERS, rowid=1)
        initialize(self, env, replace(options, first_counters=counters))

    with pytest.MonkeyPatch.context() as patch:
        if request.config.getoption("--aged"):
            patch.setattr(Node, "__init__", initialize_aged)
        yield
