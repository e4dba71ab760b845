"""Explains to an operator why a node does not use its clock, or soon will not, and what to do next."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.clock import Clock
from txndb.clock.source import ErrorSource
from txndb.cluster.clocks.bound import BOUND_MAX_US, MARGIN, OUTGROWN_MAX_US
from txndb.cluster.clocks.offset import WAITED_OUT_US
from txndb.cluster.clocks.watch import Vote

_UNITS: Final = (("days", 86_400e6), ("hours", 3_600e6), ("minutes", 60e6), ("s", 1e6), ("ms", 1e3))
SET_OFFSET: Final = "stop all nodes and see `txndb node time-offset --help`"
_CHECK_DAEMON: Final = "Check the time daemon, for example with `chronyc -h 127.0.0.1 tracking`"
WARNED_SHARE: Final = 0.6
"""A node warns when its clock's error passes this share of the error at which it would stop serving."""


def format_duration(duration_us: int) -> str:
    """Format a duration with two digits, so that a message changes rarely while the duration shrinks."""
    for name, size_us in _UNITS:
        if duration_us >= 2 * size_us:
            return f"{float(f'{duration_us / size_us:.2g}'):.0f} {name}"
    return f"{duration_us} us"


def describe_error(clock: Clock) -> str:
    """Explain that the time source reports an error above the cluster's bound."""
    error_us = clock.source.error_us()
    if error_us > BOUND_MAX_US:
        finding = "the clock is not synchronized"
    else:
        finding = (
            f"the clock's error of {format_duration(error_us)} ({clock.source.error_source()}) exceeds the "
            f"cluster's bound of {format_duration(clock.latest_bound_us)}"
        )
    # The age of a measurement is left out, so that the message changes rarely.
    if fault := clock.source.fault():
        finding = f"{finding}, and {fault}"
    return f"{finding}. {_CHECK_DAEMON}"


class EarlyWarnings:
    """Logs what may soon stop a node from using its clock, once for each time that it happens."""

    def __init__(self, clock: Clock, log: Callable[[str], None]) -> None:
        self._clock = clock
        self._log = log
        self._fault = ""
        self._has_warned = False

    def check(self) -> None:
        source = self._clock.source
        if (fault := source.fault()) != self._fault:
            self._fault = fault
            consequence = "so commits wait for the cluster's clock error bound"
            self._log(
                f"warning: {fault}, {consequence}" if fault else "chronyd reports the clock's error again"
            )
        error_us = source.error_us()
        limit_us = max(self._clock.latest_bound_us, OUTGROWN_MAX_US)
        if error_us <= limit_us // MARGIN:
            self._has_warned = False
        elif WARNED_SHARE * limit_us < error_us <= limit_us and not self._has_warned:
            self._has_warned = True
            if source.error_source() in (ErrorSource.CHRONYD, ErrorSource.KERNEL):
                cause = source.explain_error() or "that is the kernel's estimate"
                self._log(
                    f"warning: the clock's error has grown to {format_duration(error_us)}, and this node stops "
                    f"serving at {format_duration(limit_us)}: {cause}. Check that the time daemon reaches its "
                    "servers, and polls them often"
                )


def describe_vote(vote: Vote, offset_us: int) -> str:
    """Explain that too few other machines agree with this node's clock."""
    if vote.other_offset_us is not None:
        return (
            f"the offset of database time is {offset_us // 1_000_000} s here, but "
            f"{vote.other_offset_us // 1_000_000} s on another member. To make them equal, {SET_OFFSET}"
        )
    if vote.disagree_count:
        direction = "ahead of" if vote.ahead_us > 0 else "behind"
        return (
            f"the clock is about {format_duration(abs(vote.ahead_us))} {direction} another member's, and too few "
            "members agree with it. Correct the wrong clock"
        )
    return (
        "no other machine has confirmed the clock yet. Start the other nodes, or repair the network to them"
    )


def describe_future(gap_us: int, remedy: str) -> str:
    """Explain that timestamps from `gap_us` in the future are in use. `remedy` applies if that is too long to wait."""
    if gap_us < WAITED_OUT_US:
        return "the clock was set back by less than a minute. The node serves again once it has caught up"
    return (
        f"timestamps are in use that are {format_duration(gap_us)} ahead of the clock. If the clock is wrong, "
        f"correct it. If it was wrong earlier, {remedy}"
    )
