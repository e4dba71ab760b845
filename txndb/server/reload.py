"""Reads a node's certificates, rules and encryption key again, on SIGHUP or `pg_reload_conf()`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.exceptions import StoreError
from txndb.server.access.setup import Access
from txndb.server.disk.encryption import EncryptedDirectory

_RELOAD: Final = Call("reload configuration", NOTHING, list[str])


class Reloader:
    """Reloads the files of one node, and asks the others to reload theirs."""

    def __init__(
        self, node: Node, access: Access, encryption: EncryptedDirectory | None, event: Callable[[str], None]
    ) -> None:
        self._node = node
        self._access = access
        self._encryption = encryption
        self._event = event
        self._one_at_a_time = asyncio.Lock()
        node.member_calls.answer(_RELOAD, lambda _: self.reload())
        node.sql.services.configuration_files.reload_everywhere = self._reload_everywhere

    async def reload(self) -> list[str]:
        """Return the problems with this node's files. For each, what was loaded before stays in force."""
        async with self._one_at_a_time:
            self._event("reloading the configuration files")
            problems = self._access.reload()
            if self._encryption is not None:
                try:
                    await asyncio.to_thread(self._encryption.rotate, self._event)
                except StoreError as error:
                    problems.append(f"{error.message}; the node could not start like this")
                    self._event(problems[-1])
            services = self._node.sql.services
            services.configuration_files.loaded_us = services.wall_us()
            return problems

    async def _reload_everywhere(self) -> list[str]:
        answers = await self._node.member_calls.ask_all(_RELOAD, None)
        return [
            f"node {member}: {problem}"
            for member in sorted({self._node.node, *self._node.other_members()})
            for problem in answers.get(member, ["it did not answer"])
        ]
