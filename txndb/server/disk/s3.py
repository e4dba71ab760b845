"""A backup location in a bucket of an S3-compatible store.

The store's address and credentials come from the node's environment, never from a statement, so that no job's record
holds them. Every request is idempotent, and is sent again after a transient error or a timeout. The library's own
retries are off, because they leave out some of those cases, such as a listing that stalls.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import re
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urlsplit

from txndb.errors import SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.resources.limits import NodeLimits
from txndb.sql.backup.archive import LocationUnreachableError

if TYPE_CHECKING:
    from obstore.store import S3Config

T = TypeVar("T")
FIRST_PAUSE_S: Final = 0.1
LONGEST_PAUSE_S: Final = 15.0
FIRST_CONTACT_S: Final = 10.0
"""How long to retry while the store has never answered, which usually means that its address is wrong."""
_ADDRESS: Final = re.compile(r"s3://([A-Za-z0-9][A-Za-z0-9._-]*)(/[^?]*)?")
_CREDENTIALS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_ENDPOINTS: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_PATTERNS: Final = {
    "AWS_ACCESS_KEY_ID": r"[!-~]+",
    "AWS_SESSION_TOKEN": r"[!-~]*",
    "AWS_REGION": r"[\w-]+",
    "AWS_DEFAULT_REGION": r"[\w-]+",
}
_STATUS: Final = re.compile(r"status code: (\d{3})([^:\n]*)")
_TRANSIENT_CODES: Final = ("RequestTimeout", "SlowDown", "OperationAborted", "IncompleteBody")


def _endpoint() -> str:
    """Return the S3 endpoint URL from the environment variables, or "" to use Amazon's.

    An invalid URL raises 22023. The message leaves the URL out, because it may contain a password.
    """
    for name in _ENDPOINTS:
        if (value := os.environ.get(name)) is None:
            continue
        try:
            url = urlsplit(value)
            is_valid = url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
        except ValueError:
            is_valid = False
        if not is_valid or not re.fullmatch(r"[\w.:/\[\]~%-]+", value, re.ASCII):
            hint = "Give it the form https://host[:port] or http://host[:port], and restart the node."
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                f"{name} in the node's environment is not a valid URL",
                hint=hint,
            )
        return value
    return ""


def _store_config(endpoint: str) -> S3Config:
    """A bucket with Object Lock refuses uploads without a checksum, and some stores lack the bulk deletion request."""
    config: S3Config = {
        "checksum_algorithm": os.environ.get("AWS_CHECKSUM_ALGORITHM", "SHA256"),
        "disable_bulk_delete": True,
    }
    if endpoint:
        config["endpoint"] = endpoint
    return config


def _check_environment() -> None:
    if not all(map(os.environ.get, _CREDENTIALS)):
        hint = "Start it with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in its environment."
        raise sql_error(
            SqlState.INVALID_AUTHORIZATION_SPECIFICATION, "this node has no credentials for S3", hint=hint
        )
    for name, pattern in _PATTERNS.items():
        if name in os.environ and not re.fullmatch(pattern, os.environ[name], re.ASCII):
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                f"{name} in the node's environment is empty or has an invalid character",
            )


def _diagnose(error: Exception) -> tuple[str, bool, bool]:
    """Classify a failed S3 request. Return (a reason to show, whether the store answered, whether a retry may help).

    The reason quotes only the <Code> and <Message> of the store's XML response, because other fields may echo
    credentials.
    """
    text = str(error)
    if isinstance(error, TimeoutError):
        return "the request timed out", False, True
    if (status := _STATUS.search(text)) is not None:
        code, message = (next(iter(re.findall(f"<{tag}>([^<]*)<", text)), "") for tag in ("Code", "Message"))
        number = int(status[1])
        is_transient = number in (408, 429) or (number >= 500 and number != 501) or code in _TRANSIENT_CODES
        return (
            ": ".join(filter(None, (status[1] + status[2], code, " ".join(message.split())))),
            True,
            is_transient,
        )
    is_network_error = "HTTP error" in text or "body" in text.partition("\n")[0]
    reason = " ".join(text.partition("\n\n")[0].split())
    if is_network_error:
        reason = next(iter(re.findall(r'message: "([^"\\]+)"', text)), reason.rpartition(" - ")[2])
    return reason, not is_network_error, is_network_error


class S3Location:
    """A backup `Location` in an S3 bucket, addressed as s3://bucket/prefix."""

    def __init__(self, address: str, limits: NodeLimits) -> None:
        if (found := _ADDRESS.fullmatch(address)) is None:
            hint = "Credentials, region and endpoint come from the AWS_… variables in the node's environment."
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                "a location in S3 must be s3://bucket/prefix, without options",
                hint=hint,
            )
        try:
            from obstore.exceptions import BaseError
            from obstore.store import S3Store
        except ImportError:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, "this node cannot use S3", hint="pip install 'txndb[s3]'"
            ) from None
        _check_environment()
        endpoint = _endpoint()
        self.address = address.rstrip("/")
        self._limits = limits
        self._errors = (OSError, ValueError, BaseError)
        self._has_answered = False
        try:
            self._store = S3Store(
                found[1],
                prefix=(found[2] or "").strip("/") or None,
                config=_store_config(endpoint),
                client_options={
                    "allow_http": endpoint.lower().startswith("http:"),
                    # Longer, so that `_request` times out first.
                    "timeout": timedelta(microseconds=limits.s3_request_us, seconds=1),
                },
                retry_config={"max_retries": 0},
            )
        except (BaseError, ValueError) as error:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f"invalid location in S3: {str(error).splitlines()[0]}"
            ) from None

    async def names(self, directory: str = "") -> list[str]:
        found = await self._request(
            "list", directory, lambda: self._store.list_with_delimiter_async(directory)
        )
        paths = (*(one["path"] for one in found["objects"]), *found["common_prefixes"])
        return [path.rpartition("/")[2] for path in paths]

    async def read(self, name: str) -> bytes:
        async def download() -> bytes:
            return bytes(await (await self._store.get_async(name)).bytes_async())

        return await self._request("read", name, download)

    async def write(self, name: str, data: bytes) -> None:
        await self._request("write", name, lambda: self._store.put_async(name, data, use_multipart=False))

    async def delete(self, name: str) -> None:
        try:
            await self._request("delete", name, lambda: self._store.delete_async(name))
        except SqlError as error:
            if error.code != SqlState.UNDEFINED_FILE:
                raise

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def _request(self, verb: str, name: str, send: Callable[[], Awaitable[T]]) -> T:
        """Call `send` and return its result, retrying transient errors with exponential backoff and jitter.

        Raise an `SqlError` for any other error, or when the time allowed for retries has run out.
        """
        loop = asyncio.get_running_loop()
        pause_s = FIRST_PAUSE_S
        attempts = 0
        began_s = loop.time()
        failure = f"could not {verb} {self.address}/{name}"
        while True:
            attempts += 1
            try:
                async with asyncio.timeout(self._limits.s3_request_us / 1e6):
                    result = await send()
            except FileNotFoundError as error:
                reason = "NoSuchBucket" if "NoSuchBucket" in str(error) else os.strerror(errno.ENOENT)
                self._has_answered = True
                raise sql_error(SqlState.UNDEFINED_FILE, f"{failure}: {reason}") from None
            except self._errors as error:
                reason, is_answer, is_transient = _diagnose(error)
                self._has_answered |= is_answer
                is_slow = isinstance(error, TimeoutError)
            except Exception as error:
                if type(error).__name__ != "RustPanic":  # the library has no importable class for it
                    raise
                hint = "Check the AWS_… variables in the node's environment."
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE,
                    f"{failure}: the S3 client could not build a request from its configuration",
                    hint=hint,
                ) from None
            else:
                self._has_answered = True
                return result
            if not is_transient:
                raise sql_error(SqlState.IO_ERROR, f"{failure}: {reason}")
            spent_s = loop.time() - began_s
            detail = f"The request was sent {attempts} times in {spent_s:.0f} s."
            if not (self._has_answered or is_slow) and spent_s >= FIRST_CONTACT_S:
                hint = "Check AWS_ENDPOINT_URL and AWS_REGION in the node's environment."
                raise LocationUnreachableError(
                    SqlState.IO_ERROR, f"{failure}: {reason}", detail=detail, hint=hint
                )
            if spent_s >= self._limits.s3_retry_us / 1e6:
                raise sql_error(SqlState.IO_ERROR, f"{failure}: {reason}", detail=detail)
            await asyncio.sleep(pause_s * random.uniform(0.5, 1))
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
