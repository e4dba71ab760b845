"""Everything that differs between Linux, macOS and Windows: syncing files, clocks, sockets, memory and cores.

Nodes run on Linux and macOS. On Windows only clients run, so this module imports nothing that Windows lacks until a
function needs it. No other module tests for the platform or reads /proc; `tests/tidy` checks that.
"""

from __future__ import annotations

import ctypes
import errno
import io
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from txndb.exceptions import StoreError

LINUX: Final = sys.platform == "linux"
MACOS: Final = sys.platform == "darwin"
WINDOWS: Final = sys.platform == "win32"


def check_nodes_can_run() -> None:
    """Raise `StoreError` if this platform cannot run a node, whether as a server, embedded or in the simulator."""
    if WINDOWS:
        raise StoreError(
            "a txndb node does not run on Windows; only the driver and the shell do",
            hint="Start the node on Linux or macOS, in WSL or in a container, and connect to it with a URL.",
        )


@cache
def _libc() -> Any:
    return ctypes.CDLL(None, use_errno=True)


def use_utf8_for_pipes() -> None:
    """Make redirected output UTF-8. Windows would use a code page that cannot hold all text."""
    for stream in (sys.stdout, sys.stderr) if WINDOWS else ():
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


# Files

WRITE_THROUGH: Final = os.O_DSYNC if LINUX else 0
"""The flag of `os.open` that makes each write durable, or 0 if there is none. On macOS, O_DSYNC leaves the data in the
drive's cache."""
HAS_FILE_MODES: Final = not WINDOWS
"""Whether a file's mode says who may read it."""
_OPEN_FILES_MAX_MACOS: Final = 10_240


def sync_file(descriptor: int) -> None:
    """Make a file or a directory durable. On macOS that takes F_FULLFSYNC, as fsync stops at the drive's cache."""
    if MACOS:
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # type: ignore[attr-defined,unused-ignore]
            return
        except OSError as error:
            # Some network file systems lack the call. After any other failure, a second sync could report success for
            # data that is lost.
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's content and size durable. Its other metadata may be left out."""
    if LINUX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_directory(path: str | Path) -> None:
    """Make the creation, renaming and removal of a directory's entries durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def flush_drive_cache(directory: str) -> None:
    """Flush the write cache of the drive that holds `directory`, after a library has synced files with plain fsync.

    This is needed only on macOS, where fsync leaves data in that cache.
    """
    if MACOS:
        sync_directory(directory)


def punch_hole(descriptor: int, offset: int, size: int) -> None:
    """Give the space of a part of a file back to the file system, if the platform and the file system can do that."""
    if sys.platform == "linux":
        keep_size_and_punch_hole = 0x01 | 0x02
        _libc().fallocate(descriptor, keep_size_and_punch_hole, ctypes.c_int64(offset), ctypes.c_int64(size))


def open_files_limit(most: int) -> int:
    """Return how many files this process may open now, but at most `most`."""
    if WINDOWS:
        return most
    import resource

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return most if soft == resource.RLIM_INFINITY else min(soft, most)


def raise_open_files_limit(wanted: int) -> int:
    """Raise this process's limit on open files to `wanted` or as far as allowed, and return at most `wanted`."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    files = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
    except ValueError:  # macOS reports no hard limit, and has one nevertheless.
        files = max(soft, min(files, _OPEN_FILES_MAX_MACOS))
        resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
    return files


# Clocks

UNBOUNDED_US: Final = 1 << 62
"""The error of a clock that has no known bound."""
_STA_UNSYNC: Final = 0x0040
_STA_NANO: Final = 0x2000
_TIME_ERROR: Final = 5

monotonic_ns: Final[Callable[[], int]] = (
    time.monotonic_ns
    if WINDOWS
    else partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME if LINUX else time.CLOCK_MONOTONIC)
)
"""A clock that never steps and that counts while the machine sleeps, which `time.monotonic` does not."""


class _Timex(ctypes.Structure):
    """`struct timex` of Linux's <sys/timex.h>."""

    _fields_ = [
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("unused", ctypes.c_long * 38),
    ]


class KernelClock:
    """Reads the kernel's estimate of its clock error, which only Linux provides."""

    def __init__(self) -> None:
        self._adjtimex = _libc().adjtimex if LINUX else None

    def error_us(self) -> int:
        """Return the kernel's bound on the clock error, or `UNBOUNDED_US` if the clock is unsynchronized or this is not
        Linux.
        """
        if self._adjtimex is None:
            return UNBOUNDED_US
        timex = _Timex()
        state = self._adjtimex(ctypes.byref(timex))
        if state < 0 or state == _TIME_ERROR or timex.status & _STA_UNSYNC:
            return UNBOUNDED_US
        # systemd-timesyncd sets maxerror to 0 when it hands the kernel an offset that is still to be slewed away.
        unit = 1000 if timex.status & _STA_NANO else 1
        return int(timex.maxerror + -(-abs(timex.offset) // unit))


def host_id() -> str:
    """Return an id of the host whose clock this process reads. Members with the same id trust that they share one
    clock, so it is never empty. Containers of one host share it, and a reboot changes it.
    """
    if LINUX:
        with suppress(OSError):
            return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    if MACOS and (sysctl := getattr(_libc(), "sysctlbyname", None)) is not None:
        value = ctypes.create_string_buffer(64)
        size = ctypes.c_size_t(len(value))
        if sysctl(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)) == 0:
            return value.value.decode("ascii")
    import uuid

    return f"{socket.gethostname()}/{uuid.getnode():012x}"


# Sockets

READABLE: Final = 1
WRITABLE: Final = 4
HUNG_UP: Final = 16
"""`READABLE`, `WRITABLE` and `HUNG_UP` are the event bits of poll(2), which Windows does not define."""
INTERRUPTIBLE_S: Final = 0.2
"""On Windows, Ctrl-C does not end a wait for a socket, so a wait there consists of steps of this length."""
KEEPALIVE_IDLE: Final = "TCP_KEEPALIVE" if MACOS else "TCP_KEEPIDLE"
_TCP_RTO_MAX_MS: Final = 44
_TCP_INFO: Final = struct.Struct("=BxBB20xI28xI")


def poll(sock: socket.socket, events: int, timeout_s: float | None) -> int:
    """Wait for events of a socket, and return those that occurred, or 0 after the timeout."""
    if hasattr(select, "poll"):  # On these platforms, `select` supports only descriptors below 1,024.
        poller = select.poll()
        poller.register(sock, events)
        return sum(seen for _, seen in poller.poll(None if timeout_s is None else timeout_s * 1000))
    end_s = float("inf") if timeout_s is None else time.monotonic() + timeout_s
    reads, writes = ([sock] if events & event else [] for event in (READABLE, WRITABLE))
    while True:
        left_s = max(0.0, end_s - time.monotonic())
        readable, writable, _ = select.select(reads, writes, [], min(left_s, INTERRUPTIBLE_S))
        if readable or writable or left_s <= INTERRUPTIBLE_S:
            return READABLE * len(readable) | WRITABLE * len(writable)


def send_now(sock: socket.socket, data: bytes | memoryview) -> int:
    """Send what fits the buffer of a blocking socket. Raise `BlockingIOError` if nothing fits."""
    if LINUX:  # macOS ignores this flag when it sends, and Windows lacks it.
        return sock.send(data, socket.MSG_DONTWAIT)
    with _without_blocking(sock):
        return sock.send(data)


def receive_now(sock: socket.socket, size: int) -> bytes:
    """Return what has arrived at a blocking socket. Raise `BlockingIOError` if nothing has."""
    if LINUX:
        return sock.recv(size, socket.MSG_DONTWAIT)
    with _without_blocking(sock):
        return sock.recv(size)


@contextmanager
def _without_blocking(sock: socket.socket) -> Iterator[None]:
    timeout_s = sock.gettimeout()
    sock.setblocking(False)
    try:
        yield
    finally:
        sock.settimeout(timeout_s)


def set_tcp_option(sock: socket.socket, name: str, value: int) -> None:
    """Set an option of TCP, named as in the module `socket`, if this platform has it."""
    if hasattr(socket, name):
        sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_retransmission_interval(sock: socket.socket, interval_s: int) -> None:
    """Limit the time between TCP retransmissions and window probes.

    This works on Linux 6.15 and later. On older kernels the interval grows to 120 s.
    """
    if LINUX:
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, 1000 * interval_s)


def limit_blocking_receive(sock: socket.socket, timeout_s: float) -> None:
    """Make a blocking receive raise `BlockingIOError` after this time. This applies only on Linux, where the caller
    can then consult `tcp_info`.
    """
    if LINUX:
        timeval = struct.pack("ll", *divmod(int(timeout_s * 1e6), 1_000_000))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval)


class TcpInfo(NamedTuple):
    """Fields of Linux's `struct tcp_info`."""

    state: int
    retransmits: int
    probes: int
    unacknowledged: int
    last_acknowledged_ms: int


def tcp_info(sock: socket.socket) -> TcpInfo | None:
    """Return the kernel's view of a TCP connection, or None for another kind of socket or another platform."""
    if not LINUX or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return None
    return TcpInfo(*_TCP_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)))


def socket_inode(local_port: int, remote_port: int) -> int:
    """Return the inode of the loopback connection between two ports, or 0 if there is none or this is not Linux."""
    for table in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")):  # gRPC uses IPv6 sockets for IPv4 too.
        for line in table.read_text().splitlines()[1:] if table.exists() else ():
            fields = line.split()
            ports = [int(address.rpartition(":")[2], 16) for address in fields[1:3]]
            if ports == [local_port, remote_port]:
                return int(fields[9])
    return 0


def owns_socket(pid: int, inode: int) -> bool:
    """Return whether a process has this socket open. Only Linux can tell."""
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in entries:
            with suppress(OSError):  # The descriptor may have been closed meanwhile.
                if os.readlink(entry.path) == f"socket:[{inode}]":
                    return True
    return False


# Memory and cores

_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUP: Final = Path("/proc/self/cgroup")


def machine_memory_bytes() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def memory_limit_bytes() -> int | None:
    """Return the memory limit of this process's container or service, if it has one."""
    # Above `memory.high`, the kernel does not end the process but slows it to a crawl.
    names = ("memory.max", "memory.high", "memory.limit_in_bytes")
    limits = [_read_numbers(group / name) for group in _cgroups("memory") for name in names]
    return min((limit[0] for limit in limits if limit), default=None)


def usable_cores() -> int:
    """Return the cores that this process may run on, or fewer if its container or service has a quota."""
    cores = len(os.sched_getaffinity(0)) if LINUX else os.cpu_count() or 1
    for group in _cgroups("cpu"):
        older = _read_numbers(group / "cpu.cfs_quota_us") + _read_numbers(group / "cpu.cfs_period_us")
        quota_and_period = _read_numbers(group / "cpu.max") or older
        if len(quota_and_period) == 2:
            cores = min(cores, quota_and_period[0] // quota_and_period[1])
    return max(1, cores)


def _cgroups(controller: str) -> list[Path]:
    """Return the directories of this process's control group and of its ancestors, in cgroup v2 and in the v1 hierarchy
    of `controller`. A container sees its own group as the root, so the others need not exist.
    """
    groups = [_CGROUPS, _CGROUPS / controller]
    with suppress(OSError):
        for line in _OWN_CGROUP.read_text().splitlines():
            controllers, _, path = line.partition(":")[2].partition(":")
            if not controllers or controller in controllers.split(","):
                root = _CGROUPS / controller if controllers else _CGROUPS
                own = Path(path.lstrip("/"))
                groups += [root / group for group in (own, *own.parents)]
    return groups


def _read_numbers(file: Path) -> list[int]:
    """Return the numbers in a file of a control group. There are none if it is missing, or says "max" or -1."""
    with suppress(OSError):
        words = file.read_text().split()
        if all(word.isdecimal() for word in words):
            return [int(word) for word in words]
    return []


def resident_bytes_of(pid: int) -> int:
    """Return the resident memory of a process. Raise `OSError` if there is no such process, or no /proc."""
    return int(Path(f"/proc/{pid}/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def resident_bytes() -> int:
    """Return this process's resident memory, or its peak if the platform does not report the current value."""
    try:
        return resident_bytes_of(os.getpid())
    except OSError:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if MACOS else 1024)


def heap_trimmer() -> Callable[[], object] | None:
    """Return a function that gives the C library's free pages back to the system. Only glibc has one."""
    trim = getattr(_libc(), "malloc_trim", None) if LINUX else None
    return None if trim is None else partial(trim, 0)


def lower_thread_priority(niceness: int) -> None:
    """Lower the calling thread's priority on Linux. Other platforms can only lower a whole process's priority."""
    if LINUX:
        os.nice(niceness)


def _thread_ids() -> list[str]:
    """List the threads until two listings agree. Linux may skip a live thread if another one ends meanwhile."""
    earlier = None
    while (tasks := os.listdir("/proc/self/task")) != earlier:
        earlier = tasks
    return tasks


def thread_names() -> list[str]:
    """Return the names of all threads of this process, including native ones. Outside Linux the list is empty."""
    names = []
    with suppress(OSError):
        for task in _thread_ids():
            with suppress(OSError):  # The thread may have ended meanwhile.
                names.append(Path(f"/proc/self/task/{task}/comm").read_text(errors="replace").strip())
    return names


def after_fork_in_child(callback: Callable[[], None]) -> None:
    """Register a function to call in every forked child. Windows cannot fork."""
    if not WINDOWS:
        os.register_at_fork(after_in_child=callback)


def around_fork(
    *, before: Callable[[], None], after_in_parent: Callable[[], None], after_in_child: Callable[[], None]
) -> None:
    """Register functions to call before and after every fork. Windows cannot fork."""
    if not WINDOWS:
        os.register_at_fork(before=before, after_in_parent=after_in_parent, after_in_child=after_in_child)


def never_free(value: object) -> None:
    """Keep an object's destructor from running, even when the interpreter shuts down."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def skip_native_exit_handlers() -> None:
    """Make this process exit without the C handlers registered so far. Python's own shutdown still runs.

    Only glibc can do this and keep the exit status.
    """
    if hasattr(_libc(), "on_exit"):
        _libc().on_exit(_libc()["_exit"], None)
