"""Finds out why a node cannot join. gRPC reports only that the connection failed."""

from __future__ import annotations

import asyncio
import ssl
from functools import partial
from typing import Final

from txndb.exceptions import UnavailableError
from txndb.server.peers.names import connect_by_name
from txndb.tls.tunnel import NODE_NAME

PROBE_TIMEOUT_S: Final = 1.0


async def explain_silence(address: str, error: UnavailableError, *, secured: bool) -> UnavailableError:
    """Find out why the node at `address` did not answer a join, and return a more helpful error to raise for `error`.

    It tries a TLS handshake to distinguish a wrong address from a TLS mismatch between the two nodes. `secured` says
    whether this node has `--certs`.
    """
    speaks_tls = await _speaks_tls(address)
    if speaks_tls is None:
        message = error.message
        hint = "Check that a node runs there, and that this is its --rpc address."
    elif speaks_tls and not secured:
        message = f"the node at {address} requires TLS, and this node has no certificates"
        hint = "Make them with `txndb cert node`, from the cluster's authority, and start with --certs."
    elif speaks_tls:
        message = f"the node at {address} does not accept this node's certificate"
        hint = "Its log says why. Both certificates must be from one authority, and not have expired."
    elif secured:
        message = f"the server at {address} does not speak TLS, and this node has --certs"
        hint = "Give --certs to all nodes of a cluster or to none, and name a node's --rpc address."
    else:
        message = error.message
        hint = "Something listens there, but --join needs a node's --rpc address."
    return UnavailableError(message, detail=error.detail, hint=hint)


async def _speaks_tls(address: str) -> bool | None:
    """Return whether the server at `address` completes a TLS handshake, or None if no TCP connection can be made."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    host, _, port = address.rpartition(":")
    writer = None
    try:
        connect = partial(asyncio.open_connection, port=int(port))
        _, writer = await connect_by_name(host.strip("[]"), int(port), connect, PROBE_TIMEOUT_S)
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            await writer.start_tls(context, server_hostname=NODE_NAME)
    except (OSError, ValueError):
        return None if writer is None else False
    finally:
        if writer is not None:
            writer.transport.abort()
    return True
