"""An encrypted data directory (`txndb start --encryption-key-file`).

    encryption.json   the master key, wrapped with a key of the operator's (`encryption_keys`)
    encrypted/        the data directory proper (`datadir`), which the kernel encrypts (`txndb.host.fscrypt`)

The outer directory stays plain, because it may be the root of a volume. A release without encryption refuses it, as a
directory with foreign files.

Invariants:
1. No data is written before the record is durable and `encrypted/` has been found to have the record's key.
2. The record is only replaced by one that holds the same master key, so a crash during a rotation loses nothing.
3. Every process that uses the directory holds a shared lock on it, and the last one removes the key from the kernel.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from txndb.errors import StoreError
from txndb.host import fscrypt
from txndb.host.platform import sync_directory, sync_file

if TYPE_CHECKING:
    from txndb.server.disk.encryption_keys import Key, KeyFile

RECORD: Final = "encryption.json"
INNER: Final = "encrypted"
_NO_FSCRYPT: Final = (errno.ENOTTY, errno.EOPNOTSUPP, errno.ENOPKG, errno.ENOSYS)
_CONVERTING: Final = "To convert a cluster, replace each node by one with a new directory."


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
        yield path
        return
    outer = next((parent for parent in (path, *path.resolve().parents) if (parent / RECORD).exists()), None)
    if outer is None:
        raise StoreError(f"{path} is not an encrypted data directory")
    with EncryptedDirectory(outer, key_file).unlocked(event):
        yield path / INNER if outer is path else path


@dataclass(frozen=True)
class EncryptedDirectory:
    """The outer directory, and the file with its key."""

    path: Path
    key_file: Path

    @property
    def inner_path(self) -> Path:
        return self.path / INNER

    @contextmanager
    def unlocked(self, event: Callable[[str], None]) -> Iterator[None]:
        """Load the key into the kernel, after creating the directory or rotating the key if that is due."""
        keys = self._read_keys()
        with self._explaining_errors():
            self.path.mkdir(0o700, parents=True, exist_ok=True)
            if not (self.path / RECORD).exists():
                self._create(keys.current)
        with self.in_use():
            with self._explaining_errors():
                self._load_key(keys)
                self._rotate(keys, event)
            event(f"the data directory is encrypted with the key {keys.current.fingerprint}")
            yield

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep the key in the kernel, and remove it afterwards unless another process still needs it."""
        with self._locked(fcntl.LOCK_SH) as descriptor:
            try:
                yield
            finally:
                with suppress(OSError):  # Another process has the lock, or the key was never loaded.
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    if identifier := fscrypt.key_identifier_of(self.inner_path):
                        fscrypt.remove_key(self.path, identifier)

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
        with self._locked(fcntl.LOCK_EX):
            if (self.path / RECORD).exists():
                return  # Another process was quicker.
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
        if RECORD in names:
            return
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

    def _load_key(self, keys: KeyFile) -> None:
        master_key, _ = keys.unwrap(self.path / RECORD)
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
    def _locked(self, mode: int) -> Iterator[int]:
        with self._explaining_errors():
            descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, mode)
            yield descriptor
        finally:
            os.close(descriptor)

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
