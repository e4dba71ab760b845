"""Tests with clocks set far in the future: timestamps exceed 2^63 in May 2041 and overflow 64 bits in 2112."""

import pytest

from txndb.exceptions import StoreError
from txndb.primitives.ids import LOGICAL_BITS
from txndb.server.timesource import make_time_source
from txndb.sim import world
from txndb.sim.machine import clocks
from txndb.sim.operators import backups, pastreader
from txndb.sim.run import Request, run_seed

MAY_2041_US = 1 << 63 - LOGICAL_BITS


@pytest.mark.slow
@pytest.mark.parametrize("seed, workload, before_us", [(1, "bank", 2_500_000)])
def test_cluster_works_when_timestamps_exceed_63_bits(monkeypatch, seed, workload, before_us):
    for module in (clocks, backups, pastreader, world):
        monkeypatch.setattr(module, "EPOCH_US", MAY_2041_US - before_us)
    report, story = run_seed(Request(faults="database", workload=workload, nodes=3, seconds=2.5), seed)
    assert report.ok, story
    assert report.virtual_s * 1e6 > before_us


@pytest.mark.long(reason="The test above passes the same limit.")
@pytest.mark.parametrize("seed, workload, before_us", [(2, "ddl", -(10**15))])
def test_schema_changes_work_long_after_timestamps_exceed_63_bits(monkeypatch, seed, workload, before_us):
    test_cluster_works_when_timestamps_exceed_63_bits(monkeypatch, seed, workload, before_us)


def test_a_system_time_beyond_the_largest_representable_timestamp_is_refused(monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: 2 * MAY_2041_US * 1000)
    with pytest.raises(StoreError, match="the year 2112"):
        make_time_source("auto")
