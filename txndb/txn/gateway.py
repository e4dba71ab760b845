"""What coordinators of one node share, and what a commit needs of its attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol

from txndb.clock import Clock
from txndb.errors import RetryError, UnavailableError
from txndb.ids import AttemptId, NodeId, Timestamp, Token
from txndb.limits import NodeLimits
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import ProgramCompiler
from txndb.txn.optimistic_scan import PassedPage
from txndb.txn.routing import Sender


class Attempt(Protocol):
    """One attempt of a transaction, as its commit and its node see it."""

    meta: api.TxnMeta
    attempt: AttemptId
    spans: list[tuple[bytes, bytes | None, Token]]
    """Everything read or locked, each with the token it was locked under (K1)."""
    writes: dict[bytes, bytes | None]
    newest: Timestamp
    """The newest version read or overwritten (T5)."""
    not_before: Timestamp
    over: bool
    passed: list[PassedPage]
    """What it has read without a lock on the span."""
    sealed: bool
    """Whether what decides was sent."""
    finishing: asyncio.Task[Any] | None
    """It has ended, and this frees its locks."""

    @property
    def not_after(self) -> Timestamp:
        """Its commit timestamp may not be above this one (D1), which may move while it runs (D3)."""

    def on_wound(self, reason: str, key: bytes = b"", winner: bytes = b"") -> None:
        """A wound notice arrived."""

    def seal(self) -> None:
        """What decides is about to be sent; raises `RetryError` if the attempt has lost."""

    async def written(self) -> Sequence[bytes]:
        """The keys of `writes`, ascending."""

    async def lock(self, keys: Sequence[bytes]) -> None:
        """Lock keys EXCLUSIVE."""

    async def rollback(self) -> None:
        """Drop the attempt and its locks."""

    async def release(self, written: Sequence[bytes] = ()) -> None:
        """Release every lock; `written`, sorted: ranges of these keys end the attempt otherwise."""

    async def by_token(
        self, spans: Sequence[tuple[bytes, bytes | None, Token]], deadline_us: int
    ) -> list[tuple[RangeDescriptor, Token, list[api.Span]]]:
        """Clip spans at the borders of the present ranges and group them by (range, token)."""

    async def validate(self, token: Token, spans: list[api.Span], at: Timestamp, deadline_us: int) -> bool:
        """Have one range check these locks (M4); False: some are elsewhere by now. Raises if one was lost."""

    async def validate_passed(self, at: Timestamp) -> None:
        """Raise `RetryError` if a page that was passed has another row to choose at this time."""

    async def by_range(
        self, keys: Sequence[bytes], deadline_us: int
    ) -> Sequence[tuple[RangeDescriptor, Sequence[bytes]]]:
        """Group keys by the range that holds them."""

    def token_for(self, descriptor: RangeDescriptor) -> Token:
        """The token to name at a range."""

    def dead(self, reason: str, key: bytes = b"", winner: bytes = b"") -> RetryError:
        """Mark the attempt dead (K7); the error to raise."""

    def lost(self, response: api.Response) -> RetryError | UnavailableError:
        """The error an unexpected answer stands for."""


class Gateway(Protocol):
    """What coordinators of one node share."""

    node: NodeId
    incarnation: int
    clock: Clock
    sender: Sender
    compile_program: ProgramCompiler
    limits: NodeLimits
    """How large a transaction may be, and how long it waits for a lock unless it says otherwise."""

    @property
    def version_in_use(self) -> int:
        """The newest version whose messages all members understand."""

    def next_counter(self) -> int:
        """A number no attempt of this incarnation had at the same timestamp."""

    def register(self, txn: Attempt) -> None:
        """The attempt lives: the gateway says so when asked (K5), and passes wound notices on."""

    def unregister(self, txn: Attempt) -> None:
        """The attempt is over, every participant resolved or released."""

    def finishing(self) -> list[asyncio.Task[Any]]:
        """What frees the locks of attempts that have ended here."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run in the background, owned by the node."""


def must_be_bounded(gateway: Gateway) -> None:
    """A gateway whose clock may be off by more than E picks no timestamps (T1). Raises `UnavailableError`."""
    if not gateway.clock.within_bound():
        raise UnavailableError(
            "this node's clock may be off by more than the cluster's bound on clock error",
            hint="It serves again when its clock is synchronised; other nodes do meanwhile.",
        )
