"""Tells backups whether any node of the cluster has an encrypted data directory."""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.cluster.node import Node
from txndb.releases.versions import Since

_SUBJECT: Final = "is the store encrypted"


def report_encryption(node: Node, *, is_encrypted: bool) -> None:
    """Answer for this node's store, and let its sessions ask the nodes that are up."""

    async def on_question(_: bool) -> bool:
        return is_encrypted

    async def has_encrypted_store() -> bool:
        if is_encrypted or node.version_in_use < Since.UNENCRYPTED_BACKUPS:
            return is_encrypted
        return any(
            await asyncio.gather(
                *(node.member_calls.ask(peer, _SUBJECT, True, bool) for peer in node.live_peers)
            )
        )

    node.member_calls.answer(_SUBJECT, bool, on_question)
    node.sql.services.has_encrypted_store = has_encrypted_store
