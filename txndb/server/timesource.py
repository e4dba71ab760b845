"""A node's real clocks: the wall clock, a monotonic clock, and a bound on the wall clock's error.

`Clock.within_bound` checks that bound against the cluster's maximum clock error (rule T1). `--clock` chooses its
source:

- `fixed:US`: the operator guarantees a bound in microseconds.
- `kernel`: the `maxerror` of `adjtimex(2)`, which the time daemon maintains and which grows by 500 ppm between updates.
  If the kernel reports an unsynchronized clock, the error is `UNBOUNDED_US`. This is only an estimate, so commits wait
  for the cluster's bound (rule T7).
- `auto` (default): zero while all nodes run on one host and so share a clock. `leave_host()` is called before a node on
  another host is admitted. From then on the error comes from chronyd while it answers, and otherwise from the kernel.
  Settings may follow, as in `auto,chronyd=IP:PORT,reference-error=US`.

Invariants:
1. `monotonic_us` never jumps when the wall clock is set, and keeps counting while the machine is suspended.
2. The error is never understated: an unknown error is reported as `UNBOUNDED_US`, not as zero.
"""

from __future__ import annotations

import ipaddress
import time
from typing import Final

from txndb.clock.source import ErrorSource, TimeSource
from txndb.exceptions import StoreError
from txndb.host.platform import LINUX, UNBOUNDED_US, KernelClock, monotonic_ns
from txndb.primitives.ids import TIMESTAMP_MAX, physical_us
from txndb.server.chrony import DEFAULT_ADDRESS, REFERENCE_ERROR_US, Chronyd

SLEW_PPM: Final = 0 if LINUX else 5_000
"""How fast a time daemon moves the wall clock against the monotonic clock. Linux corrects both at the same rate."""


class SystemTime(TimeSource):
    """The `TimeSource` of a real node."""

    drift_ppm = SLEW_PPM

    def __init__(self, fixed_us: int | None, kernel: KernelClock | None) -> None:
        self._fixed_us = fixed_us
        self._kernel = kernel

    def wall_us(self) -> int:
        return time.time_ns() // 1000

    def monotonic_us(self) -> int:
        return monotonic_ns() // 1000

    def processor_us(self) -> int:
        return time.process_time_ns() // 1000

    def thread_us(self) -> int:
        return time.thread_time_ns() // 1000

    def error_us(self, off_host: bool = False) -> int:
        return self._kernel_error_us() if self._fixed_us is None else self._fixed_us

    def _kernel_error_us(self) -> int:
        return self._kernel.error_us() if self._kernel is not None else UNBOUNDED_US

    def measured_error_us(self) -> int | None:
        return self._fixed_us

    def error_source(self) -> ErrorSource:
        return ErrorSource.KERNEL if self._fixed_us is None else ErrorSource.FIXED

    def leave_host(self) -> None:
        """Do nothing, because only `--clock auto` assumes that all nodes share one clock."""


class AutoTime(SystemTime):
    """The time source of `--clock auto`. It reports a clock error of zero while all nodes run on this host, and
    chronyd's or the kernel's error bound once a node on another host joins.
    """

    def __init__(self, chronyd: Chronyd | None = None) -> None:
        super().__init__(None, KernelClock())
        self._chronyd = chronyd or Chronyd()
        self._shares_host = True

    def error_us(self, off_host: bool = False) -> int:
        if self._shares_host and not off_host:
            return 0
        error_us = self._chronyd.error_us()
        return self._kernel_error_us() if error_us is None else error_us

    def measured_error_us(self) -> int | None:
        return 0 if self._shares_host else self._chronyd.error_us()

    def error_source(self) -> ErrorSource:
        if self._shares_host:
            return ErrorSource.SHARED
        return ErrorSource.KERNEL if self._chronyd.error_us() is None else ErrorSource.CHRONYD

    def leave_host(self) -> None:
        self._shares_host = False

    def on_step(self) -> None:
        self._chronyd.on_step()

    def explain_error(self, off_host: bool = False) -> str:
        if self._shares_host and not off_host:
            return ""
        return self._chronyd.fault() or self._chronyd.describe_measurement()

    def fault(self) -> str:
        return "" if self._shares_host else self._chronyd.fault()


def _make_chronyd(spec: str) -> Chronyd:
    """Build the client of chronyd from the settings that follow `auto`."""
    address = DEFAULT_ADDRESS
    reference_error_us = REFERENCE_ERROR_US
    for setting in spec.split(",")[1:]:
        name, _, value = setting.strip().partition("=")
        if name == "chronyd" and (parsed := _parse_address(value)) is not None:
            address = parsed
        elif name == "reference-error" and value.isdecimal():
            reference_error_us = int(value)
        else:
            raise StoreError(
                f"--clock {spec}: expected chronyd=IP:PORT or reference-error=MICROSECONDS, not {setting!r}"
            )
    return Chronyd(address, reference_error_us)


def _parse_address(text: str) -> tuple[str, int] | None:
    host, _, port = text.rpartition(":")
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return None
    return (str(address), int(port)) if port.isdecimal() and 0 < int(port) < 65536 else None


def make_time_source(spec: str) -> SystemTime:
    """Build the source that `--clock` names: `auto`, `kernel` or `fixed:MICROSECONDS`."""
    if time.time_ns() // 1000 >= physical_us(TIMESTAMP_MAX):
        raise StoreError(
            f"this machine's clock is set to {time.strftime('%Y-%m-%d')}, but txndb cannot represent "
            "timestamps beyond the year 2112",
            hint="Correct the clock.",
        )
    if spec.partition(",")[0] == "auto":
        return AutoTime(_make_chronyd(spec))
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
