"""The lease holder's side of a catalog change: it serves the requests of DDL transactions."""

from __future__ import annotations

from txndb.cluster.catalogleases.acquirer import Acquirer
from txndb.cluster.catalogleases.messages import (
    ChangeNotice,
    InUseReply,
    LeasesReturned,
    encode_message,
)
from txndb.cluster.catalogleases.users import Users
from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId, Timestamp
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.readset import LookupKey
from txndb.txn.coordinator import Transaction


class Holder:
    """Ends this node's leases for the objects that a DDL changes, and replies to the DDL."""

    def __init__(self, node: NodeRole, users: Users, acquirer: Acquirer) -> None:
        self._node = node
        self._users = users
        self._acquirer = acquirer
        self._in_progress: set[tuple[NodeId, int]] = set()
        """The (sender, request id) of each request being served, so that the sender's retransmissions are ignored."""

    def on_request(self, sender: NodeId, message: ChangeNotice) -> None:
        """Serve a request from a DDL on another node."""
        if message.incarnation != self._node.incarnation:
            return  # the previous process acquired this lease, so it has to expire (invariant 4)
        if not message.last:
            age = message.age_ts, message.age_id
            has_older = self._users.has_older(
                frozenset(message.uses), age, takes_metadata_lock=message.takes_metadata_lock
            )
            self._node.send_session(sender, encode_message(InUseReply(message.request, has_older)))
        elif (sender, message.request) not in self._in_progress:
            self._in_progress.add((sender, message.request))
            self._node.spawn(self._end_and_reply(sender, message), "return catalog lease")

    async def _end_and_reply(self, sender: NodeId, message: ChangeNotice) -> None:
        try:
            age = (message.age_ts, message.age_id)
            used_ts = await self.end_objects(message.number, frozenset(message.uses), age)
            self._node.send_session(sender, encode_message(LeasesReturned(message.request, used_ts)))
        finally:
            self._in_progress.discard((sender, message.request))

    async def end_objects(
        self,
        number: int,
        objects: frozenset[LookupKey],
        age: Age,
        *,
        local_ddl: Transaction | None = None,
        is_private: bool = False,
    ) -> Timestamp:
        """End this node's leases up to `number` for the objects that a DDL changes, and start acquiring a new lease.

        The DDL has already locked the catalog's version row. Return the timestamp that its commit must exceed.
        """
        used_ts = await self._users.drain_objects(
            number, objects, age, local_ddl=local_ddl, is_private=is_private
        )
        self._acquirer.start_in_background()  # it waits for the DDL, and then fetches the new version
        return used_ts
