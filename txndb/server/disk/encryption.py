"""An encrypted data directory (`txndb start --encryption-key-file`).

    encryption.json   the master key, wrapped with a key of the operator's (`encryption_keys`)
    encrypted/        the data directory proper (`datadir`), which the kernel encrypts (`txndb.host.fscrypt`)

The outer directory stays plain, because it may be the root of a volume. A release without encryption refuses it, as a
directory with foreign files.

Invariants:
1. No data is written before the record is durable and `encrypted/` has been found to have the record's key.
2. The record is only replaced by one that holds the same master key, so a crash during a rotation loses nothing.
3. Every process that uses the directory holds a shared lock on it, and the last one removes the key from the kernel.
4. The key is only added under the exclusive lock. The kernel keeps a claim to it for each user who has added it, so one
   that was added beside a running node would outlast that node.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from txndb.exceptions import StoreError
from txndb.host import fscrypt
from txndb.host.platform import sync_directory, sync_file

if TYPE_CHECKING:
    from txndb.server.disk.encryption_keys import Key, KeyFile

RECORD: Final = "encryption.json"
INNER: Final = "encrypted"
_NO_FSCRYPT: Final = (errno.ENOTTY, errno.EOPNOTSUPP, errno.ENOPKG, errno.ENOSYS)
_CONVERTING: Final = "To convert a cluster, replace each node by one with a new directory."
_LEFTOVERS: Final = {
    fscrypt.Leftover.OPEN_FILES: "some of its files are still open. Close them, and start and stop the node again",
    fscrypt.Leftover.OTHER_USERS: "another user has loaded its key too. Unmount the volume to lock it",
}


def must_not_be_encrypted(path: Path) -> None:
    if os.path.exists(path / RECORD) or os.path.isdir(path / INNER):
        raise StoreError(
            f"the data directory {path} is encrypted, and only txndb's commands with --encryption-key-file open it"
        )


@contextmanager
def opened_for_repair(path: Path, key_file: Path | None, event: Callable[[str], None]) -> Iterator[Path]:
    """Yield the directory that holds the files of an existing node. `path` may be that of one of its processes."""
    if key_file is None:
        must_not_be_encrypted(path)
        _must_not_take_over(path / "engine")
        yield path
        return
    outer = next((parent for parent in (path, *path.resolve().parents) if (parent / RECORD).exists()), None)
    if outer is None:
        raise StoreError(f"{path} is not an encrypted data directory")
    _must_not_take_over(outer / RECORD)
    with EncryptedDirectory(outer, key_file).unlocked(event, rotates=False):
        yield path / INNER if outer is path else path


def _must_not_take_over(node_file: Path) -> None:
    """Refuse root in another user's directory, because the node could not open the files that root creates there."""
    if os.geteuid() == 0 and node_file.exists() and (owner := node_file.stat().st_uid) != 0:
        raise StoreError(
            f"the data directory {node_file.parent} belongs to another user, who could not open files that root writes",
            hint=f"Run the command as the node's user, for example with `sudo -u '#{owner}'`.",
        )


@dataclass(frozen=True)
class EncryptedDirectory:
    """The outer directory, and the file with its key."""

    path: Path
    key_file: Path

    @property
    def inner_path(self) -> Path:
        return self.path / INNER

    @contextmanager
    def unlocked(self, event: Callable[[str], None], *, rotates: bool = True) -> Iterator[None]:
        """Load the key into the kernel, after creating the directory or rotating the key if that is due."""
        keys = self._read_keys()
        with self._explaining_errors():
            self.path.mkdir(0o700, parents=True, exist_ok=True)
        with self._locked(fcntl.LOCK_EX | fcntl.LOCK_NB, event) as descriptor:
            with self._explaining_errors():
                if not (self.path / RECORD).exists():
                    self._create(keys.current)
                key = self._load_key(keys)
                if rotates:
                    self._rotate(keys, event)
                    key = keys.current
            fcntl.flock(descriptor, fcntl.LOCK_SH)
            event(f"the data directory is encrypted with the key {key.fingerprint}")
            yield

    def in_use(self, event: Callable[[str], None]) -> AbstractContextManager[object]:
        """Keep the key in the kernel, which another process of the same user has loaded."""
        return self._locked(fcntl.LOCK_SH, event)

    def rotate(self, event: Callable[[str], None]) -> None:
        """Wrap the master key with the key file's first key, unless that is so already. Raises `StoreError`."""
        with self._explaining_errors():
            self._rotate(self._read_keys(), event)

    def _read_keys(self) -> KeyFile:
        from txndb.server.disk.encryption_keys import KeyFile  # Its library is slow to import.

        if self.key_file.resolve().is_relative_to(self.path.resolve()):
            raise StoreError(
                f"the key file {self.key_file} is inside the data directory, so it would protect nothing",
                hint="Keep it on another disk, or in memory.",
            )
        return KeyFile(self.key_file)

    def _create(self, key: Key) -> None:
        inner = self.inner_path
        self._must_be_new()
        master_key = secrets.token_bytes(fscrypt.MASTER_KEY_BYTES)
        identifier = fscrypt.add_key(self.path, master_key)
        with suppress(FileNotFoundError):
            inner.rmdir()  # An interrupted creation has left it.
        inner.mkdir(0o700)
        fscrypt.set_policy(inner, identifier)
        for directory in (inner, self.path, self.path.parent):
            sync_directory(directory)
        self._write_record(key, master_key)

    def _must_be_new(self) -> None:
        names = {name for name in os.listdir(self.path) if not name.startswith(".")} - {"lost+found"}
        if INNER in names and os.listdir(self.inner_path):
            raise StoreError(
                f"the data directory {self.path} has lost its file {RECORD}, without which its data cannot be read",
                hint="Put back a copy of that file, replace the node, or restore a backup.",
            )
        if names - {INNER}:
            raise StoreError(
                f"the data directory {self.path} holds files that are not encrypted, and only a new one can be",
                hint=_CONVERTING,
            )

    def _load_key(self, keys: KeyFile) -> Key:
        """Give the master key to the kernel, and return the key that wraps it."""
        master_key, key = keys.unwrap(self.path / RECORD)
        expected = fscrypt.key_identifier_of(self.inner_path)
        if expected is None:
            raise StoreError(
                f"{self.inner_path} is not encrypted, probably because its files were copied one by one",
                hint="Copy the whole volume instead, or replace the node. The copy may be plain text, so erase it.",
            )
        if (identifier := fscrypt.add_key(self.path, master_key)) != expected:
            fscrypt.remove_key(self.path, identifier)
            raise StoreError(
                f"{self.path / RECORD} belongs to another data directory",
                hint="Put back the right file, replace the node, or restore a backup.",
            )
        return key

    def _rotate(self, keys: KeyFile, event: Callable[[str], None]) -> None:
        master_key, key = keys.unwrap(self.path / RECORD)
        if key is not keys.current:
            self._write_record(keys.current, master_key)
            event(f"rotated the encryption key from {key.fingerprint} to {keys.current.fingerprint}")
        else:
            sync_directory(self.path)  # Another process of this machine may just have rotated it.

    def _write_record(self, key: Key, master_key: bytes) -> None:
        descriptor, name = tempfile.mkstemp(prefix=".", dir=self.path)  # Several processes may write at once.
        try:
            with open(descriptor, "wb") as file:
                file.write(msgspec.json.encode(key.wrap(master_key)) + b"\n")
                file.flush()
                sync_file(descriptor)
            os.replace(name, self.path / RECORD)
        except OSError:
            os.unlink(name)
            raise
        sync_directory(self.path)

    @contextmanager
    def _locked(self, mode: int, event: Callable[[str], None]) -> Iterator[int]:
        """Lock the directory, and remove the key afterwards unless another process still needs it."""
        with self._explaining_errors():
            descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, mode)
        except BlockingIOError:
            os.close(descriptor)
            raise StoreError(
                f"the data directory {self.path} is in use by another process", hint="Stop its node first."
            ) from None
        try:
            yield descriptor
        finally:
            with suppress(OSError):  # Another process has the lock, or the key was never loaded.
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self._remove_key(event)
            os.close(descriptor)

    def _remove_key(self, event: Callable[[str], None]) -> None:
        if identifier := fscrypt.key_identifier_of(self.inner_path):
            for leftover in fscrypt.remove_key(self.path, identifier):
                event(f"warning: data in {self.path} may stay readable, because {_LEFTOVERS[leftover]}")

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in _NO_FSCRYPT:
                raise StoreError(
                    f"the file system of {self.path} cannot encrypt directories",
                    hint="Use Linux with ext4, and turn the feature on with `tune2fs -O encrypt DEVICE`. "
                    "Otherwise use an encrypted volume, without --encryption-key-file.",
                ) from None
            cause = f"{error.strerror}: {error.filename}" if error.filename else error.strerror
            raise StoreError(f"cannot use the encrypted data directory {self.path}: {cause}") from None
