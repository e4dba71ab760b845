"""Tests of a node's time sources and their error bounds."""

from __future__ import annotations

import pytest

from txndb.exceptions import StoreError
from txndb.host.platform import UNBOUNDED_US, KernelClock, host_id
from txndb.server.timesource import make_time_source


def test_fixed_and_auto_time_sources_report_their_error_bounds() -> None:
    fixed = make_time_source("fixed:250")
    assert fixed.error_us() == 250
    first, second = fixed.monotonic_us(), fixed.monotonic_us()
    assert first <= second
    assert 1.6e15 < fixed.wall_us() < 1e16
    auto = make_time_source("auto")
    assert auto.error_us() == 0
    auto.leave_host()
    assert auto.error_us() == pytest.approx(KernelClock().error_us(), abs=10_000)
    assert auto.error_us() > 0
    with pytest.raises(StoreError, match="expected auto"):
        make_time_source("fixed:-1")
    assert host_id() == host_id()


def test_kernel_time_source_requires_a_synchronized_clock() -> None:
    if KernelClock().error_us() == UNBOUNDED_US:
        with pytest.raises(StoreError, match="reports an unsynchronized clock"):
            make_time_source("kernel")
    else:
        assert make_time_source("kernel").error_us() < UNBOUNDED_US


@pytest.mark.parametrize(("status", "offset"), [(0, -40_000), (0x2000, 39_999_001)], ids=["micro", "nano"])
def test_clock_error_bound_includes_the_offset_that_the_kernel_has_yet_to_correct(
    status: int, offset: int
) -> None:
    def adjtimex(reference) -> int:  # a fake, to avoid adjusting this machine's clock
        reference._obj.status, reference._obj.offset, reference._obj.maxerror = status, offset, 500
        return 0

    kernel = KernelClock()
    kernel._adjtimex = adjtimex
    assert kernel.error_us() == 40_500
