"""Linux's encryption of directories, fscrypt, with policies of version 2.

The kernel encrypts the contents and names of all files below a directory that has a policy, with keys that it derives
from one master key. The structures and numbers are those of the kernel's `include/uapi/linux/fscrypt.h`. All functions
raise `OSError`, with ENOTTY or EOPNOTSUPP if the system or the file system has no fscrypt.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from enum import IntFlag
from pathlib import Path
from typing import Final

from txndb.host.platform import LINUX

MASTER_KEY_BYTES: Final = 64

_SET_POLICY: Final = 0x800C6613
_GET_POLICY: Final = 0xC0096616
_ADD_KEY: Final = 0xC0506617
_REMOVE_KEY: Final = 0xC0406618
_BY_IDENTIFIER: Final = 2
_POLICY_VERSION: Final = 2
_AES_256_XTS: Final = 1
_AES_256_CTS: Final = 4
_PAD_NAMES_TO_32: Final = 3
_POLICY: Final = struct.Struct("BBBB4x16s")
_POLICY_SIZE: Final = struct.Struct("Q")
_ADDITION: Final = struct.Struct("I4x32sI36x")
_REMOVAL: Final = struct.Struct("I4x32sI20x")
_IDENTIFIER_BYTES: Final = 16


class Leftover(IntFlag):
    """What keeps files readable after a user has removed their key."""

    OPEN_FILES = 1
    OTHER_USERS = 2


def _control(directory: Path, request: int, argument: bytes) -> bytes:
    if not LINUX:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    buffer = bytearray(argument)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.ioctl(descriptor, request, buffer)
    finally:
        os.close(descriptor)
    return bytes(buffer)


def add_key(directory: Path, master_key: bytes) -> bytes:
    """Give a key to the directory's file system, which unlocks all files that use it. Return the key's identifier."""
    answer = _control(directory, _ADD_KEY, _ADDITION.pack(_BY_IDENTIFIER, b"", len(master_key)) + master_key)
    identifier: bytes = _ADDITION.unpack_from(answer)[1]
    return identifier[:_IDENTIFIER_BYTES]


def remove_key(directory: Path, identifier: bytes) -> Leftover:
    """Withdraw this user's claim to a key. With the last claim, its files are locked, except those that are open."""
    answer = _control(directory, _REMOVE_KEY, _REMOVAL.pack(_BY_IDENTIFIER, identifier, 0))
    return Leftover(_REMOVAL.unpack(answer)[-1])


def set_policy(directory: Path, identifier: bytes) -> None:
    """Make an empty directory encrypted."""
    policy = _POLICY.pack(_POLICY_VERSION, _AES_256_XTS, _AES_256_CTS, _PAD_NAMES_TO_32, identifier)
    _control(directory, _SET_POLICY, policy)


def key_identifier_of(directory: Path) -> bytes | None:
    """Return the identifier of the key with which a directory is encrypted, or None if it is not."""
    try:
        answer = _control(directory, _GET_POLICY, _POLICY_SIZE.pack(_POLICY.size) + bytes(_POLICY.size))
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTTY, errno.EOPNOTSUPP):
            return None
        raise
    identifier: bytes = _POLICY.unpack_from(answer, _POLICY_SIZE.size)[-1]
    return identifier
