"""The guide on a second site runs as written, on four simulated clusters that share their locations."""

import re
from pathlib import Path

import pytest

from tests.support.cluster.lease_world import dispose_worlds
from tests.support.second_site import SecondSite, bank

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/guides/standby.md"
VALUES = "SELECT array_agg(v ORDER BY k)::text FROM t"


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def test_setup_drill_bad_day_and_way_back():
    first = bank()
    sites = {"the first site": first}
    for name in ("the second site", "a spare site", "the rebuilt first site"):
        site = sites[name] = SecondSite(first)
        shared_buckets = first.hosts[0].shared.buckets
        for address in ("s3://backups/first", "s3://backups/second"):
            site.hosts[0].shared.buckets[address] = shared_buckets.setdefault(
                address, type(site.bucket)(address, {})
            )
    blocks = iter(re.findall(r"```sql\n-- At (.*?):\n(.*?);\n```", GUIDE.read_text("utf-8"), re.DOTALL))

    def run_next_block():
        name, statements = next(blocks)
        rows = sites[name].at(1, *statements.split(";\n"))
        first.wait(5)
        return sites[name], rows

    run_next_block()
    second, [(_, _, problem)] = run_next_block()
    assert problem is None
    first.at(1, "INSERT INTO t (v) VALUES (3)")
    second.catch_up()
    spare, findings = run_next_block()
    assert findings == [] and spare.at(1, "INSERT INTO t (v) VALUES (0)", VALUES) == [("{1,2,3,0}",)]
    first.hosts[0].kill()
    run_next_block()
    assert second.at(1, "INSERT INTO t (v) VALUES (4) RETURNING k > 100000") == [(True,)]
    run_next_block()
    second.at(1, "INSERT INTO t (v) VALUES (5)")
    run_next_block()
    rebuilt, [(_, is_complete)] = run_next_block()
    assert is_complete and rebuilt.at(1, "INSERT INTO t (v) VALUES (6)", VALUES) == [("{1,2,3,4,5,6}",)]
    assert next(blocks, None) is None
