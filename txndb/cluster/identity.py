"""A store's identity (cluster, node, incarnation) and the members it last knew, both stored in its engine."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from txndb.cluster.wire.messages import Member
from txndb.encoding.keys import store_key
from txndb.exceptions import CorruptionError, StoreError
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION
from txndb.storage.engine import WriteBatch
from txndb.storage.versioned import VersionedEngine
from txndb.upgrades.identities import completed_identity

IDENTITY_KEY = store_key(b"identity")
MEMBERS_KEY = store_key(b"members")
RECOVERED_KEY = store_key(b"recovered by force")
"""This key is present from a forced recovery until the node has invalidated the replication slots (rule X16)."""


class Identity(msgspec.Struct, frozen=True, array_like=True):
    """The persistent identity of a data directory: its cluster and node ids, clock error bound and cluster version.

    Every start increments `incarnation` and syncs it before sending anything, so that it identifies the process.
    """

    store_id: bytes
    cluster_id: bytes
    node: NodeId
    incarnation: int
    error_bound_us: int
    latest_bound_us: int
    left_host: bool = False
    """Whether the node must assume that it has its own clock. Only then does `--clock auto` need a bound on the
    clock's error.
    """
    settled_bound_us: int = 0
    """A clock error bound that every member is known to use for both `earliest` and `latest` without a shared clock, or
    0 if none is known.
    """
    host_id: str | None = None
    """The host whose clock the node last trusted (`txndb.cluster.members.host_clock`), or None if unknown."""
    joining: bool = False
    """The node has its id, but may not have been admitted yet."""
    promised_version: int = 1
    """Binaries older than this version can no longer open the store (`txndb.cluster.members.version`)."""
    version: int = 1
    """The cluster version that this member uses."""
    time_offset_us: int = 0
    """How far database time is ahead of wall time (rule T9). It is the same on all members."""
    time_offset_changed_us: int = 0
    """The wall time at which the offset last changed, or 0 if it never did."""
    bound_number: int = 0
    """The number of the last change of the clock error bound that this node knows of (rule A4)."""


class NewerIdentity(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of an identity, with the cluster version that its store requires.

    A version 1 binary has no version check, but it cannot decode this wrapper, and so refuses to start.
    """

    needs: str
    version: int
    identity: msgspec.Raw


_encode = msgspec.msgpack.Encoder().encode
_decode_newer = msgspec.msgpack.Decoder(NewerIdentity).decode
_decode_identity = msgspec.msgpack.Decoder(Identity).decode
_decode_members = msgspec.msgpack.Decoder(list[Member]).decode


def load_identity(engine: VersionedEngine, binary_version: int = BINARY_VERSION) -> Identity | None:
    """Return the store's identity, or None for a new store. Raises `StoreError` if this binary is too old for it."""
    value = engine.get(IDENTITY_KEY)
    if value is None:
        return None
    with suppress(msgspec.ValidationError):
        newer = _decode_newer(value)
        if newer.version > binary_version:
            raise StoreError(
                f"the data directory needs cluster version {newer.version}; this release supports {binary_version}",
                hint="Start it with the release that wrote it, or a later one.",
            )
        value = bytes(newer.identity)
    hosts = {member.node: member.host_id for member in load_members(engine)}
    try:
        return _decode_identity(completed_identity(value, hosts.get))
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CorruptionError(
            f"this node's stored identity is unreadable (the record of its node id and cluster id): {error}"
        ) from error


def save_identity(
    engine: VersionedEngine, identity: Identity, initial_data: WriteBatch | None = None
) -> None:
    """Write the identity, atomically with the store's initial data if that is given. The caller syncs."""
    batch = initial_data if initial_data is not None else WriteBatch()
    version = identity.promised_version
    batch.put(
        IDENTITY_KEY,
        _encode(NewerIdentity(f"cluster version {version}", version, msgspec.Raw(_encode(identity)))),
    )
    engine.write(batch)


def load_members(engine: VersionedEngine) -> list[Member]:
    """The members this store last knew."""
    value = engine.get(MEMBERS_KEY)
    return [] if value is None else _decode_members(value)


def members_batch(members: list[Member]) -> WriteBatch:
    """Return a batch that stores the members, so that a restart finds its peers."""
    batch = WriteBatch()
    batch.put(MEMBERS_KEY, _encode(members))
    return batch
