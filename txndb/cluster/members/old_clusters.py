"""Keeps a node from working with members that are older than the previous release.

A node never runs at a cluster version below `PREVIOUS_VERSION`. An older cluster is stopped as a whole, and each of its
stores is *lifted* when the new release first opens it: it takes that version into use without asking the other members,
of which some may be gone for good. Those have not promised the version, so the store also promises `BINARY_VERSION`,
which shuts out every earlier release (`txndb.cluster.members.version`).

Invariants:
1. A lifted store is synced before any of its replicas is loaded.
2. A store is not lifted while a member of an earlier release answers, so an attempt at a rolling upgrade changes
   nothing. The check is a courtesy to the operator. Safety rests on the promise, because a member may be unreachable.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.environment import Environment
from txndb.cluster.identity import Identity
from txndb.cluster.members.advertised import STATUS
from txndb.cluster.members.claim import CLAIM_TIMEOUT_US, ClaimAnswer
from txndb.cluster.wire.member_calls import unless_failed
from txndb.exceptions import StoreError
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION

STOP_ALL_NODES: Final = (
    f"Only a cluster that is finalized at version {PREVIOUS_VERSION} can be upgraded node by node. Stop all nodes, "
    "copy their data directories, and start them on this release without --hold-version."
)


def lifted(identity: Identity) -> Identity:
    """Return the identity with which this release runs a store."""
    if identity.version >= PREVIOUS_VERSION:
        return identity
    return msgspec.structs.replace(identity, version=PREVIOUS_VERSION, promised_version=BINARY_VERSION)


def check_held_version(binary_version: int, identity: Identity | None = None) -> None:
    """Raise `StoreError` if `--hold-version` asks for a rollback that this release cannot allow."""
    if binary_version < PREVIOUS_VERSION:
        raise StoreError(
            f"this release cannot hold a cluster at version {binary_version}", hint=STOP_ALL_NODES
        )
    if identity is not None and binary_version < lifted(identity).promised_version:
        raise StoreError(
            f"the data directory is at cluster version {identity.version}, which this release cannot hold",
            hint=STOP_ALL_NODES,
        )


async def check_running_members(
    env: Environment, identity: Identity, answers: dict[str, ClaimAnswer]
) -> None:
    """Raise `StoreError` if a member runs that this node could neither work with nor has shut out already."""
    if identity.promised_version >= BINARY_VERSION:
        return
    for address, answer in answers.items():
        if answer.release >= BINARY_VERSION:
            continue
        if identity.version < PREVIOUS_VERSION:
            raise StoreError(
                f"the data directory is at cluster version {identity.version}, and node {answer.node} at {address} "
                "still runs an earlier release",
                hint=STOP_ALL_NODES,
            )
        if (version := await _version_in_use(env, address)) < PREVIOUS_VERSION:
            raise StoreError(
                f"node {answer.node} at {address} still uses cluster version {version}", hint=STOP_ALL_NODES
            )


async def _version_in_use(env: Environment, address: str) -> int:
    """Ask a member for its cluster version, which lags behind the others' if a raise was interrupted."""
    status = await unless_failed(STATUS.send(env.transport.call, address, None, CLAIM_TIMEOUT_US))
    return PREVIOUS_VERSION if status is None else int(status.get("cluster_version", 1))


def check_joined_version(version: int) -> None:
    """Raise `StoreError` if the cluster that a new node is about to join is too old for it."""
    if version < PREVIOUS_VERSION:
        raise StoreError(f"this release cannot join a cluster at version {version}", hint=STOP_ALL_NODES)
