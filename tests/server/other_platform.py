"""Runs txndb's CLI or a Python program on Linux as if on macOS or Windows, by removing the system calls that they lack.

    python tests/server/other_platform.py darwin|win32 txndb ARGUMENT...
    python tests/server/other_platform.py darwin|win32 python PROGRAM

Third-party libraries are imported first, so that only txndb sees the simulated platform. Each call of F_FULLFSYNC, with
which macOS flushes a file to disk, is printed to stderr for tests to check.
"""

import asyncio  # noqa: F401
import builtins
import fcntl
import io
import os
import select
import socket
import sys
import time

import click  # noqa: F401

LINUX_ONLY = {
    os: "fdatasync sched_getaffinity posix_fadvise posix_fallocate pipe2 eventfd O_TMPFILE O_DIRECT",
    time: "CLOCK_BOOTTIME",
    socket: "TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK SO_PEERCRED",
}
POSIX_ONLY = {
    os: "O_DSYNC O_DIRECTORY O_CLOEXEC pread pwrite fchmod geteuid statvfs sysconf nice",
    time: "clock_gettime_ns CLOCK_MONOTONIC",
    select: "poll POLLIN POLLOUT POLLHUP",
    socket: "MSG_DONTWAIT",
}
F_FULLFSYNC = 51


def remove_attributes(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(module).pop(name, None)


def open_without_proc(file, *arguments, real=io.open, **keywords):
    if str(file).startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(2, "No such file or directory", file)
    return real(file, *arguments, **keywords)


def fcntl_of_macos(descriptor, command, *arguments, real=fcntl.fcntl):
    if command != F_FULLFSYNC:
        return real(descriptor, command, *arguments)
    os.write(2, f"F_FULLFSYNC {os.readlink(f'/proc/self/fd/{descriptor}')}\n".encode())
    return os.fsync(descriptor)


def main(name, kind, *arguments):
    remove_attributes(LINUX_ONLY)
    builtins.open = io.open = open_without_proc
    if name == "win32":
        remove_attributes(POSIX_ONLY)
        sys.stdout.reconfigure(encoding="cp1252")
        sys.modules.update(fcntl=None, resource=None, uvloop=None)
    else:
        fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, fcntl_of_macos
    sys.platform = name
    import txndb.host.platform  # noqa: F401

    sys.platform = "linux"
    if kind == "python":
        exec(arguments[0], {})
    else:
        from txndb.shell.cli import main

        main(arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
