"""A backup location in a bucket of an object store. `bucket_clients` has what differs between the stores.

The store's address and credentials come from the node, never from a statement, so that no job's record holds them.
Every request is idempotent, and is sent again after a transient error or a timeout. The library's own retries are off,
because they leave out some of those cases, such as a listing that stalls.

The library renews the credentials of an identity before they expire. If the store refuses credentials nevertheless,
the request is sent once more by a new client, which reads the credentials file again or asks for a new token.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Final, TypeVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.host.platform import after_fork_in_child
from txndb.resources.limits import NodeLimits
from txndb.server.backup_locations.bucket_clients import SERVICE_ACCOUNTS, ClientRequest, StoreKind
from txndb.server.backup_locations.bucket_errors import Cause, Failure, diagnose
from txndb.server.backup_locations.cloud_access import CloudAccess
from txndb.sql.backup.archive import CredentialsError, LocationUnreachableError, RefusedFileError

if TYPE_CHECKING:
    from obstore.store import AzureStore, GCSStore, S3Store

T = TypeVar("T")
FIRST_PAUSE_S: Final = 0.1
LONGEST_PAUSE_S: Final = 15.0
FIRST_CONTACT_S: Final = 10.0
"""How long to retry while the store has never answered, which usually means that its address is wrong."""
_ADDRESS: Final = re.compile(r"[\w-]+://([A-Za-z0-9][A-Za-z0-9._-]*)(/[^?]*)?")
_MISSING_BUCKET: Final = re.compile(r"NoSuchBucket|ContainerNotFound")
_QUOTED_INPUT: Final = re.compile(r'(?<=string )"(?:[^"\\]|\\.)*"')
"""The library's JSON parser quotes a value that it did not expect, which may be part of a key."""
_SECRET_CHARS_MIN: Final = 6
"""A shorter value is a placeholder for a test server, and would match parts of ordinary words."""


class _LibraryThreads:
    """Whether the library can work in this process. Its threads start with the first request, and no fork has them."""

    def __init__(self) -> None:
        self._may_have_started = False
        self._are_lost = False
        after_fork_in_child(self._inherit)

    def _inherit(self) -> None:
        self._are_lost = self._may_have_started

    def require(self, kind: StoreKind) -> None:
        if self._are_lost:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f"cannot use {kind.name}: this process was forked after its parent had used an object store",
                hint='Start workers with multiprocessing.get_context("spawn").',
            )
        self._may_have_started = True


_LIBRARY_THREADS: Final = _LibraryThreads()


class BucketLocation:
    """A backup `Location` in a bucket, addressed as scheme://bucket/prefix."""

    def __init__(self, kind: StoreKind, address: str, limits: NodeLimits, access: CloudAccess) -> None:
        if (parts := _ADDRESS.fullmatch(address)) is None:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                f"a location in {kind.name} must be {kind.schemes[0]}://bucket/prefix, without options",
                hint=f"Credentials and other settings come from the {kind.variable_prefix}… variables in the node's "
                "environment.",
            )
        try:
            from obstore.exceptions import BaseError
        except ImportError:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                f"this node cannot use {kind.name}",
                hint=f"pip install 'txndb[{kind.extra}]'",
            ) from None
        _LIBRARY_THREADS.require(kind)
        self.address = f"{kind.schemes[0]}://{parts[1]}{parts[2] or ''}".rstrip("/")
        self._kind = kind
        self._bucket = parts[1]
        self._prefix = (parts[2] or "").strip("/") or None
        self._limits = limits
        self._access = access
        self._errors = (OSError, ValueError, BaseError)
        self._has_answered = False
        self._has_succeeded = False
        self._secrets = {os.environ.get(name, "") for name in SERVICE_ACCOUNTS}
        """The values that no message may show. Even the name of a key's file may be the key, by mistake."""
        self._client = self._create_client()

    def _create_client(self) -> S3Store | GCSStore | AzureStore:
        secrets = self._access.read_secrets(self._kind.secret_names)
        self._secrets = self._secrets | set(secrets.values())
        # The library's timeout is longer, so that `_request` times out first.
        timeout = timedelta(microseconds=self._limits.s3_request_us, seconds=1)
        try:
            return self._kind.create_client(
                ClientRequest(self._bucket, self._prefix, timeout, secrets, self._access)
            )
        except self._errors as error:
            reason = self._redact(str(error)).splitlines()[0]
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f"invalid location in {self._kind.name}: {reason}"
            ) from None

    def _redact(self, text: str) -> str:
        for secret in sorted(self._secrets, key=len, reverse=True):
            if len(secret) >= _SECRET_CHARS_MIN:
                text = text.replace(secret, "…")
        return _QUOTED_INPUT.sub("…", text)

    async def names(self, directory: str = "") -> list[str]:
        listing = await self._request(
            "list", directory, lambda: self._client.list_with_delimiter_async(directory)
        )
        paths = (*(entry["path"] for entry in listing["objects"]), *listing["common_prefixes"])
        # A store may list the object that marks a directory among that directory's files.
        return [path.rpartition("/")[2] for path in paths if path != directory]

    async def names_after(self, start: str) -> list[str]:
        if not self._kind.lists_from_offset:
            return [name for name in await self.names() if name > start]
        objects = await self._request("list", "", lambda: self._client.list(offset=start).collect_async())
        return [entry["path"] for entry in objects if "/" not in entry["path"]]

    async def read(self, name: str) -> bytes:
        async def download() -> bytes:
            return bytes(await (await self._client.get_async(name)).bytes_async())

        return await self._request("read", name, download)

    async def write(self, name: str, data: bytes) -> None:
        attempts = 0

        async def upload() -> None:
            nonlocal attempts
            attempts += 1
            await self._client.put_async(name, data, use_multipart=False)

        try:
            await self._request("write", name, upload)
        except SqlError as error:
            # An attempt whose answer was lost may have stored the object, which the store now refuses to overwrite.
            was_refused_again = attempts > 1 and not error.detail
            if not (was_refused_again and await self._holds(name, data)):
                raise

    async def _holds(self, name: str, data: bytes) -> bool:
        try:
            return await self.read(name) == data
        except SqlError:
            return False

    async def delete(self, name: str) -> None:
        try:
            await self._request("delete", name, lambda: self._client.delete_async(name))
        except SqlError as error:
            if error.code != SqlState.UNDEFINED_FILE:
                raise

    async def remove_directory(self, name: str) -> None:
        with suppress(SqlError):
            await self.delete(name)

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def _request(self, verb: str, name: str, send: Callable[[], Awaitable[T]]) -> T:
        """Call `send` and return its result. If its credentials are refused, call it again with fresh ones."""
        try:
            try:
                return await self._send_with_retries(verb, name, send)
            except CredentialsError as error:
                if error.detail:  # It was retried for as long as the limits allow.
                    raise
            self._client = await self.run_blocking(self._create_client)
            return await self._send_with_retries(verb, name, send)
        except CredentialsError as error:
            error.worked_before = self._has_succeeded
            raise

    async def _send_with_retries(self, verb: str, name: str, send: Callable[[], Awaitable[T]]) -> T:
        """Call `send` and return its result, retrying transient errors with exponential backoff and jitter.

        Raise an `SqlError` for any other error, or when the time allowed for retries has run out.
        """
        loop = asyncio.get_running_loop()
        pause_s = FIRST_PAUSE_S
        attempts = 0
        began_s = loop.time()
        summary = f"could not {verb} {self.address}/{name}"
        while True:
            attempts += 1
            try:
                async with asyncio.timeout(self._limits.s3_request_us / 1e6):
                    result = await send()
            except FileNotFoundError as error:
                reason = next(iter(_MISSING_BUCKET.findall(str(error))), os.strerror(errno.ENOENT))
                self._has_answered = True
                raise sql_error(SqlState.UNDEFINED_FILE, f"{summary}: {reason}") from None
            except self._errors as error:
                failure = diagnose(error)
                lacks_token = self._kind.token_request.match(str(error)) is not None
                self._has_answered |= failure.cause not in (Cause.TIMEOUT, Cause.NETWORK)
            except Exception as error:
                if type(error).__name__ != "RustPanic":  # the library has no importable class for it
                    raise
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE,
                    f"{summary}: the {self._kind.name} client could not build a request from its configuration",
                    hint=f"Check the {self._kind.variable_prefix}… variables in the node's environment.",
                ) from None
            else:
                self._has_answered = True
                self._has_succeeded = True
                return result
            spent_s = loop.time() - began_s
            is_unreachable = (
                failure.cause is Cause.NETWORK and not self._has_answered and spent_s >= FIRST_CONTACT_S
            )
            if not failure.is_transient or is_unreachable or spent_s >= self._limits.s3_retry_us / 1e6:
                final = self._error_for(
                    verb, summary, failure, lacks_token=lacks_token, is_unreachable=is_unreachable
                )
                if failure.is_transient:
                    final.detail = f"The request was sent {attempts} times in {spent_s:.0f} s."
                raise final
            await asyncio.sleep(pause_s * random.uniform(0.5, 1))
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)

    def _error_for(
        self, verb: str, summary: str, failure: Failure, *, lacks_token: bool, is_unreachable: bool
    ) -> SqlError:
        reason = self._redact(failure.reason)
        if lacks_token:
            hint = "Check the identity of the node's machine or pod, or the node's credentials."
            return CredentialsError(
                SqlState.IO_ERROR, f"{summary}: could not obtain a token: {reason}", hint=hint
            )
        message = f"{summary}: {reason}"
        if failure.cause is Cause.CREDENTIALS:
            hint = "Put valid credentials into the node's --cloud-credentials-file, or restart the node with them."
            return CredentialsError(SqlState.IO_ERROR, message, hint=hint)
        if failure.cause is Cause.FORBIDDEN and verb == "read":
            return RefusedFileError(SqlState.IO_ERROR, message)
        if is_unreachable:
            hint = f"Check {self._kind.address_variables} in the node's environment."
            return LocationUnreachableError(SqlState.IO_ERROR, message, hint=hint)
        return sql_error(SqlState.IO_ERROR, message)
