"""The operator's key file, and the record in which one of its keys wraps a data directory's master key.

A key file has one key on each line. The first is the current one, and the others are earlier ones, which only unwrap.
The master key never changes, so a rotation rewrites only the record.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap

from txndb.exceptions import StoreError
from txndb.text.files import FileError, as_text, read_bytes

KEY_CHARS_MIN: Final = 32
FORMAT: Final = 1
_HOW_TO_MAKE_A_KEY: Final = "Make a key with: (umask 077; openssl rand -base64 32 > FILE)"


class Key:
    """One line of a key file."""

    def __init__(self, text: str) -> None:
        self._wrapping_key = HKDF(SHA256(), 32, None, b"txndb wrapping key").derive(text.encode())
        self.fingerprint = HKDF(SHA256(), 6, None, b"txndb fingerprint").derive(text.encode()).hex()
        """This names the key in messages and in the record."""

    def wrap(self, master_key: bytes) -> Record:
        return Record(FORMAT, self.fingerprint, aes_key_wrap(self._wrapping_key, master_key))

    def unwrap(self, record: Record) -> bytes:
        return aes_key_unwrap(self._wrapping_key, record.wrapped_key)


class Record(msgspec.Struct, frozen=True):
    """A master key, wrapped as in RFC 3394. It is stored as JSON."""

    format: int
    fingerprint: str
    wrapped_key: bytes


class KeyFile:
    """The keys that a file holds now. Raises `FileError` if it is unusable."""

    def __init__(self, path: Path) -> None:
        self._path = path
        data = read_bytes(path, secret=True)
        try:
            lines = [line.strip() for line in as_text(data, path).split("\n")]
        except FileError:
            raise FileError(f"the key file {path} is not text", hint=_HOW_TO_MAKE_A_KEY) from None
        self._keys = []
        for number, line in enumerate(lines, 1):
            if not line or line.startswith("#"):
                continue
            if len(line) < KEY_CHARS_MIN or not (line.isascii() and line.isprintable()):
                raise FileError(
                    f"line {number} of the key file {path} is not a key of at least {KEY_CHARS_MIN} ASCII characters",
                    hint=_HOW_TO_MAKE_A_KEY,
                )
            self._keys.append(Key(line))
        if not self._keys:
            raise FileError(f"the key file {path} holds no key", hint=_HOW_TO_MAKE_A_KEY)

    @property
    def current(self) -> Key:
        return self._keys[0]

    def unwrap(self, record_path: Path) -> tuple[bytes, Key]:
        """Return the master key of a record, and the key that has wrapped it."""
        record = _read_record(record_path)
        for key in self._keys:
            if key.fingerprint == record.fingerprint:
                try:
                    return key.unwrap(record), key
                except (InvalidUnwrap, ValueError):
                    raise _damaged(record_path) from None
        raise FileError(
            f"the key file {self._path} lacks the key {record.fingerprint}, with which {record_path.parent} is "
            f"encrypted, and has only {', '.join(key.fingerprint for key in self._keys)}",
            hint="Add that key as a further line. If it is lost, replace the node or restore a backup.",
        )


def _read_record(path: Path) -> Record:
    try:
        record = msgspec.json.decode(read_bytes(path), type=Record)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise _damaged(path) from None
    if record.format != FORMAT:
        raise StoreError(
            f"{path} has the unknown format {record.format}", hint="Use the release that wrote it."
        )
    return record


def _damaged(path: Path) -> StoreError:
    return StoreError(
        f"{path}, which holds the data directory's own key, is damaged",
        hint="Put back a copy of that file, replace the node, or restore a backup.",
    )
