"""The behavior of a gateway while its cluster has an old version (`txndb.releases.versions`)."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.primitives.ids import AttemptId, Timestamp, Token
from txndb.ranges import api
from txndb.ranges.compat import FREE_ONLY
from txndb.ranges.descriptor import RangeDescriptor
from txndb.releases.versions import Since
from txndb.txn import recovery
from txndb.txn.api import Lock
from txndb.txn.footprint import NO_TOKEN, LockFootprint
from txndb.txn.gateway import Gateway

LockRequest = api.Get | api.Scan | api.LockSpan
_SHORTEST_WAIT_US: Final = 1


def adapt_lock_request(version: int, request: LockRequest) -> LockRequest:
    """Translate a lock request into the form that all leaseholders understand."""
    if version >= Since.WOUND_AFTER_GRACE:
        return request
    # No probes detect deadlocks, so each one would last for the whole grace period.
    request = replace(request, grace_us=0)
    if version >= Since.WAIT_POLICIES or request.wait_policy == api.WaitPolicy.BLOCK:
        return request
    if version >= Since.SKIP_LOCKED and request.wait_policy == api.WaitPolicy.SKIP_LOCKED:
        return replace(request, wait_policy=api.WaitPolicy.BLOCK, mode=FREE_ONLY)
    # A very short wait stands in for the policy, although it wounds a younger holder.
    return replace(request, wait_policy=api.WaitPolicy.BLOCK, wait_us=_SHORTEST_WAIT_US)


def skipped_keys(version: int, request: api.Get, response: api.Values) -> tuple[bytes, ...]:
    """Return the keys that SKIP LOCKED left out. Old leaseholders mark them only by a missing value."""
    if version >= Since.WAIT_POLICIES:
        return response.skipped
    return tuple(key for key, value in zip(request.keys, response.values, strict=True) if value is None)


def lock_for_skip_locked(version: int, lock: Lock) -> Lock:
    """Return the lock that SKIP LOCKED takes. Old leaseholders can skip keys only in exclusive mode."""
    return lock if version >= Since.WAIT_POLICIES else Lock.EXCLUSIVE


def ingest_needs_locks(version: int) -> bool:
    """Return whether leaseholders ingest only under an exclusive lock, and choose the timestamp themselves."""
    return Since.INGEST <= version < Since.UNLOCKED_INGEST


def ingest_timestamp(gateway: Gateway) -> Timestamp:
    """Return a new timestamp for ingested versions, or 0 to let an old leaseholder choose it."""
    return Timestamp(0) if ingest_needs_locks(gateway.version_in_use) else gateway.clock.now()


def ingest_token(footprint: LockFootprint, descriptor: RangeDescriptor, write_ts: Timestamp) -> Token:
    """Return the lock token to send with an `Ingest`. Only the old form without a timestamp needs locks,
    and a token.
    """
    return NO_TOKEN if write_ts else footprint.token_for(descriptor)


async def forget_decision(gateway: Gateway, attempt_id: AttemptId, anchor: bytes, deadline_us: int) -> None:
    """Tell the range that recorded a commit that all participants have resolved, so that it can drop their list.

    Such notices are batched, except in old clusters, whose leaseholders need a request for each one.
    """
    if gateway.version_in_use >= Since.PARALLEL_COMMITS:
        gateway.finisher.forget(attempt_id, anchor)
    else:
        await recovery.forget(gateway.sender, attempt_id, anchor, deadline_us)
