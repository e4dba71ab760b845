"""Reads the small files that users write, such as certificates, keys, credentials and access rules.

Editors and shells save text as UTF-8 with or without a byte order mark, or as UTF-16 with one.
"""

from __future__ import annotations

import stat
from pathlib import Path

import webencodings

from txndb.exceptions import StoreError
from txndb.exceptions.sqlstate import SqlState
from txndb.host.platform import HAS_FILE_MODES


class FileError(StoreError, sqlstate=SqlState.CONFIG_FILE_ERROR):
    """A certificate, a key, or an access file such as the host-based authentication rules is unreadable or invalid."""


def read_bytes(path: Path, *, secret: bool = False) -> bytes:
    """Read a file, or raise `FileError`. A `secret` file is refused if anyone but its owner and group has access."""
    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode):
            raise FileError(f"{path} is not a file")
        if secret and HAS_FILE_MODES and mode & stat.S_IRWXO:
            raise FileError(f"{path} is accessible to all users of this machine: restrict it with chmod 600")
        return path.read_bytes()
    except OSError as error:
        raise FileError(f"cannot read {path}: {error.strerror}") from None


def stamp(path: Path) -> tuple[int, ...]:
    """Return a file's inode number, ctime and size, for detecting changes. Return () if the file is inaccessible."""
    try:
        facts = path.stat()
    except OSError:
        return ()
    return facts.st_ino, facts.st_ctime_ns, facts.st_size


def decode(data: bytes, errors: str = "strict") -> str:
    """Return the text of a user's file. `errors` is as in `bytes.decode`."""
    text: str = webencodings.decode(data, "utf-8", errors)[0]
    return text


def as_text(data: bytes, path: Path) -> str:
    """Return the text of a file, with lines that end in LF. Raise `FileError` if it is not text."""
    text = decode(data, "replace")
    if "\0" in text or "\ufffd" in text:
        raise FileError(f"{path} is neither UTF-8, nor UTF-16 with a byte order mark")
    return text.replace("\r\n", "\n").replace("\r", "\n")
