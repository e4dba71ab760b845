"""The layout of a data directory that several node processes share (`txndb start --processes N`).

    (the directory itself)       the data of process 1, so that processes can be added to a single node's directory
    processes/machine            the machine's id
    processes/N/                 the data of process N, for N >= 2
    processes/N.decommissioned   a marker file: process N must not be started again

The LOCK file of process 1 protects the whole tree.
"""

from __future__ import annotations

import os
import secrets
from itertools import count, islice
from pathlib import Path
from typing import Final

from txndb.exceptions import StoreError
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
        """Return the numbers of the `processes` processes to start: all that have data, and then unused numbers.

        Raise `StoreError` if more processes than that have data, or if all are decommissioned.
        """
        stored = self.stored()
        if not stored:
            hint = "To use this machine again, start it with an empty data directory and --join."
            raise StoreError(
                f"cannot start: every node whose data is in {self.path} has been decommissioned", hint=hint
            )
        if processes < len(stored):
            raise StoreError(
                f"the data directory {self.path} holds the data of {len(stored)} processes, but only "
                f"{processes} would be started",
                hint=f"Start it with --processes {len(stored)}. To run fewer, decommission some of them first.",
            )
        unused = (one for one in count(1) if one not in stored and not self._is_decommissioned(one))
        return [*stored, *islice(unused, processes - len(stored))]

    def machine_id(self) -> str:
        """Return the machine's id, generating and storing it if there is none. The caller must have locked the data
        directory.
        """
        path = self._processes / "machine"
        if not path.exists():
            self._processes.mkdir(0o700, exist_ok=True)
            write_atomically(path, secrets.token_hex(4).encode() + b"\n")
        found = path.read_bytes().strip()
        if not found.isalnum():
            raise StoreError(
                f"the machine id file {path} is damaged",
                hint="Remove the file, and the machine gets a new id.",
            )
        return found.decode()
