"""Reads the bound on the clock's error from chronyd's tracking report, over its UDP monitoring port (rule T7).

The bound is that of chrony's manual, |system time offset| + root dispersion + root delay / 2. chronyd assumes that
reference clocks are perfect and that an unobserved clock drifts by 1 ppm, so allowances for both are added.

The packet layout is version 6 of chrony's command protocol, which chrony has used since release 1.29.
"""

from __future__ import annotations

import math
import secrets
import socket
import struct
import threading
import time
import weakref
from typing import Final, NamedTuple

from txndb.host.platform import monotonic_ns

DEFAULT_ADDRESS: Final = ("127.0.0.1", 323)
REFERENCE_ERROR_US: Final = 1_000
"""The default error of a hardware reference clock, such as a GPS receiver or a hypervisor's clock."""
DRIFT_PPM: Final = 50
"""How fast the clock may drift after chronyd's last measurement."""
POLL_EVERY_S: Final = 1.0
REPORT_LASTS_US: Final = 5_000_000
TIMEOUT_S: Final = 0.2

_PROTOCOL_VERSION: Final = 6
_REQUEST: Final = 1
_REPLY: Final = 2
_TRACKING_COMMAND: Final = 33
_TRACKING_REPLY: Final = 5
_UNSYNCHRONIZED: Final = 3
_LOCAL_MODE_ID: Final = 0x7F7F0101
_NO_ADDRESS: Final = 0
_NO_HIGH_SECONDS: Final = 0x7FFFFFFF
_REQUEST_HEADER: Final = struct.Struct("!BB2xH2xI8x")
_REPLY_HEADER: Final = struct.Struct("!BB2xHHH6xI8x")
_TRACKING: Final = struct.Struct("!I16xH4xHIIII20xII4x")


class Report(NamedTuple):
    """The part of a tracking report that bounds the clock's error."""

    error_us: float
    """The error at the time of the report, by chronyd's own assumptions."""
    reference_us: int
    """The wall time of chronyd's last measurement."""
    is_reference_clock: bool
    """Whether chronyd follows a hardware clock instead of a server."""


class _Bound(NamedTuple):
    error_us: int
    asked_us: int
    """The monotonic time at which the report was requested."""
    step_count: int


def _decode_float(bits: int) -> float:
    """Decode chrony's floating-point format: a signed exponent of 7 bits, and a signed coefficient of 25 bits."""
    exponent = (bits >> 25) - (128 if bits >> 31 else 0)
    coefficient = (bits & 0x1FFFFFF) - (1 << 25 if bits & 1 << 24 else 0)
    return math.ldexp(coefficient, exponent - 25)


def decode_report(packet: bytes, sequence: int) -> Report | None:
    """Decode the reply to the request `sequence`. Return None if it is no such reply, or chronyd has no time source."""
    if len(packet) < _REPLY_HEADER.size + _TRACKING.size:
        return None
    expected = (_PROTOCOL_VERSION, _REPLY, _TRACKING_COMMAND, _TRACKING_REPLY, 0, sequence)
    if _REPLY_HEADER.unpack_from(packet) != expected:
        return None
    source_id, family, leap_status, high_s, low_s, nanoseconds, *floats = _TRACKING.unpack_from(
        packet, _REPLY_HEADER.size
    )
    offset_s, root_delay_s, root_dispersion_s = map(_decode_float, floats)
    if (
        leap_status == _UNSYNCHRONIZED
        or source_id == _LOCAL_MODE_ID
        or min(root_delay_s, root_dispersion_s) < 0
    ):
        return None
    reference_s = low_s if high_s == _NO_HIGH_SECONDS else high_s << 32 | low_s
    return Report(
        error_us=1e6 * (abs(offset_s) + root_dispersion_s + root_delay_s / 2),
        reference_us=reference_s * 1_000_000 + nanoseconds // 1000,
        is_reference_clock=family == _NO_ADDRESS,
    )


def request_report(address: tuple[str, int]) -> Report | None:
    """Ask chronyd for its tracking report. Return None if it gives no usable one within `TIMEOUT_S`."""
    sequence = secrets.randbits(32)
    request = _REQUEST_HEADER.pack(_PROTOCOL_VERSION, _REQUEST, _TRACKING_COMMAND, sequence)
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as connection:
            connection.settimeout(TIMEOUT_S)
            connection.connect(address)
            # chronyd answers only a request that is at least as long as the reply.
            connection.send(request.ljust(_REPLY_HEADER.size + _TRACKING.size, b"\0"))
            return decode_report(connection.recv(1024), sequence)
    except OSError:
        return None


class Chronyd:
    """The bound on this host's clock error, according to the chronyd at an IP address and port.

    The first use asks chronyd, and starts a thread that asks again every second until this object is collected.
    """

    def __init__(
        self, address: tuple[str, int] = DEFAULT_ADDRESS, reference_error_us: int = REFERENCE_ERROR_US
    ) -> None:
        self._address = address
        self._reference_error_us = reference_error_us
        self._bound: _Bound | None = None
        self._is_polling = False
        self._step_count = 0
        self._polled_step_count = 0
        self._stale_reference_us = 0
        """The time of the measurement that chronyd reported right after the last step. It may precede the step."""
        self._unobserved_us = 0
        """The age of chronyd's last measurement at the last usable report."""

    def error_us(self) -> int | None:
        """Return the bound, or None if there is no usable report from the last five seconds and since the last step."""
        if not self._is_polling:
            self._is_polling = True
            self.poll()
            threading.Thread(
                target=_keep_polling, args=(weakref.ref(self),), name="chronyd", daemon=True
            ).start()
        bound = self._bound
        if bound is None or bound.step_count != self._step_count:
            return None
        age_us = monotonic_ns() // 1000 - bound.asked_us
        return None if age_us > REPORT_LASTS_US else bound.error_us + age_us * DRIFT_PPM // 1_000_000 + 1

    def fault(self) -> str:
        """Return why there is no bound, or "" if there is one."""
        if self.error_us() is not None:
            return ""
        host, port = self._address
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return f"chronyd does not answer at UDP address {address} or has no current measurement"

    def describe_measurement(self) -> str:
        return f"chronyd last measured the clock {self._unobserved_us // 1_000_000} s ago"

    def on_step(self) -> None:
        """Ignore chronyd until its next measurement, because it may not know of the step before that."""
        self._step_count += 1

    def poll(self) -> None:
        """Ask chronyd for a new report. Without a usable one, the last one is kept until it expires."""
        step_count = self._step_count
        asked_us = monotonic_ns() // 1000
        report = request_report(self._address)
        if report is None:
            return
        if step_count != self._polled_step_count:
            self._polled_step_count = step_count
            self._stale_reference_us = report.reference_us
        if report.reference_us == self._stale_reference_us:
            return
        self._unobserved_us = unobserved_us = abs(time.time_ns() // 1000 - report.reference_us)
        error_us = report.error_us + unobserved_us * DRIFT_PPM / 1_000_000
        if report.is_reference_clock:
            error_us += self._reference_error_us
        self._bound = _Bound(math.ceil(error_us), asked_us, step_count)


def _keep_polling(reference: weakref.ref[Chronyd]) -> None:
    while True:
        time.sleep(POLL_EVERY_S)
        chronyd = reference()
        if chronyd is None:
            return
        chronyd.poll()
        del chronyd
