"""Forwards a cancel request to the node that has its session.

A client sends the request on a new connection, which a load balancer, or the supervisor of `--processes`, may give to
any node. The process id names the session's node, and only that node checks the secret.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import Call
from txndb.pgwire.backend import secret_bytes
from txndb.server.pg.listener import PgServer
from txndb.sql.session.shared.services import is_process_of

_CANCEL: Final = Call("cancel request", tuple[int, int], bool)
_CANCEL_LONG: Final = Call("cancel with a long key", tuple[int, bytes], bool)


def forward_cancel_requests(node: Node, pg: PgServer) -> None:
    """Make `pg` forward the requests for other nodes' sessions, and accept those that other nodes forward."""

    async def forward(process_id: int, secret: int) -> None:
        for other in sorted(node.health.present()):
            if other == node.node or not is_process_of(process_id, other):
                continue
            if secret < 2**32:
                await node.member_calls.ask(other, _CANCEL, (process_id, secret))
            else:
                await node.member_calls.ask(other, _CANCEL_LONG, (process_id, secret_bytes(secret)))

    pg.cancel_elsewhere = forward
    node.member_calls.answer(_CANCEL, lambda key: pg.cancel(*key))
    node.member_calls.answer(_CANCEL_LONG, lambda key: pg.cancel(key[0], int.from_bytes(key[1], "big")))
