"""The result of a request handler: a response, or a marker that the response will be sent later."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final

from txndb.ranges import api
from txndb.ranges.outputs import Handle, Outbox, SendResponse


class Deferred(enum.Enum):
    """The type of `DEFERRED`."""

    DEFERRED = enum.auto()


DEFERRED: Final = Deferred.DEFERRED
"""The request is parked, proposed or in commit wait. A `SendResponse` output will answer it."""

Reply = api.Response | Deferred


def respond(out: Outbox, handles: Iterable[Handle], response: api.Response) -> None:
    """Send the same response to each of several deferred requests."""
    for handle in handles:
        out.append(SendResponse(handle, response))
