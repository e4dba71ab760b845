"""Disk-full faults for real nodes: a small tmpfs is mounted on a node's data directory, and filled with a ballast file.

Invariants:
1. Each mount's source name identifies the process that created it, so that `remove_leftovers` can unmount the disks of
   processes that are gone.
2. `release` deletes only the ballast file. It is kept in `lost+found`, where a node tolerates foreign files.
"""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from txndb.testing.jepsen.namespaces import PREFIX, ToolError, owner_lives, owner_tag, run

DISK_BYTES: Final = 160 * 1024 * 1024
_CHUNK: Final = 1 << 20


class SmallDisk:
    """A tmpfs that is mounted at `directory` until `close`."""

    def __init__(self, directory: Path, size_bytes: int = DISK_BYTES) -> None:
        self.directory = directory
        self._ballast = directory / "lost+found" / "ballast"
        directory.mkdir(parents=True, exist_ok=True)
        run(
            [
                "mount",
                "-t",
                "tmpfs",
                "-o",
                f"size={size_bytes},mode=755",
                f"{owner_tag()}-disk",
                str(directory),
            ]
        )

    def fill(self) -> None:
        """Fill the disk to the last byte."""
        self._ballast.parent.mkdir(exist_ok=True)
        with open(self._ballast, "ab", buffering=0) as file:
            size = _CHUNK
            while size:
                try:
                    file.write(bytes(size))
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size //= 2

    def release(self) -> None:
        """Delete the ballast file."""
        self._ballast.unlink(missing_ok=True)

    def close(self) -> None:
        """Unmount the disk, which discards its contents."""
        with suppress(ToolError):  # it is no longer mounted
            run(["umount", "-l", str(self.directory)])


def why_not() -> str:
    """Return why small disks are unavailable here, or "" if they are available."""
    if os.geteuid() != 0:
        return "mounting a small disk needs root"
    if shutil.which("mount") is None:
        return "mount is not installed"
    return ""


def remove_leftovers() -> list[str]:
    """Unmount the small disks of runs that were killed, and return their mount points."""
    removed = []
    mounts = Path("/proc/mounts")
    for line in mounts.read_text().splitlines() if mounts.exists() else ():
        source, target, *_ = line.split()
        if source.startswith(f"{PREFIX}-") and not owner_lives(source):
            with suppress(ToolError):  # another process has unmounted it
                run(["umount", "-l", target.encode().decode("unicode_escape")])
                removed.append(target)
    return removed
