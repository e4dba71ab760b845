"""Classifies the errors of obstore, which reports most details only in its messages."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Final, NamedTuple

_STATUS: Final = re.compile(r"(?:status code: |\(code: )(\d{3})([^:)\n]*)")
"""The second form is that of a deletion in Azure, which is part of a batch."""
_CERTIFICATE: Final = re.compile(r"InvalidCertificate\(\s*(\w+)")
_TRANSIENT_CODES: Final = ("RequestTimeout", "SlowDown", "OperationAborted", "IncompleteBody")
_CREDENTIAL_CODES: Final = (
    "ExpiredToken",
    "TokenRefreshRequired",
    "InvalidToken",
    "InvalidTokenId",
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "AuthenticationFailed",
    "AuthorizationFailure",
)
_UNREADABLE_OBJECT_CODES: Final = ("BlobArchived", "BlobBeingRehydrated", "KMS.")
"""These concern one object, like the status 403, with which S3 answers for an archived one."""


class Cause(Enum):
    """Why a request failed."""

    TIMEOUT = auto()
    NETWORK = auto()
    BUSY = auto()
    """The server answered that the request should be sent again."""
    CREDENTIALS = auto()
    """The store did not accept the credentials, whatever the object."""
    FORBIDDEN = auto()
    """The store knows who asks, and refuses this request."""
    OTHER = auto()


class Failure(NamedTuple):
    """A failed request."""

    cause: Cause
    reason: str

    @property
    def is_transient(self) -> bool:
        return self.cause in (Cause.TIMEOUT, Cause.NETWORK, Cause.BUSY)


def _cause_of(status: int, code: str) -> Cause:
    if status in (408, 429) or (status >= 500 and status != 501) or code in _TRANSIENT_CODES:
        return Cause.BUSY
    if status == 401 or code in _CREDENTIAL_CODES:
        return Cause.CREDENTIALS
    if status == 403 or code.startswith(_UNREADABLE_OBJECT_CODES):
        return Cause.FORBIDDEN
    return Cause.OTHER


def diagnose(error: Exception) -> Failure:
    """Classify a failed request.

    The reason quotes only the <Code> and <Message> of an XML response, because other fields may echo credentials.
    """
    text = str(error)
    if isinstance(error, TimeoutError):
        return Failure(Cause.TIMEOUT, "the request timed out")
    if (status := _STATUS.search(text)) is not None:
        code, message = (next(iter(re.findall(f"<{tag}>([^<]*)<", text)), "") for tag in ("Code", "Message"))
        reason = ": ".join(filter(None, (status[1] + status[2], code, " ".join(message.split()))))
        return Failure(_cause_of(int(status[1]), code), reason)
    reason = " ".join(text.partition("\n\n")[0].split())
    if (certificate := _CERTIFICATE.search(text)) is not None:
        return Failure(Cause.NETWORK, f"the server's certificate is not trusted ({certificate[1]})")
    if "HTTP error" in text or "body" in text.partition("\n")[0]:
        messages = re.findall(r'message: "([^"\\]+)"', text)
        return Failure(Cause.NETWORK, next(iter(messages), reason.rpartition(" - ")[2]))
    return Failure(Cause.OTHER, reason)
