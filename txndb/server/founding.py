"""Decides whether an empty node may create a cluster.

A service manager starts a node with the same options every time, also after its disk was lost. Such a node must not
create a second cluster, into which the clients of the first would write.

Invariants:
1. A node that other machines can reach creates a cluster only with `--init`.
2. With `--join`, it does so only when every other node of that list has reported that it is empty too. While one does
   not answer, the node waits, because that one may have the cluster's data.
3. It creates none while the members of another cluster call its address, and gives up a new one when they begin to.
4. No caller can stop a cluster that has a second member, has been restarted, or is older than `NEW_CLUSTER_S`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from txndb.cluster.environment import Transport
from txndb.cluster.members.joining import CLUSTER_ID, JOIN_PAUSE_S
from txndb.cluster.wire.member_calls import NOTHING, RAW, Call, unless_failed
from txndb.exceptions import StoreError, TxndbError
from txndb.server.config import ConfigError, Listener, ServerConfig, is_loopback
from txndb.server.peers.handshake import Hello
from txndb.server.peers.links import BACKOFF_MAX_S

STATE: Final = Call("founding", NOTHING, RAW, CLUSTER_ID.timeout_us, is_bare=True)
EMPTY: Final = b"empty"
FOUNDER: Final = b"founder"
"""The replies of a node without data when asked for its state: FOUNDER if it was started with `--init`, else EMPTY."""
LISTEN_S: Final = 1.25 * BACKOFF_MAX_S
"""How long a node listens before it creates a cluster. Every running member of a former one calls within that time."""
NEW_CLUSTER_S: Final = 60.0


def must_be_asked_for(config: ServerConfig, listeners: Iterable[Listener]) -> None:
    """Raise `ConfigError` if a node that is about to create a cluster lacks `--init` although it needs it."""
    if not config.init and not all(is_loopback(listener.host) for listener in listeners):
        raise ConfigError(
            "this node has no data, and other machines can reach it, so it creates a cluster only with --init",
            hint="For a new cluster, pass --init to this one start. If the node has lost its disk, name the other "
            "members with --join instead.",
        )


class FoundingGuard:
    """Notices that a new cluster would take the address of another cluster's member.

    `is_address_chosen` is false for a node that has picked a free port, whose callers can only be strays.
    """

    def __init__(self, *, is_address_chosen: bool, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._is_address_chosen = is_address_chosen
        self._monotonic_s = monotonic_s
        self._listens_since_s = monotonic_s()
        self._stranger: Hello | None = None
        self._is_new: Callable[[], bool] = lambda: False
        self._give_up: Callable[[TxndbError], None] = lambda _: None

    async def permit_founding(
        self, has_grown: Callable[[], bool], give_up: Callable[[TxndbError], None]
    ) -> None:
        """Return when the node may create a cluster, or raise `StoreError`.

        `give_up` is called if a stranger calls while that cluster is new. `has_grown` says whether a node has joined.
        """
        if not self._is_address_chosen:
            return
        await asyncio.sleep(self._listens_since_s + LISTEN_S - self._monotonic_s())
        if self._stranger is not None:
            raise StoreError(
                f"this node has no data, and creates no cluster, because {_describe(self._stranger)}",
                hint="If it has lost its disk, start it with --join and the --rpc address of another member. For a "
                "separate cluster, choose other addresses.",
            )
        new_until_s = self._monotonic_s() + NEW_CLUSTER_S
        self._is_new = lambda: self._monotonic_s() < new_until_s and not has_grown()
        self._give_up = give_up

    def on_stranger(self, hello: Hello) -> None:
        self._stranger = hello
        if self._is_new():
            self._give_up(
                StoreError(
                    f"this node has just created a cluster, but {_describe(hello)}",
                    hint="If it has lost its disk, move the new data directory aside, and start it with --join and "
                    "the --rpc address of another member. Only that directory has what was just written here.",
                )
            )


def _describe(hello: Hello) -> str:
    return f"node {hello.node} of the cluster {hello.cluster_id.hex()} expects its node {hello.to} at this address"


async def should_bootstrap(transport: Transport, others: Sequence[str], event: Callable[[str], None]) -> bool:
    """Return True once all other nodes in --join report that they have no data, and False as soon as one of them
    already belongs to a cluster.
    """
    told: list[str] = []
    while True:
        answers = await asyncio.gather(*(_ask(transport, address) for address in others))
        if any(answer not in (None, EMPTY, FOUNDER) for answer in answers):
            return False
        silent = [address for address, answer in zip(others, answers, strict=True) if answer is None]
        if not silent and FOUNDER in answers:
            raise ConfigError(
                f"the node at {others[answers.index(FOUNDER)]} was also started with --init",
                hint="Pass --init to one node only.",
            )
        if not silent:
            return True
        if silent != told:
            told = silent
            event(f"--init: waiting for {', '.join(silent)} to report whether a cluster already exists")
        await asyncio.sleep(JOIN_PAUSE_S)


async def _ask(transport: Transport, address: str) -> bytes | None:
    """Return the node's cluster id, EMPTY or FOUNDER, or None if it does not answer."""
    for call in (CLUSTER_ID, STATE):
        if (answer := await unless_failed(call.send(transport.call, address, None))) is not None:
            return answer
    return None
