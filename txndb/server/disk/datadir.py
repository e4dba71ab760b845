"""A node's data directory: the lock that keeps other processes out, and the small files beside the log and engine.

    LOCK        locked with flock(2) by the process that uses the directory; holds its pid
    log/        the Raft log's segments
    engine/     RocksDB, or else a file that names the engine (`txndb.server.disk.engines`)
    sqlite/     SQLite, if that is the engine
    addresses   JSON: the addresses that this node last listened on
    history/    the console's charts and statement statistics (`txndb.console.rings`)
    .s.PGSQL.*  the operator's socket, while the node serves (`txndb.server.access.operator_socket`)
    processes/  the data of this machine's other node processes (`txndb.server.disk.machinedir`)

The kernel releases the lock however the process ends, so there is never a stale lock to remove. Only the directory's
owner may read its files, which hold rows and password verifiers. It may lie inside an encrypted directory
(`txndb.server.disk.encryption`).
"""

from __future__ import annotations

import fcntl
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from txndb.cluster.members.addresses import parse_address
from txndb.exceptions import ProtocolError, StoreError
from txndb.host.platform import sync_directory, sync_file
from txndb.server.disk.encryption import must_not_be_encrypted
from txndb.server.disk.engines import RECORD, DiskEngine, choose_engine

_ADDRESSES: Final = "addresses"
_QUARANTINE: Final = "QUARANTINE"
PROCESSES: Final = "processes"
_OURS: Final = frozenset(
    (
        "LOCK",
        "log",
        RECORD,
        f"{RECORD}.new",
        "columnar",
        "history",
        PROCESSES,
        _ADDRESSES,
        f"{_ADDRESSES}.new",
        "lost+found",
    )
)
"""The names that may be in a data directory. File systems create lost+found in a fresh volume."""


_ADDRESSES_HINT: Final = (
    "Remove the file, and pass the node's previous addresses with --sql, --rpc and --http."
)


class DataDir:
    """An opened, locked data directory."""

    def __init__(self, path: Path, lock_fd: int, engine: DiskEngine) -> None:
        self.path = path
        self.engine = engine
        self._lock_fd: int | None = lock_fd

    @classmethod
    def open(cls, path: Path, store: str | None = None) -> DataDir:
        """Create the directory if it is missing, and lock it. `store` names the engine that it must have, if any.

        Raise `StoreError` if another process has locked it, if it holds unrelated files instead of a node's data, if it
        was marked as corrupt, or if it cannot be written. If its engine is missing, no file is touched.
        """
        try:
            must_not_be_encrypted(path)
            choose_engine(path, store)
            must_not_be_foreign(path)
            _must_not_be_quarantined(path)
            _make_directory(path)
            _make_directory(path / "log")
            fd = os.open(path / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as e:
            raise StoreError(f"cannot use the data directory {path}: {e.strerror}") from None
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            os.close(fd)
            raise StoreError(
                f"the data directory {path} is in use by another node"
                + (f" (process {holder})" if holder else ""),
                hint="To share a database among processes, serve it with txndb start and connect by its URL.",
            ) from None
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, b"%d\n" % os.getpid(), 0)
            engine = choose_engine(
                path, store
            )  # Another process may have recorded one before the lock was taken.
            _record_engine(path, engine)
            _make_private(path, engine)
        except OSError as e:
            os.close(fd)
            raise StoreError(f"cannot write to the data directory {path}: {e.strerror}") from None
        except StoreError:
            os.close(fd)
            raise
        shutil.rmtree(path / "columnar", ignore_errors=True)
        return cls(path, fd, engine)

    @property
    def columnar_path(self) -> Path:
        """The directory of the columnar copies, which last only as long as the process."""
        return self.path / "columnar"

    @property
    def history_path(self) -> Path:
        return self.path / "history"

    @property
    def log_path(self) -> Path:
        return self.path / "log"

    @property
    def engine_path(self) -> Path:
        return self.path / self.engine.directory_name

    def addresses(self) -> dict[str, str]:
        """Return the addresses that the node last listened on, or none at its first start."""
        return read_addresses(self.path)

    def remember_addresses(self, addresses: dict[str, str]) -> None:
        """Record the node's addresses atomically."""
        write_atomically(self.path / _ADDRESSES, msgspec.json.encode(addresses) + b"\n")

    def quarantine(self, reason: str) -> None:
        """Mark the directory as corrupt, so that the node refuses to start. A node in a crash loop would otherwise
        never be down long enough for the cluster to replace its replicas.
        """
        with suppress(StoreError):
            write_atomically(self.path / _QUARANTINE, reason.encode() + b"\n")

    def close(self) -> None:
        """Release the lock."""
        with suppress(
            OSError
        ):  # an embedded node creates files with its program's umask, inside private directories
            _make_private(self.path, self.engine)
        if self._lock_fd is not None:
            # Closing would not release the lock while a forked child still has the descriptor.
            fcntl.flock(self._lock_fd, fcntl.LOCK_UN)
        self.close_descriptor()

    def close_descriptor(self) -> None:
        """Close the lock's file. In a forked child, this leaves the lock to the parent alone."""
        lock_fd = self._lock_fd
        self._lock_fd = None
        if lock_fd is not None:
            os.close(lock_fd)


def read_addresses(directory: Path) -> dict[str, str]:
    """Return the addresses that are recorded in a data directory. This needs no lock."""
    path = directory / _ADDRESSES
    try:
        found = msgspec.json.decode(path.read_bytes(), type=dict[str, str])
        for address in found.values():
            parse_address(address)
    except FileNotFoundError:
        return {}
    except OSError as e:
        raise StoreError(f"cannot read {path}: {e.strerror}") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise StoreError(f"{path} is damaged: {e}", hint=_ADDRESSES_HINT) from None
    except ProtocolError as e:
        raise StoreError(f"{path} is damaged: {e.message}", hint=_ADDRESSES_HINT) from None
    return found


def _make_directory(directory: Path) -> None:
    if not directory.is_dir():
        directory.mkdir(0o700, parents=True, exist_ok=True)
        # A power loss must not erase the data of a node that bootstrapped a cluster.
        sync_directory(str(directory.parent))


def _record_engine(path: Path, engine: DiskEngine) -> None:
    """Record the engine durably, and only then create its directory."""
    if engine is not DiskEngine.ROCKSDB and not (path / RECORD).exists():
        write_atomically(path / RECORD, f"{engine}\n".encode())
        sync_directory(path)
    _make_directory(path / engine.directory_name)


def _make_private(path: Path, engine: DiskEngine) -> None:
    """Remove all group and other permissions from the data directory and the node's files in it.

    If another user owns the directory itself, as with a mounted volume, it is left as it is, and the permissions of its
    subdirectories protect the data.
    """
    ours = [path / name for name in sorted(_OURS - {"lost+found"})]
    engine_path = path / engine.directory_name
    for one in (path, *ours, engine_path, *(path / "log").iterdir(), *engine_path.iterdir()):
        with suppress(FileNotFoundError):
            found = one.stat()
            if found.st_mode & 0o077 and (found.st_uid == os.geteuid() or (one.is_dir() and one != path)):
                one.chmod(found.st_mode & 0o7700)


def _must_not_be_quarantined(path: Path) -> None:
    note = path / _QUARANTINE
    if note.exists():
        remedy = "Start a node with an empty directory in its place."
        if (path / PROCESSES).exists() or path.parent.name == PROCESSES:
            marker = f"{path / PROCESSES / '1' if (path / PROCESSES).exists() else path}.decommissioned"
            remedy = f"To start the machine with a new process in its place, create the file {marker}."
        raise StoreError(
            f"the data directory {path} is quarantined: {note.read_text(errors='replace').strip()}",
            hint=f"{remedy} If this is the only copy, remove {note}.",
        )


def must_not_be_foreign(path: Path) -> None:
    """Raise `StoreError` if the directory holds files but no node's data, as after a mistyped path."""
    try:
        names = set(os.listdir(path))
    except FileNotFoundError:
        return
    others = sorted(name for name in names - _OURS if not name.startswith("."))
    if others and not ("log" in names and names & {engine.directory_name for engine in DiskEngine}):
        raise StoreError(
            f"{path} holds other files ({others[0]}{', …' if len(others) > 1 else ''}) and no node's data",
            hint="Choose an empty directory or a new one.",
        )


def write_atomically(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a file atomically, so that a reader sees either the old or the new content. Raise `StoreError` on
    failure.
    """
    new = path.with_name(f"{path.name}.new")
    try:
        with open(new, "wb") as f:
            os.fchmod(f.fileno(), mode)
            f.write(data)
            f.flush()
            sync_file(f.fileno())
        os.replace(new, path)
    except OSError as e:
        raise StoreError(f"cannot write {path}: {e.strerror}") from None
