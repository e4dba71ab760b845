"""The interface to a node's physical clocks. They are the operating system's, or simulated."""

from __future__ import annotations

from enum import StrEnum
from typing import Protocol


class ErrorSource(StrEnum):
    """Where the bound on a clock's error comes from."""

    SHARED = "shared clock"
    FIXED = "fixed"
    CHRONYD = "chronyd"
    KERNEL = "kernel"
    """The kernel's estimate may leave out the network's delay, so it only decides whether the node serves (rule T7)."""


class TimeSource(Protocol):
    """The environment's clocks: physical time, a suspend-counting monotonic clock, and the node's own error."""

    drift_ppm: int = 0
    """How fast the wall clock and the monotonic clock can move apart without a step, in parts per million."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch by this node's clock."""

    def monotonic_us(self) -> int:
        """Microseconds of a clock that never steps and counts while suspended. Read fresh, never cached."""

    def processor_us(self) -> int:
        """Microseconds of processor time that this process has used. Simulated processes use none."""
        return 0

    def thread_us(self) -> int:
        """Microseconds of processor time that the calling thread has used."""
        return 0

    def error_us(self, off_host: bool = False) -> int:
        """Return the bound on this node's clock error in microseconds, which is 0 if all members share one clock.
        With `off_host`, return the bound that would apply if they did not.
        """

    def measured_error_us(self) -> int | None:
        """Return `error_us()` if it is a true bound, which commit wait may rely on, and otherwise None (rule T7)."""
        return self.error_us()

    def error_source(self) -> ErrorSource:
        """Return where `error_us()` comes from at the moment."""
        return ErrorSource.FIXED if self.error_us() else ErrorSource.SHARED

    def leave_host(self) -> None:
        """Stop assuming a shared clock, because the cluster has members on other hosts."""

    def on_step(self) -> None:
        """Discard what was measured about the wall clock's error, because the clock has been stepped."""
        return

    def explain_error(self, off_host: bool = False) -> str:
        """Tell an operator what `error_us` rests on, such as the age of a measurement, or return "" if it is plain."""
        return ""

    def fault(self) -> str:
        """Return why the source has fallen back to a worse estimate of the error, or "" if it has not."""
        return ""
