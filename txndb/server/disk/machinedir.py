"""The data directory of a machine with several processes.

    (the directory itself)       the data of process 1, so a single node's directory can gain processes
    processes/machine            the machine's id
    processes/N/                 the data of process N, from 2
    processes/N.decommissioned   says that process N is not started any more

The lock of the first process protects all of it.
"""

from __future__ import annotations

import os
import secrets
from itertools import count, islice
from pathlib import Path
from typing import Final

from txndb.errors import StoreError
from txndb.server.disk.datadir import PROCESSES, write_atomically

_DECOMMISSIONED: Final = ".decommissioned"


class MachineDir:
    """The directories of a machine's processes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._processes = path / PROCESSES

    def exists(self) -> bool:
        """Return whether the directory has ever been started with several processes."""
        return os.path.isdir(self._processes)

    def path_of(self, number: int) -> Path:
        return self.path if number == 1 else self._processes / str(number)

    def _is_decommissioned(self, number: int) -> bool:
        return (self._processes / f"{number}{_DECOMMISSIONED}").exists()

    def mark_decommissioned(self, number: int) -> None:
        write_atomically(self._processes / f"{number}{_DECOMMISSIONED}", b"")

    def stored(self) -> list[int]:
        """Return the numbers of the processes that may hold data."""
        names = [one.name for one in self._processes.iterdir()] if self.exists() else []
        numbers = sorted({1, *(int(name) for name in names if name.isdecimal())})
        return [number for number in numbers if not self._is_decommissioned(number)]

    def numbers(self, processes: int) -> list[int]:
        """Return the process numbers for a start with `processes` processes. Raises `StoreError` if a process that
        has data would be left out.
        """
        stored = self.stored()
        if not stored:
            hint = "To use this machine again, start it with an empty data directory and --join."
            raise StoreError(f"all processes of {self.path} are decommissioned", hint=hint)
        if processes < len(stored):
            raise StoreError(
                f"the data directory {self.path} holds the data of {len(stored)} processes",
                hint=f"Start it with --processes {len(stored)}. To run fewer, decommission some of them first.",
            )
        unused = (one for one in count(1) if one not in stored and not self._is_decommissioned(one))
        return [*stored, *islice(unused, processes - len(stored))]

    def machine_id(self) -> str:
        """Return the machine's id, which is made at the first call. The caller holds the first process's lock."""
        path = self._processes / "machine"
        if not path.exists():
            self._processes.mkdir(0o700, exist_ok=True)
            write_atomically(path, secrets.token_hex(4).encode() + b"\n")
        found = path.read_bytes().strip()
        if not found.isalnum():
            raise StoreError(f"{path} is damaged", hint="Remove the file, and the machine gets a new id.")
        return found.decode()
