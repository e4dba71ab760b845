"""A node's real clocks: the wall clock, a monotonic clock, and a bound on the wall clock's error.

`Clock.within_bound` checks that bound against the cluster's maximum clock error (rule T1). `--clock` chooses its
source:

- `fixed:US`: the operator guarantees a bound in microseconds.
- `kernel`: the `maxerror` of `adjtimex(2)`, which the time daemon maintains and which grows by 500 ppm between updates.
  If the kernel reports an unsynchronized clock, the error is `UNBOUNDED_US`.
- `auto` (default): zero while all nodes run on one host and so share a clock. `leave_host()` is called before a node on
  another host is admitted, and switches to `kernel`.

Invariants:
1. `monotonic_us` never jumps when the wall clock is set, and keeps counting while the machine is suspended.
2. The error is never understated: an unknown error is reported as `UNBOUNDED_US`, not as zero.
"""

from __future__ import annotations

import time

from txndb.errors import StoreError
from txndb.ids import TIMESTAMP_MAX, physical_us
from txndb.platform import UNBOUNDED_US, KernelClock, monotonic_ns


class SystemTime:
    """The `TimeSource` of a real node."""

    def __init__(self, fixed_us: int | None, kernel: KernelClock | None) -> None:
        self._fixed_us = fixed_us
        self._kernel = kernel
        self._shares_host = False
        """Whether the fixed error holds only while all members share one clock."""

    def wall_us(self) -> int:
        return time.time_ns() // 1000

    def monotonic_us(self) -> int:
        return monotonic_ns() // 1000

    def error_us(self, off_host: bool = False) -> int:
        if self._fixed_us is not None and not (off_host and self._shares_host):
            return self._fixed_us
        return self._kernel.error_us() if self._kernel is not None else UNBOUNDED_US

    def leave_host(self) -> None:
        """Called before a node on another host joins, so that `--clock auto` stops assuming that all nodes share one
        clock.
        """


class AutoTime(SystemTime):
    """The time source of `--clock auto`. It reports a clock error of zero while all nodes run on this host, and the
    kernel's error bound once a node on another host joins.
    """

    def __init__(self) -> None:
        super().__init__(0, KernelClock())
        self._shares_host = True

    def leave_host(self) -> None:
        self._fixed_us = None


def make_time_source(spec: str) -> SystemTime:
    """Build the source that `--clock` names: `auto`, `kernel` or `fixed:MICROSECONDS`."""
    if time.time_ns() // 1000 >= physical_us(TIMESTAMP_MAX):
        raise StoreError(
            f"this machine's clock is set to {time.strftime('%Y-%m-%d')}, but txndb cannot represent "
            "timestamps beyond the year 2112",
            hint="Correct the clock.",
        )
    if spec == "auto":
        return AutoTime()
    if spec == "kernel":
        kernel = KernelClock()
        if kernel.error_us() == UNBOUNDED_US:
            raise StoreError(
                "--clock kernel: the kernel reports an unsynchronized clock",
                hint="Run a time daemon, or set the maximum clock error with --clock fixed:MICROSECONDS.",
            )
        return SystemTime(None, kernel)
    kind, _, value = spec.partition(":")
    if kind == "fixed" and value.isdecimal():
        return SystemTime(int(value), None)
    raise StoreError(f"--clock {spec}: expected auto, kernel or fixed:MICROSECONDS")
