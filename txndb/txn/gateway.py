"""The interfaces between a node, the coordinators of its transactions, and their commits."""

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
from txndb.txn.finishing import Finisher
from txndb.txn.optimistic_scan import OptimisticPage
from txndb.txn.routing import Sender
from txndb.txn.upgrades import LostUpgrades
from txndb.txn.write_buffer import WriteBuffer


class Attempt(Protocol):
    """One attempt of a transaction, as its commit and its node see it."""

    meta: api.TxnMeta
    attempt: AttemptId
    spans: list[tuple[bytes, bytes | None, Token]]
    """Everything read or locked, each with the token it was locked under (K1)."""
    buffer: WriteBuffer
    writes: dict[bytes, bytes | None]
    absent: list[bytes]
    """The keys that must have no stored value at the commit."""
    contended: bytes
    """The last key whose lock it had to wait for, if any."""
    newest: Timestamp
    """The newest version read or overwritten (T5)."""
    not_before: Timestamp
    asking: int
    """The number of its unanswered lock request, or 0 if there is none."""
    asked_key: bytes
    """The key by which that request was routed."""
    is_batch: bool
    over: bool
    optimistic_pages: list[OptimisticPage]
    """The pages that it has read without a lock on the span."""
    sealed: bool
    """Whether a request was sent that may commit it: the 1PC, the decision, or a prepare of a parallel commit."""
    finishing: asyncio.Task[Any] | None
    """The task that releases its locks after it has ended."""

    @property
    def not_after(self) -> Timestamp:
        """Its commit timestamp may not be above this one (D1), which may move while it runs (D3)."""

    @property
    def is_dead(self) -> bool:
        """Whether the attempt has lost and can only be rolled back (K7)."""

    def on_wound(self, reason: str, key: bytes = b"", winner: bytes = b"") -> None:
        """A wound notice arrived."""

    def seal(self) -> None:
        """Note that the 1PC or the decision is about to be sent. Raises `RetryError` if the attempt is dead."""

    async def lock(self, keys: Sequence[bytes]) -> None:
        """Lock keys EXCLUSIVE."""

    def unlocked(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of the keys that are not known to be locked EXCLUSIVE."""

    async def check_absent(self, keys: list[bytes]) -> None:
        """Lock keys EXCLUSIVE, and raise `KeyExistsError` if one has a stored value."""

    async def transfer_locks(self) -> api.TxnMeta:
        """Make the id of another attempt, and name it the successor wherever this one holds locks."""

    def become(self, successor: api.TxnMeta) -> None:
        """Go on as the successor, after this attempt was aborted."""

    async def rollback(self) -> None:
        """Drop the attempt and its locks."""

    async def release(self, written: Sequence[bytes] = ()) -> None:
        """Release every lock, except in ranges of the sorted `written` keys, where a resolve ends the attempt."""

    async def by_token(
        self, spans: Sequence[tuple[bytes, bytes | None, Token]], deadline_us: int
    ) -> list[tuple[RangeDescriptor, Token, list[api.Span]]]:
        """Clip spans at the boundaries of the current ranges and group them by (range, token)."""

    async def validate(self, token: Token, spans: list[api.Span], at: Timestamp, deadline_us: int) -> bool:
        """Have one range check these locks (M4). Returns False if some have moved, and raises if one was lost."""

    async def validate_optimistic(self, at: Timestamp) -> None:
        """Raise `RetryError` if an optimistically scanned page has another matching row at this timestamp."""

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
    """The part of a node that the coordinators of its transactions share."""

    node: NodeId
    incarnation: int
    clock: Clock
    sender: Sender
    finisher: Finisher
    lost_upgrades: LostUpgrades
    compile_program: ProgramCompiler
    limits: NodeLimits
    """How large a transaction may be, and how long it waits for a lock unless it says otherwise."""

    @property
    def version_in_use(self) -> int:
        """The newest version whose messages all members understand."""

    def next_counter(self) -> int:
        """A number no attempt of this incarnation had at the same timestamp."""

    def register(self, txn: Attempt) -> None:
        """Register a live attempt: the gateway confirms it when asked (K5), and passes wound notices on."""

    def unregister(self, txn: Attempt) -> None:
        """Forget an attempt once every participant has resolved or released it."""

    def finishing(self) -> list[asyncio.Task[Any]]:
        """Return the tasks that release the locks of attempts that have ended on this node."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run in the background, owned by the node."""


def must_be_bounded(gateway: Gateway) -> None:
    """A gateway whose clock may be off by more than E picks no timestamps (T1). Raises `UnavailableError`."""
    if not gateway.clock.within_bound():
        raise UnavailableError(
            "this node's clock may be off by more than the cluster's bound on clock error",
            hint="It serves again when its clock is synchronised; other nodes do meanwhile.",
        )
