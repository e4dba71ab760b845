"""Tells backups whether any node of the cluster has an encrypted data directory."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.releases.versions import Since

_IS_ENCRYPTED: Final = Call("is the store encrypted", NOTHING, bool)


def report_encryption(node: Node, *, is_encrypted: bool) -> None:
    """Answer for this node's store, and let its sessions ask the nodes that are up."""

    async def has_encrypted_store() -> bool:
        if is_encrypted or node.version_in_use < Since.UNENCRYPTED_BACKUPS:
            return is_encrypted
        return any((await node.member_calls.ask_all(_IS_ENCRYPTED, None)).values())

    node.member_calls.answer(_IS_ENCRYPTED, lambda _: is_encrypted)
    node.sql.services.has_encrypted_store = has_encrypted_store
