"""Decides whether an empty node that was started with `--init` bootstraps a cluster or joins one.

A service manager starts a node with the same options every time, also after its disk was lost. Such a node must not
bootstrap a second cluster. So it bootstraps only when every other node of `--join` has reported that it is empty too.
While one does not answer, the node waits, because that one may have the cluster's data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from txndb.cluster.environment import Transport
from txndb.cluster.members.joining import CHECK_TIMEOUT_US, JOIN_PAUSE_S
from txndb.errors import TxndbError, log_if_internal
from txndb.server.config import ConfigError

METHOD: Final = "founding"
EMPTY: Final = b"empty"
FOUNDER: Final = b"founder"
"""The replies of a node without data when asked for its state: FOUNDER if it was started with `--init`, else EMPTY."""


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
    for method in ("cluster-id", METHOD):
        try:
            return await transport.call(address, method, b"", CHECK_TIMEOUT_US)
        except TxndbError as error:
            log_if_internal(error)
            continue
    return None
