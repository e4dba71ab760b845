"""Encryption of backup files with AES-256-GCM.

A file is a random nonce followed by the ciphertext and its tag. The file's name is the associated data, so one file
cannot stand in for another. The key is derived from a passphrase by scrypt, or from a user's key by HKDF. The salt is
the id of the cluster that takes the backup, so that all backups of a chain have one key.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState

PASSPHRASE_OPTION: Final = "encryption_passphrase"
KEY_OPTION: Final = "encryption_key"
NONCE_BYTES: Final = 12
_KEY_BYTES: Final = 32
_SCRYPT: Final = "scrypt-32768-8-3"
_HKDF: Final = "hkdf-sha256"
_SECRET_NAMES: Final = {_SCRYPT: "passphrase", _HKDF: "key"}
_HINT: Final = (
    "Give WITH encryption_passphrase or encryption_key (txndb backup: --passphrase-file or --key-file)."
)


class OtherClusterKeyError(SqlError):
    """A job cannot read another cluster's backup, because it has only the key that was derived for its own."""


class Derivation(msgspec.Struct, frozen=True):
    """How a key is derived from the user's secret. It is stored unencrypted."""

    function: str
    salt: str


class BackupKey(msgspec.Struct, frozen=True):
    """A derived key. Jobs and schedules store this instead of the user's secret."""

    derivation: Derivation
    key: bytes

    def __repr__(self) -> str:
        return f"BackupKey({self.derivation})"

    def encrypt(self, name: str, data: bytes, nonce: bytes) -> bytes:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        return nonce + AESGCM(self.key).encrypt(nonce, data, name.encode())

    def decrypt(self, name: str, data: bytes) -> bytes:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        try:
            return AESGCM(self.key).decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], name.encode())
        except (InvalidTag, ValueError):
            message = f'could not decrypt "{name}": the {_SECRET_NAMES[self.derivation.function]} is wrong'
            raise sql_error(
                SqlState.INVALID_PASSWORD,
                message,
                detail="If the key or passphrase is correct, the file has been altered.",
            ) from None


def _derive(derivation: Derivation, secret: bytes) -> BackupKey:
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    salt = derivation.salt.encode()
    if derivation.function == _HKDF:
        return BackupKey(derivation, HKDF(SHA256(), _KEY_BYTES, salt, b"txndb backup").derive(secret))
    key = hashlib.scrypt(secret, salt=salt, n=32768, r=8, p=3, maxmem=64 << 20, dklen=_KEY_BYTES)
    return BackupKey(derivation, key)


class Keyring:
    """The source of backup encryption keys: the passphrase or key given in a statement, or a derived key that a job has
    stored. It is empty if there is no encryption.
    """

    def __init__(self, key: BackupKey | None = None) -> None:
        self._keys = {key.derivation: key} if key else {}
        self._secret: bytes | None = None
        self.function = key.derivation.function if key else ""
        """The key derivation function, or "" if the keyring is empty."""

    @classmethod
    def from_options(cls, options: Mapping[str, str | None]) -> Keyring:
        made = cls()
        passphrase = options.get(PASSPHRASE_OPTION)
        key = options.get(KEY_OPTION)
        if key and not re.fullmatch(r"[0-9a-fA-F]{64}", key):
            hint = "Generate a key with `openssl rand -hex 32`."
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f"{KEY_OPTION} must be 64 hexadecimal digits", hint=hint
            )
        if key:
            made.function, made._secret = _HKDF, bytes.fromhex(key)
        elif passphrase:
            made.function, made._secret = _SCRYPT, passphrase.encode()
        return made

    async def key_for(
        self,
        name: str,
        derivation: Derivation | None,
        run_blocking: Callable[[Callable[[], BackupKey]], Awaitable[BackupKey]],
    ) -> BackupKey | None:
        """Return the key for the backup `name`, or None if the backup is unencrypted and the keyring is empty.

        An unencrypted backup is refused if the keyring has a secret, because anyone who can write to the location could
        have put it there.
        """
        if derivation is None:
            if self.function:
                hint = "Leave the passphrase or key out, and give encrypted backups a location of their own."
                raise sql_error(
                    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'backup "{name}" is not encrypted', hint=hint
                )
            return None
        if derivation.function != self.function:
            secret = _SECRET_NAMES.get(derivation.function, "secret of an unknown kind")
            raise sql_error(
                SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
                f'backup "{name}" is encrypted, and needs its {secret}',
                hint=_HINT,
            )
        if derivation not in self._keys:
            if self._secret is None:
                raise OtherClusterKeyError(
                    SqlState.INVALID_PASSWORD, f'backup "{name}" was encrypted by another cluster'
                )
            self._keys[derivation] = await run_blocking(partial(_derive, derivation, self._secret))
        return self._keys[derivation]
