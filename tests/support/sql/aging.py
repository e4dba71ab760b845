"""The option `--aged`, with which clusters in the tests' own process begin with counters near their limits."""

from __future__ import annotations

import pytest

from txndb.cluster.sqlnode import SqlNode
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END
from txndb.sql.catalog.store import NEXT_ID_KEY, take_block


def pytest_addoption(parser):
    parser.addoption("--aged", action="store_true", help="start clusters with counters near their limits")


async def advance_ids(kv, next_id):
    """Use up the ids below `next_id`."""
    await take_block(kv, NEXT_ID_KEY, 0, FIRST_USER_ID, lambda counter: max(counter, next_id))


@pytest.fixture(autouse=True, scope="session")
def aged_clusters(request):
    write_first_rows = SqlNode._write_first_rows

    async def write_and_age(self):
        await write_first_rows(self)
        if self.services.kv.version_in_use >= Since.STABLE_OIDS:
            await advance_ids(self.services.kv, 600 * EPOCH_IDS + OID_END - 20)

    with pytest.MonkeyPatch.context() as patch:
        if request.config.getoption("--aged"):
            patch.setattr(SqlNode, "_write_first_rows", write_and_age)
        yield
